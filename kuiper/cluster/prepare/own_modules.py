"""Find the user's own code, which becomes part of the snapshot.

Code is every Python file in and below the spec's folder, every file of a package there (a folder with __init__.py),
the yaml files in `groups/`, and any other file that one of these modules names in a string. Not code are files that
git ignores, hidden files, virtual environments, and everything in a log_path or a run directory. So a result, a
picture, data or another spec in the same folder does not change the snapshot. Nor does the spec's dataset, which a job
reads at its original path.

The user's modules may also be on PYTHONPATH or beside the running program. A job's processes have neither on their
path, so the snapshot holds these modules beside the package, where Python finds them first. It holds editable
packages there too, unless they may depend on their location.
"""

from __future__ import annotations

import ast
import os
import re
import subprocess
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from importlib.util import find_spec
from pathlib import Path

from kuiper._base.user_code import is_own
from kuiper.config.modules import on_own_path, parsed
from kuiper.errors import SpecError

MAX_BYTES = 50 << 20
"""Maximum size of the user's code; more than that is data."""
MAX_EDITABLE_BYTES = 5 << 20
SUFFIXES = ".py", ".so"
GROUPS = "groups"
_LOCATES_ITSELF = re.compile(rb"__file__|__path__|resources|pkgutil|inspect")
_IMPORT = re.compile(r"(?:^|[;:])[ \t\f]*(?:from[ \t]+([\w. \t]+?)\bimport\b|import[ \t]+([^#;\n]+))", re.MULTILINE)
"""Matches every absolute import statement, and also text in strings and comments that looks like one."""


def own_files(folder: Path, allow: Sequence[str], excluded: Iterable[Path] = ()) -> dict[str, Path]:
    """List the files beside a spec that are code, by their names below its folder.

    Args:
        allow: the modules that the spec names; they are code even where git ignores them.
        excluded: folders without code, such as log_path, and files that are data.

    Raises:
        SpecError: they are too large to be code; names the largest.
    """
    files = possible_code(folder, allow, excluded)
    refuse_large(f"beside the spec in {folder}", files)
    return files


def possible_code(folder: Path, allow: Sequence[str], excluded: Iterable[Path]) -> dict[str, Path]:
    """Return `own_files` whatever their size."""
    skipped = {os.path.realpath(path) for path in excluded}
    paths = set(_listed(folder, skipped))
    for name in {prefix.split(".")[0] for prefix in allow}:
        for path in (folder / f"{name}.py", folder / name):
            if path.exists() and not any(path == one or path in one.parents for one in paths):
                paths |= {path} if path.is_file() else set(walk(path, skipped))
    modules = {path for path in paths if path.suffix in SUFFIXES}
    packages = {path.parent for path in modules if path.name == "__init__.py" and path.parent != folder}
    code = modules | {path for path in paths if packages.intersection(path.parents)}
    code |= {path for path in paths if path.suffix in (".yaml", ".yml") and folder / GROUPS in path.parents}
    if rest := paths - code:
        named = {name for path in code if path.suffix == ".py" for name in file_names_in(path)}
        code |= {path for path in rest if path.name in named}
    return {path.relative_to(folder).as_posix(): path for path in code if os.path.realpath(path) not in skipped}


def dataset_files(folder: Path, code: Mapping[str, Path], places: Iterable[Path], may_change_folder: bool) -> list[str]:
    """Return the names of the files in `code` that lie in the places of a spec's datasets, and are no modules.

    Code that can locate its own copy may read them there, so then they stay as long as the snapshot has room.
    """
    inside = [place for place in places if not folder.is_relative_to(place)]
    data = [
        name
        for name, path in code.items()
        if path.suffix not in SUFFIXES and not name.startswith(f"{GROUPS}/") and any(map(path.is_relative_to, inside))
    ]
    sources = (path.read_bytes() for path in code.values() if path.suffix == ".py")
    is_reachable = data and (may_change_folder or any(map(_LOCATES_ITSELF.search, sources)))
    return [] if is_reachable and sum(path.stat().st_size for path in code.values()) <= MAX_BYTES else data


def _listed(folder: Path, excluded: set[str]) -> Iterator[Path]:
    """Yield the files below a folder that git does not ignore; all files outside a repository."""
    command = ["git", "-C", str(folder), "ls-files", "-coz", "--exclude-standard", "--", "."]
    try:
        done = subprocess.run(command, capture_output=True, check=False)
    except OSError:  # there is no git
        yield from walk(folder, excluded)
        return
    names = [os.fsdecode(name) for name in done.stdout.split(b"\0") if name] if done.returncode == 0 else []
    if not names:  # no repository, or it ignores the whole folder
        yield from walk(folder, excluded)
        return
    known: dict[Path, bool] = {folder: True}

    def enters(path: Path) -> bool:
        if path not in known:
            known[path] = enters(path.parent) and _is_code(path, excluded)
        return known[path]

    for path in (folder / name for name in names):
        if path.name.startswith(".") or not enters(path.parent):
            continue
        if path.is_dir():  # a link, a submodule or a repository of its own
            yield from walk(path, excluded) if _is_code(path, excluded) else ()
        elif path.is_file():
            yield path


def walk(folder: Path, excluded: set[str], above: tuple[str, ...] = ()) -> Iterator[Path]:
    """Yield the files below a folder that are not hidden; links are followed, except in cycles."""
    location = os.path.realpath(folder)
    for entry in sorted(os.scandir(folder), key=lambda entry: entry.name) if location not in above else ():
        path = Path(entry.path)
        if entry.is_dir():
            yield from walk(path, excluded, (*above, location)) if _is_code(path, excluded) else ()
        elif entry.is_file() and not entry.name.startswith("."):
            yield path


def _is_code(folder: Path, excluded: set[str]) -> bool:
    """Return True unless the folder is hidden, excluded, a run directory or a virtual environment."""
    if folder.name.startswith(".") or folder.name == "__pycache__" or os.path.realpath(folder) in excluded:
        return False
    return not any((folder / mark).exists() for mark in ("pyvenv.cfg", "job.json"))


def file_names_in(module: Path) -> set[str]:
    """Collect the file names in a module's strings, without their folders.

    Absolute paths are left out: such files are not copied.
    """
    try:
        tree = ast.parse(module.read_bytes())
    except (SyntaxError, ValueError):  # reported by the job
        return set()
    strings = (node.value for node in ast.walk(tree) if isinstance(node, ast.Constant) and isinstance(node.value, str))
    return {value.rpartition("/")[2] for value in strings if not value.startswith(("/", "~"))}


def refuse_large(where: str, code: Mapping[str, Path]) -> None:
    """Raise SpecError if files are too large to be code; names the largest."""
    sizes = {name: path.stat().st_size for name, path in code.items()}
    if sum(sizes.values()) <= MAX_BYTES:
        return
    largest = sorted(sizes, key=lambda name: -sizes[name])[:3]
    said = ", ".join(f"{name} ({sizes[name] / (1 << 20):.0f} MiB)" for name in largest)
    raise SpecError(
        f"the code {where} has {sum(sizes.values()) >> 20} MiB, and at most {MAX_BYTES >> 20} "
        f"can be kept with a run; the largest files are {said}",
        "move data out of the packages and read it by its full path, let git ignore it, "
        "or move the spec to a folder of its own with the modules that `allow` names",
    )


def path_module_files(folder: Path, allow: Sequence[str]) -> dict[str, Path]:
    """List the files of the user's modules that are not beside the spec, by their names in the snapshot.

    These are the modules that `allow` names, and those that any of the user's modules imports.

    Args:
        folder: the folder of the spec.
        allow: the modules that the spec names.

    Raises:
        SpecError: they are too large to be code; names the largest.
    """
    found: dict[str, Path] = {}
    seen: set[str] = set()
    waiting = [prefix.split(".")[0] for prefix in allow]
    while waiting:
        name = waiting.pop()
        if name in seen:
            continue
        seen.add(name)
        location = locate(name)
        if location is not None:
            files = {path.relative_to(location.parent).as_posix(): path for path in _files(location)}
            found |= files
        else:
            location = next((path for path in (folder / name, folder / f"{name}.py") if path.exists()), None)
            files = {str(path): path for path in _files(location)} if location else {}
        modules = [path for path in files.values() if path.suffix == ".py"]
        waiting += imported_packages(modules)
    refuse_large("of modules that are not beside the spec", found)
    return found


def files_named_by(modules: Iterable[Path], folder: Path, own: Mapping[str, Path]) -> dict[str, Path]:
    """Select the files of `own` that are named by those of some modules that lie directly in the spec's folder.

    If that folder is on PYTHONPATH, its modules run from beside the package, and look for their files there.
    """
    direct = (path for path in modules if path.suffix == ".py" and path.parent.resolve() == folder.resolve())
    named = {name for path in direct for name in file_names_in(path)}
    return {name: path for name, path in own.items() if path.name in named and path.suffix not in SUFFIXES}


def locate(name: str) -> Path | None:
    """Find the folder of a package or the file of a module that is copied from the path of this process."""
    location = module_location(name)
    return location if location and (on_own_path(location) or _is_portable_editable(name, location)) else None


def _is_portable_editable(name: str, location: Path) -> bool:
    """Return True for an editable package that works from a copy: it is small, pure Python, and ignores its path."""
    if not is_own(location) or location.stem != name:
        return False
    size = 0
    for path in _files(location):
        size += path.stat().st_size
        if size > MAX_EDITABLE_BYTES or path.suffix == ".so":
            return False
        if path.suffix == ".py" and b"__file__" in path.read_bytes():
            return False
    return True


def module_location(name: str) -> Path | None:
    """Find the folder of a top-level package or the file of a module, outside kuiper and the standard library."""
    if name in sys.stdlib_module_names or name == "kuiper" or not name.isidentifier():
        return None
    try:
        spec = find_spec(name)
    except (ValueError, ImportError):
        return None
    if spec is None:
        return None
    locations = [*(spec.submodule_search_locations or ()), *filter(None, [spec.origin])]
    location = Path(locations[0]) if locations else Path(name)
    return location if location.exists() else None


def _files(location: Path) -> Iterable[Path]:
    """List the files of a module: its package, or the file and the files beside it that it names."""
    if not location.is_dir():
        names = file_names_in(location) if location.suffix == ".py" else set()
        return [
            location,
            *(path for path in sorted(location.parent.iterdir()) if path.name in names and path.is_file()),
        ]
    whole = (location / "__init__.py").exists()
    return [path for path in walk(location, set()) if whole or path.suffix in SUFFIXES]


def imported_packages(modules: Iterable[Path]) -> set[str]:
    """Return the top-level names that some modules import.

    A library on PYTHONPATH has hundreds of modules, so one is parsed only if its text suggests a further name.
    """
    found: set[str] = set()
    for module in modules:
        text = module.read_text("utf-8-sig", errors="replace").replace("\\\n", " ")
        listed = (each for source, names in _IMPORT.findall(text) for each in (source or names).split(","))
        suggested = {words[0].partition(".")[0] for each in listed if (words := each.split())}
        if suggested - found - {""}:
            found |= {name.partition(".")[0] for name, _, _ in imports_in(module)}
    return found


def imports_in(file: Path, package: Sequence[str] = ()) -> Iterator[tuple[str, int, bool]]:
    """Yield each dotted name that a module imports, its line, and True if the import is unconditional.

    Relative imports are resolved against `package`, and are left out without one.
    """
    try:
        tree = parsed(file)
    except (SyntaxError, ValueError):  # reported by the check of the spec, or by the job
        return
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from ((alias.name, node.lineno, node in tree.body) for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.level <= len(package):
            start = [*package[: len(package) + 1 - node.level]] if node.level else []
            start += [node.module] if node.module else []
            yield from ((".".join([*start, alias.name]), node.lineno, node in tree.body) for alias in node.names)
