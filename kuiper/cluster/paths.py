"""Paths of a run: the only file of the control plane that builds them."""

import os
import re
from dataclasses import dataclass
from pathlib import Path, PurePath

from kuiper.errors import SpecError

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,99}(/[A-Za-z0-9._=,+-]*=[A-Za-z0-9._=,+-]*)?\Z")
CELL = "="
"""In the name of each folder of a study's cell, and in that of no job."""
PACK = ".pack"
SUBMITS = ".submits"
ARTIFACT = Path("/kuiper-artifact")
"""The project folder that an artifact's records name. Readers translate it as they do for any moved project."""


def check_job_name(name: str) -> str:
    """Return `name` if it can be a folder and a word on the command line; STUDY/CELL is the job of a study's cell.

    Raises:
        SpecError: it has anything but letters, digits, dots, dashes and underscores, or does not begin
            with a letter or digit, or is longer than 100 characters.
    """
    if not _NAME.match(name):
        raise SpecError(
            f"job_name {name!r} is not a name",
            "use at most 100 letters, digits, '.', '-' and '_', and begin with a letter or digit",
        )
    return name


@dataclass(frozen=True)
class ProcessPaths:
    """The folder of one process; it has the same layout on the submitter and on the process's host."""

    folder: Path

    @property
    def log(self) -> Path:
        return self.folder / "log"

    @property
    def metrics(self) -> Path:
        return self.folder / "metrics.jsonl"

    @property
    def training_perf(self) -> Path:
        return self.folder / "training_perf"

    @property
    def endpoint(self) -> Path:
        return self.folder / "endpoint.json"

    @property
    def agent(self) -> Path:
        return self.folder / "agent.json"

    @property
    def secrets(self) -> Path:
        return self.folder / "secrets.json"

    @property
    def tls(self) -> Path:
        return self.folder / "tls"


@dataclass(frozen=True)
class RunPaths:
    """A run directory, <log_path>/<job_name>/<run_id>."""

    folder: Path

    @classmethod
    def of(cls, log_path: str | Path, job_name: str, run_id: str) -> RunPaths:
        return cls(absolute(log_path) / check_job_name(job_name) / run_id)

    @property
    def log_path(self) -> Path:
        """Folder of all runs."""
        return log_path_of(self.folder)

    @property
    def spec(self) -> Path:
        return self.folder / "spec.yml"

    @property
    def config(self) -> Path:
        return self.folder / "config.yaml"

    def host_file(self, name: str) -> Path:
        """Copy of the host file that was given for "servers" or "workers"."""
        return self.folder / name

    @property
    def code(self) -> Path:
        """Record of the code that the run uses: names and digests of its files."""
        return self.folder / "code.json"

    @property
    def environment(self) -> Path:
        return self.folder / "environment.json"

    @property
    def job(self) -> Path:
        """The submitter's record of this run."""
        return self.folder / "job.json"

    @property
    def setup(self) -> Path:
        """The spec of this job as it was read, from which it is moved to other hosts, forked or trained longer."""
        return self.folder / "setup.json"

    @property
    def stopped(self) -> Path:
        """An empty file that exists from a `stop` until the next `resume`, so that nothing recovers the run."""
        return self.folder / "stopped"

    @property
    def watcher(self) -> Path:
        """The record of the background watcher of a run with `recover`."""
        return self.folder / "watcher.json"

    @property
    def watcher_log(self) -> Path:
        return self.folder / "watcher.log"

    def process(self, name: str) -> ProcessPaths:
        return ProcessPaths(self.folder / name)


def log_path_of[P: PurePath](run_dir: P) -> P:
    """Return the folder of runs in which a run directory is: RUNS/JOB/RUN_ID, or RUNS/STUDY/CELL/RUN_ID."""
    job = run_dir.parent
    return job.parent.parent if CELL in job.name else job.parent


def pack_folder[P: PurePath](run_dir: P) -> P:
    """Return the folder of tickets and logs that the allocations of a run's packed study share."""
    job = run_dir.parent
    return (job.parent if CELL in job.name else job) / PACK


def is_submit_folder(key: str) -> bool:
    """Return True for LOG_PATH/.submits/NAME/FILE, the folder that records the latest submit from a spec file."""
    return os.path.isabs(key) and Path(key).parts[-3:-2] == (SUBMITS,)


def code_folder(log_path: Path) -> Path:
    """Folder of the code snapshots of a log_path on this machine, one subfolder per digest."""
    return log_path / ".code"


def absolute(path: str | Path) -> Path:
    """Return `path` made absolute, with ~ expanded."""
    return Path(os.path.abspath(os.path.expanduser(path)))


def state_folder() -> Path:
    """Folder of this user's registry and locks: $XDG_STATE_HOME/kuiper or ~/.local/state/kuiper."""
    base = os.environ.get("XDG_STATE_HOME")
    return (Path(base) if base else Path.home() / ".local" / "state") / "kuiper"


def cache_folder() -> Path:
    """Folder of this user's downloads for hosts: $XDG_CACHE_HOME/kuiper or ~/.cache/kuiper."""
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "kuiper"


def found_folder() -> Path:
    """Folder of the runs that were found on hosts and belong to no project here, with a log_path per submitter."""
    return state_folder() / "found"


def known_hosts() -> Path:
    """File of the host keys that `trust` accepted; ~/.ssh/known_hosts counts as well."""
    return state_folder() / "known_hosts"
