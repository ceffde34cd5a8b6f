"""Find the files outside its copy of the project on which a script has depended."""

import os
import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Any

from kuiper.identity.code_digest import file_digest, statements_digest
from kuiper.script.command import IMPORT_LOG
from kuiper.work.folder import LARGE_BYTES, MAX_FILES, WorkFolder

_SETTINGS = (".yaml", ".yml", ".json", ".toml")
_QUOTED_PATH = re.compile(r"""["'](/(?!proc/|sys/|dev/fd/|dev/std|etc/)[^"'\n]+)["']""")
_ON_SYS_PATH = re.compile(r"""(?m)^[^#\n]*sys\.path\.\w+\([^"'\n]*["'](/[^"'\n]+)["']""")
_NEW_PYTHONPATH = re.compile(r"(?m)^[^#\n]*\bPYTHONPATH\W*=(?!.*PYTHONPATH).*")


def outside_files(
    work: WorkFolder, words: Sequence[str], read: Iterable[str], opened: Iterable[str], python: str, began: float
) -> tuple[list[dict[str, Any]], dict[str, list[int]]]:
    """Describe the outside files on which a script depends, apart from those that it has written.

    It names files by their full paths, in its command or in quotes in the sources that were `read`. This removes the
    log of the imports.

    Returns:
        The contents of the modules that it has imported, of the settings in their packages and of the small files that
        it names; and by path the size and time of the other files that it names or has `opened`.
    """
    text = "\n".join([" ".join(words), *(_text(path) for path in read if path.endswith((".py", ".sh", *_SETTINGS)))])
    named = [Path(value) for word in words[1:] if os.path.isabs(value := word.rpartition("=")[2])]
    log, modules = work.top / IMPORT_LOG, dict[Path, float]()
    if not log.exists() or _NEW_PYTHONPATH.search(text):  # A Python may have run without kuiper's sitecustomize.
        folders = [*(path.parent for path in named if path.suffix == ".py"), *_import_folders(work, text, python)]
        modules = dict.fromkeys(_named_modules(folders, text), began)
    for changed, path in reversed(re.findall(r"(?m)^([\d.]+) (/.*)", _text(log))):
        modules[Path(path)] = float(changed)
    log.unlink(missing_ok=True)
    named += map(Path, _QUOTED_PATH.findall(text))
    for package in (path.parent for path in modules if path.name == "__init__.py"):
        named += (path for path in islice(package.rglob("*"), MAX_FILES) if path.suffix in _SETTINGS)
    small = (path for path in named if _is_input(path, began) and 0 < path.stat().st_size < LARGE_BYTES)
    used = dict.fromkeys(small, began) | modules
    entries = [_entry(path, used[path]) for path in sorted(used) if os.path.isfile(path) and os.access(path, os.R_OK)]
    known = [*work.links.values(), *used]  # `data` is compared as a whole.
    shared = tuple(os.path.join(os.path.realpath(path), "") for path in known)
    paths = [
        path
        for path in {*named, *map(Path, opened)}
        if _is_input(path, began) and not f"{path.resolve()}/".startswith(shared)
    ]
    return entries, {str(path): [path.stat().st_size, path.stat().st_mtime_ns] for path in sorted(paths)[:MAX_FILES]}


def _is_input(path: Path, began: float) -> bool:
    return os.path.isfile(path) and path.stat().st_mtime < began


def _entry(path: Path, used: float) -> dict[str, Any]:
    """Describe a file for used.json. One that has changed since the time of its use matches no content."""
    entry = {"name": str(path), "path": str(path), "digest": "changed", "statements": None}
    if path.stat().st_mtime <= used:
        data = path.read_bytes()
        entry |= {"digest": file_digest(data), "statements": statements_digest(data) if path.suffix == ".py" else None}
    return entry


def _import_folders(work: WorkFolder, text: str, python: str) -> Iterator[Path]:
    """Yield the folders that some sources, PYTHONPATH and `pip install -e` put on the import path."""
    assigned = "\n".join([os.environ.get("PYTHONPATH", ""), *map(os.path.expandvars, _NEW_PYTHONPATH.findall(text))])
    yield from map(Path, [*_ON_SYS_PATH.findall(text), *re.findall(r"""(?m)(?:^|[=:"'])(/[^:"'\s]+)""", assigned)])
    environments = [work.original_root / name for name in work.layout.get("environments", ())]
    for environment in {Path(python).parent.parent, *environments}:
        for file in environment.glob("lib/*/site-packages/*.pth"):
            yield from map(Path, re.findall(r"(?m)^/.*", _text(file)))
        for file in environment.glob("lib/*/site-packages/__editable__*.py"):  # It has the path of each package.
            yield from (Path(package).parent for package in _QUOTED_PATH.findall(_text(file)))


def _named_modules(folders: Iterable[Path], text: str) -> Iterator[Path]:
    """Yield all modules of the packages in some folders that a text names, or that such a package names."""
    waiting = {path: path.relative_to(top).parts[0] for top in folders for path in islice(_modules_in(top), MAX_FILES)}
    while text:
        words = set(re.findall(r"\w+", text))
        found = [path for path, name in waiting.items() if name.removesuffix(".py") in words]
        waiting = {path: name for path, name in waiting.items() if name.removesuffix(".py") not in words}
        text = "\n".join(map(_text, found))
        yield from found


def _modules_in(folder: Path) -> Iterator[Path]:
    """Yield the modules in a folder and in its subfolders, and those in their packages."""
    for pattern in ("*.py", "*/*.py"):
        yield from folder.glob(pattern)
    for package in folder.glob("*/__init__.py"):
        yield from package.parent.rglob("*.py")


def _text(path: str | Path) -> str:
    with suppress(OSError):
        return Path(path).read_text(errors="surrogateescape")
    return ""
