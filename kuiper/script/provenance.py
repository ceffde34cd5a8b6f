"""The record of what a script has depended on and what it has left, written when it ends."""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Any

from kuiper.agent import files
from kuiper.identity.code_digest import file_digest
from kuiper.identity.environment import environment_of
from kuiper.script.checkout import remove_repository
from kuiper.script.command import project_python
from kuiper.work.folder import DOCUMENTS, IN_SNAPSHOT, LARGE_BYTES, MAX_FILES, WorkFolder

_SOURCES = (".py", ".sh", ".yaml", ".yml", ".json", ".toml")
_UNKNOWN: dict[str, Any] = {"python": None, "executable": None, "packages": {}}
_QUOTED_PATH = re.compile(r"""["'](/(?!proc/|sys/|dev/|etc/)[^"'\n]+)["']""")
_ON_SYS_PATH = re.compile(r"""(?m)^[^#\n]*sys\.path\.\w+\([^"'\n]*["'](/[^"'\n]+)["']""")


def record(
    folder: Path,
    config: Mapping[str, Any],
    rank: int,
    work: WorkFolder,
    words: Sequence[str],
    python: str,
    began: float,
) -> None:
    """Write used.json, written.json and environment.json, and clear the work folder."""
    if work.is_owner:
        if (read := work.files_read()) is None:
            specs = {f"{IN_SNAPSHOT}/{name}" for name in work.layout["specs"]}
            read = {
                path: name for path, name in work.copies.items() if name not in specs and not name.endswith(DOCUMENTS)
            }
        # It may have looked for those that its host did not get.
        absent = [f"{IN_SNAPSHOT}/{name}" for name in work.layout["left_out"] if not name.endswith(DOCUMENTS)]
        outside = _named_outside(words, read, began)
        before = (files.read(str(folder), "used.json") or {}).get("snapshot", ())  # A checkpoint depends on these.
        used = {"snapshot": sorted({*read.values(), *absent, *before}), "outside": outside, "is_exact": True}
        files.write(str(folder / "used.json"), used, sync=False)
        remove_repository(work)
        work.keep_written(folder)
    if rank == 0:
        program = words[0] if words else ""  # Another program, such as a shell script, may choose any interpreter.
        is_beside = os.path.dirname(shutil.which(program, path=os.path.dirname(python)) or "") == os.path.dirname(
            python
        )
        unknown = {} if is_beside or project_python(program, work.original) else _UNKNOWN
        files.write(str(folder.parent / "environment.json"), environment_of(python) | unknown, sync=False)


def _named_outside(words: Sequence[str], read: Iterable[str], began: float) -> list[dict[str, Any]]:
    """Describe the small files that a script names by their full paths, and that it has not written.

    A job reads those, and not its copies. They are in the command, or in quotes in the source files that were `read`.
    A folder that is put on `sys.path`, or that holds the program, stands for its modules.
    """
    paths = [Path(value) for word in words[1:] if os.path.isabs(value := word.rpartition("=")[2])]
    folders = [path.parent for path in paths if path.suffix == ".py"]
    for source in (path for path in read if path.endswith(_SOURCES)):
        with suppress(OSError):
            text = Path(source).read_text(errors="replace")
            paths += map(Path, _QUOTED_PATH.findall(text))
            folders += map(Path, _ON_SYS_PATH.findall(text))
    paths += [module for folder in folders for module in islice(_modules_in(folder), MAX_FILES)]
    found = []
    for path in dict.fromkeys(paths):
        with suppress(OSError):
            if path.is_file() and 0 < (status := path.stat()).st_size < LARGE_BYTES and status.st_mtime < began:
                digest = file_digest(path.read_bytes())
                found.append({"name": str(path), "path": str(path), "digest": digest, "statements": None})
    return found


def _modules_in(folder: Path) -> Iterator[Path]:
    """Yield the modules in a folder and in its subfolders, and those in their packages."""
    for pattern in ("*.py", "*/*.py"):
        yield from folder.glob(pattern)
    for package in folder.glob("*/__init__.py"):
        yield from package.parent.rglob("*.py")
