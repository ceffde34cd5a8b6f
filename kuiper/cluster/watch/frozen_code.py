"""Keep a long-lived process on the release that it started with, even if kuiper is upgraded or moved meanwhile."""

import sys
from importlib.abc import MetaPathFinder, SourceLoader
from importlib.machinery import ModuleSpec
from importlib.util import spec_from_loader
from pathlib import Path

from kuiper.cluster.hosts import agent


class _Sources(MetaPathFinder, SourceLoader):  # type: ignore[misc]  # typeshed's two `source_to_code` disagree
    """Imports the modules of a package from a copy of their sources in memory."""

    def __init__(self, package: Path) -> None:
        self._paths, self._sources = {}, {}
        for path in package.rglob("*.py"):
            name = ".".join(path.relative_to(package.parent).with_suffix("").parts).removesuffix(".__init__")
            if name not in sys.modules and path.is_file():
                self._paths[name], self._sources[str(path)] = str(path), path.read_bytes()

    def find_spec(self, fullname: str, path: object = None, target: object = None) -> ModuleSpec | None:
        return spec_from_loader(fullname, self) if fullname in self._paths else None

    def get_filename(self, fullname: str) -> str:
        return self._paths[fullname]

    def get_data(self, path: str) -> bytes:
        return self._sources[path] if path in self._sources else Path(path).read_bytes()


def freeze_code() -> None:
    """Read the sources of kuiper now, and use them for all later imports and for the agent that hosts get."""
    sys.meta_path.insert(0, _Sources(Path(__file__).parents[2]))
    agent.read_all()
