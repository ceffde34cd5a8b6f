"""The project of a run. A job name means a job of one project, so that two projects can use the same names."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from kuiper.cluster.files import read_json
from kuiper.cluster.paths import RunPaths, absolute
from kuiper.errors import NewerFormat

if TYPE_CHECKING:
    from kuiper.spec.job import Spec


class Project(NamedTuple):
    """The folder of a spec and its log_path. Runs that share either of them share their names."""

    folder: Path
    log_path: Path

    @classmethod
    def of_spec(cls, spec: Spec) -> Project:
        return cls(spec.path.parent.resolve(), absolute(spec.log_path))

    @classmethod
    def of_run(cls, run: RunPaths) -> Project:
        """Return the project of a run. If its spec's path is not on record, the folder is that above its log_path."""
        try:
            spec = (read_json(run.setup) or {}).get("path")
        except NewerFormat:
            spec = None
        return cls((Path(spec) if isinstance(spec, str) else run.log_path).parent.resolve(), run.log_path)

    def has(self, run: RunPaths) -> bool:
        """Return True if a run belongs to this project."""
        return run.log_path == self.log_path or Project.of_run(run).folder == self.folder


def is_here(run: RunPaths) -> bool:
    """Return True if a run or its spec lies under the working directory."""
    here = Path.cwd()
    return run.folder.is_relative_to(here) or Project.of_run(run).folder.is_relative_to(here)
