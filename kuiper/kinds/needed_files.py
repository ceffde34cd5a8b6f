"""Follow a job's imports and spelled paths, without running it, to the files that it needs."""

import ast
import os
import re
import sys
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path

from kuiper.config.modules import imported_names, parsed
from kuiper.kinds.private_files import spelled_paths

_TEXTS = (".sh", ".yaml", ".yml")
_NAMED_MODULE = re.compile(r"(?:\s-m\s|_target_\W)\W*([\w.]+)")
_Parts = tuple[str, ...]


class NeededFiles:
    """Searches some files, given by their absolute paths.

    Args:
        folder: the job's working directory.
        private: of several modules with one name, these are the least likely to be meant.
    """

    def __init__(self, files: Collection[Path], folder: Path, private: Collection[Path]) -> None:
        self._files, self._folder, self._private = files, folder, private
        self._modules: dict[_Parts, dict[Path, Path]] = defaultdict(dict)  # Any folder may be on `sys.path`.
        for path in (path for path in files if path.suffix in (".py", ".so")):
            stem = path.name.partition(".")[0]
            parts = path.parent.parts if stem in ("__init__", "__main__") else (*path.parent.parts, stem)
            for start in range(len(parts)):
                self._modules[parts[start:]][path] = Path(*parts[:start])

    def of(self, command: str, modules: Iterable[str]) -> set[Path]:
        """Return the files to which a command and some modules lead."""
        waiting = [*self._in_text(command, self._folder)]
        waiting += [path for name in modules for path in self._imported(tuple(name.split(".")), self._folder)]
        found: set[Path] = set()
        while waiting:
            if (path := waiting.pop()) in found or path not in self._files:
                continue
            found.add(path)
            if path.suffix == ".py":
                waiting += self._in_module(path)
            elif path.suffix in _TEXTS:
                waiting += self._in_text(path.read_text(errors="replace"), path.parent)
        return found

    def _in_text(self, text: str, beside: Path) -> Iterator[Path]:
        text = re.sub(r"(?m)^\s*#.*", "", text)
        yield from spelled_paths(text, self._folder) | spelled_paths(text, beside)
        for name in _NAMED_MODULE.findall(text):
            yield from self._imported(tuple(name.split(".")), beside)

    def _in_module(self, path: Path) -> Iterator[Path]:
        for node in nodes_of(path):
            if isinstance(node, ast.Constant) and isinstance(node.value, str):
                starts = () if os.path.isabs(node.value) else (self._folder, path.parent)  # No copy could serve it.
                yield from (Path(os.path.normpath(start / node.value)) for start in starts)
            for name in imported_names(node, path.parent.parts):
                yield from self._imported(name, path.parent)

    def _imported(self, name: _Parts, beside: Path) -> Iterator[Path]:
        """Yield the files of a module and of the packages above it."""
        for end in range(len(name)) if name[0] not in sys.stdlib_module_names else ():
            entries = self._modules.get(name[: end + 1], {})
            near = [path for path, entry in entries.items() if entry in (beside, self._folder)]
            yield from near or [path for path in entries if path not in self._private] or entries


def nodes_of(module: Path) -> Iterator[ast.AST]:
    """Return all nodes of a module's syntax tree; none if it is not valid Python, which the job then reports."""
    try:
        return ast.walk(parsed(module))
    except SyntaxError, ValueError:
        return iter(())


def file_names_in(module: Path) -> set[str]:
    """Collect the file names in a module's strings, without their folders.

    Absolute paths are left out: such files are not copied.
    """
    strings = (
        node.value for node in nodes_of(module) if isinstance(node, ast.Constant) and isinstance(node.value, str)
    )
    return {value.rpartition("/")[2] for value in strings if not value.startswith(("/", "~"))}
