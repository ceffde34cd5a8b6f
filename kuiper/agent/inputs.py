"""The files that a job reads on this host: its data set, and every other path that job_conf names.

Before a start, the submitter compares the data set between hosts. A process records the fingerprint of each input, and
a later submit compares that record before it reuses the run.
"""

from __future__ import annotations

import json
import os
import stat
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from .files import expanded
from .fingerprint import File, Late, content_digest, dataset_files, input_digest, input_files, is_data
from .protocol import Dataset, DatasetOrder, Fingerprint

RECORD = "inputs.json"
SECONDS = 30.0
"""Time limit of one fingerprint."""
MISSING, UNKNOWN = "missing", "unknown"
"""Digests of a path without files, and of one that could not be listed in time."""
IN_CONFIG = ("init_from", "topology.path")
"""Files that the submitter reads: the resolved configuration already covers their content."""
PATH_STARTS = ("/", "~/", "$HOME", "${HOME}")
EACH = "/*"
"""End of a path in `_files_` that stands for every folder in a folder, such as one per class."""


def paths_of(entry: str | Sequence[str]) -> Sequence[str]:
    """Return the paths of an entry of `_files_`. A data set needs all paths of any one entry."""
    return [entry] if isinstance(entry, str) else entry


def _base(path: str) -> str:
    return expanded(path[: -len(EACH)] if path.endswith(EACH) else path)


def _root(given: str | None, default: str) -> str:
    return expanded((os.environ.get("KUIPER_DATA") or default) if given is None else given)


def sources(conf: Any, key: str = "") -> dict[str, dict[str, Any]]:
    """Return {parameter: {path, below}} for each file or folder that a resolved job_conf names, at any depth.

    A `path` of None is the data folder of the host. `below` lists the parts that are read of a folder that several
    datasets share; it is empty where the whole folder counts.
    """
    if isinstance(conf, str):
        is_path = conf.startswith(PATH_STARTS) and conf.strip("/") and key not in IN_CONFIG
        return {key: {"path": conf, "below": []}} if is_path else {}
    if isinstance(conf, list):
        conf = dict(enumerate(conf))
    if not isinstance(conf, Mapping):
        return {}
    found, prefix = {}, key and key + "."
    for name, value in conf.items():
        if name == "_args_" or not str(name).startswith("_"):
            found.update(sources(value, f"{prefix}{name}"))
    for name, entries in conf.get("_files_", {}).items():
        paths = [path for entry in entries for path in paths_of(entry)]
        if conf[name] is None or "download" in conf or all(path in conf.values() for path in paths):
            found[prefix + name] = {"path": conf[name], "below": paths}
            for other in [other for other in conf if conf[other] in paths]:  # now covered by `below`
                found.pop(prefix + other, None)
    return found


def _places(source: Mapping[str, Any], default_root: str) -> list[str]:
    root = _root(source["path"] or None, default_root)
    return [os.path.normpath(os.path.join(root, _base(part))) for part in source["below"] or ["."]]


def source_files(source: Mapping[str, Any], default_root: str, deadline: float) -> list[File]:
    """List the files of one of `sources` on this host."""
    places = enumerate(_places(source, default_root))
    return [file for index, place in places for file in input_files(place, str(index), deadline)]


def fingerprint(source: Mapping[str, Any], default_root: str) -> Fingerprint:
    """Return the fingerprint of one of `sources` on this host. If it has the time `until`, newer files are left out."""
    places = _places(source, default_root)
    named = places if len(places) <= 2 else [os.path.commonpath(places)]
    found: Fingerprint = {"name": " or ".join(map(os.path.basename, named)), "digest": UNKNOWN, "modified": 0.0}
    with suppress(Late):
        files = source_files(source, default_root, time.monotonic() + SECONDS)
        files = [file for file in files if file.status.st_mtime <= source.get("until", float("inf"))]
        found["modified"] = max((file.status.st_mtime for file in files), default=0.0)
        found["digest"] = input_digest(files) if files else MISSING
    return found


def inputs_command(words: list[str]) -> int:
    """Print the fingerprint of SOURCE, which is JSON; DEFAULT_ROOT is the data folder without $KUIPER_DATA."""
    print(json.dumps(fingerprint(json.loads(words[0]), words[1])))
    return 0


def which_command(words: list[str]) -> int:
    """Run `which PROGRAM PYTHON`: print the program's `path`, or null. The folder of PYTHON comes first on PATH."""
    import shutil  # slow to import, and rarely needed

    folders = os.pathsep.join([os.path.dirname(words[1]), *os.get_exec_path()])
    print(json.dumps({"path": shutil.which(expanded(words[0]), path=folders)}))
    return 0


def first_missing(root: str, entry: str | Sequence[str]) -> str:
    """Return the first missing path of an entry, or its folder if that is missing too; "" if all exist."""
    for path in paths_of(entry):
        base = _base(path)
        for each in (os.path.dirname(base), base) if path != entry else (base,):
            if each and not os.path.exists(os.path.normpath(os.path.join(root, each))):
                return each
    return ""


def _files_of(root: str, entry: str | Sequence[str], suffixes: Sequence[str], deadline: float) -> list[File]:
    """List the files of an entry. Each of several paths, and each class folder, must have some."""
    if isinstance(entry, str):
        return dataset_files(os.path.normpath(os.path.join(root, entry)), "", suffixes, deadline)
    found = []
    for path in entry:
        for each in _class_folders(root, _base(path)) if path.endswith(EACH) else [path]:
            files = dataset_files(os.path.join(root, expanded(each)), each, suffixes, deadline)
            if not files:
                raise OSError(f"{each} has no file that the data set reads")
            found += files
    return found


def _class_folders(root: str, path: str) -> list[str]:
    names = [os.path.join(path, name) for name in sorted(filter(is_data, os.listdir(os.path.join(root, path))))]
    folders = [name for name in names if stat.S_ISDIR(os.stat(os.path.join(root, name)).st_mode)]
    if not folders:
        raise OSError(f"{path} has no folder of a class")
    return folders


def datasets_command(words: list[str]) -> int:
    """Run `datasets ORDER`, which is JSON: print the location, size and digest of a data set."""
    order: DatasetOrder = json.loads(words[0])
    deadline = time.monotonic() + order["seconds"]
    root = _root(order["given"], order.get("default", ""))
    missing = [first_missing(root, entry) for entry in order["files"]]
    complete = [entry for entry, path in zip(order["files"], missing) if not path]
    looked = [os.path.normpath(os.path.join(root, path)) for path in missing]
    answer = Dataset(place=None, looked=looked, relative=not os.path.isabs(root), bytes=0, digest="", unreadable="")
    if complete:
        paths = [os.path.normpath(os.path.join(root, expanded(path))) for path in paths_of(complete[0])]
        answer["place"] = os.path.commonpath(paths)
        try:
            files = _files_of(root, complete[0], order["suffixes"], deadline)
            answer["bytes"] = sum(file.status.st_size for file in files)
            answer["digest"] = content_digest(files, deadline) if order["compare"] else ""
        except Late:
            pass
        except (OSError, EOFError) as error:
            answer["unreadable"] = str(error)
    print(json.dumps(answer))
    return 0
