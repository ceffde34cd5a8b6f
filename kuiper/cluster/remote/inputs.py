"""Fingerprints of the files that a job reads. A process records them, and a later submit compares them on its host.

Each parameter that names a file or folder has one fingerprint. Tables, labels, traces and small files count by content.
Beyond a budget, files count by name, size and modification time.
"""

from __future__ import annotations

import hashlib
import json
import os
import stat
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

from .datasets import EACH, Late, expanded, in_time, is_data, paths_of

RECORD = "inputs.json"
HASHED_FILES, HASHED_BYTES = 1000, 1 << 30
"""The budget of one fingerprint for reading contents. Tables come first."""
SMALL_BYTES = 1 << 24
TABLES = (".csv", ".tsv", ".json", ".jsonl", ".parquet", ".pkl", ".txt")
SECONDS = 30.0
"""Time limit of one fingerprint."""
MISSING, UNKNOWN = "missing", "unknown"
"""Digests of a path without files, and of one that could not be listed in time."""
IN_CONFIG = ("init_from", "topology.path")
"""Files that the submitter reads: the resolved configuration already covers their content."""
PATH_STARTS = ("/", "~/", "$HOME", "${HOME}")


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


def fingerprint(source: Mapping[str, Any], default_root: str) -> dict[str, Any]:
    """Return {name, digest, modified} of one of `sources` on this host. `name` is for messages."""
    root = expanded(source["path"] or os.environ.get("KUIPER_DATA") or default_root)
    below = [part[: -len(EACH)] if part.endswith(EACH) else part for part in source["below"]]
    places = [os.path.normpath(os.path.join(root, expanded(part))) for part in below or ["."]]
    named = places if len(places) <= 2 else [os.path.commonpath(places)]
    found = {"name": " or ".join(map(os.path.basename, named)), "digest": UNKNOWN, "modified": 0.0}
    with suppress(Late):
        deadline = time.monotonic() + SECONDS
        files = [file for index, place in enumerate(places) for file in _files(place, str(index), set(), deadline)]
        found["modified"] = max((status.st_mtime for _, _, status in files), default=0.0)
        found["digest"] = _digest(files) if files else MISSING
    return found


def _files(path: str, name: str, seen: set[str], deadline: float) -> Iterator[tuple[str, str, os.stat_result]]:
    """Yield the name, path and status of a file, or of all files below a folder. Links are followed."""
    in_time(deadline)
    try:
        status = os.stat(path)
        entries = sorted(os.listdir(path)) if stat.S_ISDIR(status.st_mode) else []
    except (OSError, ValueError):  # the job cannot read it either
        return
    if stat.S_ISREG(status.st_mode):
        yield name, path, status
    is_output = seen and (".code" in entries or {"config.yaml", "ps"} <= set(entries))  # a log_path, a run directory
    if entries and not is_output and os.path.realpath(path) not in seen:
        seen.add(os.path.realpath(path))
        for entry in filter(is_data, entries):
            yield from _files(os.path.join(path, entry), f"{name}/{entry}", seen, deadline)


def _digest(files: Sequence[tuple[str, str, os.stat_result]]) -> str:
    def is_table(path: str) -> bool:
        return len(files) <= 2 or os.path.splitext(path)[1].lower() in TABLES

    digest, files_left, bytes_left = hashlib.sha256(), HASHED_FILES, HASHED_BYTES
    for name, path, status in sorted(files, key=lambda file: (not is_table(file[1]), file[0].count("/"), file[0])):
        version, size = str(status.st_mtime_ns), status.st_size
        if files_left and size <= bytes_left and (size <= SMALL_BYTES or is_table(path)):
            files_left, bytes_left = files_left - 1, bytes_left - size
            with suppress(OSError):
                version = _content(path)
        digest.update(os.fsencode(f"{name}\0{size}\0{version}\0"))
    return digest.hexdigest()[:20]


def _content(path: str) -> str:
    digest = hashlib.sha256()
    with open(path, "rb") as file:
        for chunk in iter(lambda: file.read(1 << 20), b""):
            digest.update(chunk)
    return digest.hexdigest()


def main(words: list[str]) -> int:
    """Print the fingerprint of SOURCE, which is JSON; DEFAULT_ROOT is the data folder without $KUIPER_DATA."""
    print(json.dumps(fingerprint(json.loads(words[0]), words[1])))
    return 0
