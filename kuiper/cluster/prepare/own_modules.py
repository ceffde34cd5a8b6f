"""Find the user's own modules that are not beside the spec, which become part of the snapshot.

They may be on PYTHONPATH or beside the running program. The snapshot holds these modules beside the package, where
Python finds them first. It holds editable packages there too, unless they may depend on their location.
"""

import ast
import os
import re
import sys
from collections.abc import Iterable, Iterator, Sequence
from importlib.util import find_spec
from pathlib import Path

from kuiper._base.user_code import is_own
from kuiper.config.modules import imported_names, on_own_path, parsed
from kuiper.kinds.needed_files import file_names_in
from kuiper.kinds.project import refuse_large_code
from kuiper.work.folder import MODULE_SUFFIXES, is_environment

MAX_EDITABLE_BYTES = 5 << 20
_IMPORT = re.compile(r"(?:^|[;:])[ \t\f]*(?:from[ \t]+([\w. \t]+?)\bimport\b|import[ \t]+([^#;\n]+))", re.MULTILINE)
"""Matches every absolute import statement, and also text in strings and comments that looks like one."""


def walk(folder: Path, above: tuple[str, ...] = ()) -> Iterator[Path]:
    """Yield the files below a folder that are not hidden; links are followed, except in cycles."""
    location = os.path.realpath(folder)
    for entry in sorted(os.scandir(folder), key=lambda entry: entry.name) if location not in above else ():
        path = Path(entry.path)
        if entry.is_dir():
            yield from walk(path, (*above, location)) if _is_code(path) else ()
        elif entry.is_file() and not entry.name.startswith("."):
            yield path


def _is_code(folder: Path) -> bool:
    """Return True unless the folder is hidden, a run directory or an environment."""
    if folder.name.startswith(".") or folder.name == "__pycache__":
        return False
    return not (is_environment(folder) or (folder / "job.json").exists())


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
    sizes = {name: path.stat().st_size for name, path in found.items()}
    refuse_large_code("of modules that are not beside the spec", sizes)
    return found


def locate(name: str) -> Path | None:
    """Find the folder of a package or the file of a module that is copied from the path of this process."""
    location = module_location(name)
    if location is None or not is_own(location):
        return None
    return location if on_own_path(location) or _is_portable_editable(name, location) else None


def _is_portable_editable(name: str, location: Path) -> bool:
    """Return True for an editable package that works from a copy: it is small, pure Python, and ignores its path."""
    if location.stem != name:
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
    except ValueError, ImportError:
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
    return [path for path in walk(location) if whole or path.suffix in MODULE_SUFFIXES]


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
    except SyntaxError, ValueError:  # reported by the check of the spec, or by the job
        return
    for node in ast.walk(tree):
        if isinstance(node, ast.Import) or (isinstance(node, ast.ImportFrom) and node.level <= len(package)):
            yield from ((".".join(name), node.lineno, node in tree.body) for name in imported_names(node, package))
