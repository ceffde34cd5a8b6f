"""The part of a script's project that an artifact holds."""

import os
from pathlib import Path, PurePosixPath

from kuiper.cluster.files import read_json
from kuiper.cluster.prepare.code import SPEC
from kuiper.cluster.restart.earlier_run import record_of
from kuiper.cluster.runs.ledger import Job
from kuiper.identity.code_digest import LAYOUT
from kuiper.work.folder import WRITTEN


class ScriptFiles:
    """Describes the project of one run. Names are relative to the project's folder.

    Attributes:
        start: the spec's folder.
        names: its files, apart from the specs, which name hosts and accounts.
    """

    def __init__(self, job: Job, snapshot: Path) -> None:
        record, layout = record_of(job), read_json(snapshot / LAYOUT) or {}
        names = {name.removeprefix(f"{SPEC}/") for name in record["files"] if name.startswith(f"{SPEC}/")}
        self.start: str = layout.get("start") or os.path.relpath(job.project.folder, record["beside"])
        self.names = names - set(layout.get("specs", ()))
        self.executables = set(layout.get("executables", ()))
        self._job = job
        entries = [*names, *(f"{folder}/*" for folder in layout.get("folders", ()))]
        self._folders = {self.from_spec(folder) for name in entries for folder in PurePosixPath(name).parents}

    def from_spec(self, name: str | PurePosixPath) -> str:
        """Return the path from the spec's folder to a file of the project."""
        return os.path.relpath(f"/{name}", f"/{self.start}")

    def output_folders(self) -> set[str]:
        """Return the paths from the spec's folder to the folders that the script has found and written to."""
        written: set[str] = set()
        for record in filter(None, map(read_json, self._job.run_dir.glob(f"*/{WRITTEN}"))):
            folders = {folder for name, *_ in record["files"] for folder in PurePosixPath(name).parents}
            written |= {os.path.relpath(f"/{folder}", f"/{record['start']}") for folder in folders}
        return written & self._folders
