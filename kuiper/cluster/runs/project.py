"""The project of a run. A job name means a job of one project, so that two projects can use the same names."""

import os
import re
import stat
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from kuiper.cluster.files import read_json
from kuiper.cluster.paths import RunPaths, absolute, code_folder
from kuiper.cluster.runs.relocation import Relocation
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
        return cls((_spec_path(run) or run.log_path).parent.resolve(), run.log_path)

    def has(self, run: RunPaths) -> bool:
        """Return True if a run belongs to this project."""
        return run.log_path == self.log_path or Project.of_run(run).folder == self.folder


def spec_file_of(run: RunPaths) -> Path | None:
    """Return the file from which a run was submitted, without links; None if that is not on record."""
    path = _spec_path(run)
    return path.resolve() if path else None


def _spec_path(run: RunPaths) -> Path | None:
    try:
        spec = (read_json(run.setup) or {}).get("path")
        return Path(Relocation.of(run.folder).path(spec)) if isinstance(spec, str) else None
    except NewerFormat:
        return None


def nearby_log_paths() -> list[Path]:
    """List the log_paths of the project in or around the working directory, which may not be registered."""
    here = Path.cwd()
    found = [here / "logs"]
    with suppress(OSError):
        for spec in sorted(here.glob("*.y*ml")):
            text = spec.read_text(errors="replace") if spec.is_file() else ""
            found += map(absolute, re.findall(r"^log_path:\s*['\"]?([\w./-]+)", text, re.MULTILINE))
    with suppress(OSError):
        for folder in (*sorted(here.iterdir()), *(parent / "logs" for parent in here.parents)):
            # Anyone may have left runs in a folder such as /tmp.
            if os.path.isdir(code_folder(folder)) and not folder.parent.stat().st_mode & stat.S_ISVTX:
                found.append(folder)
    return found


def is_here(run: RunPaths) -> bool:
    """Return True if a run or its spec lies under the working directory."""
    here = Path.cwd()
    return run.folder.is_relative_to(here) or Project.of_run(run).folder.is_relative_to(here)
