"""Copy the files of a job's processes to the submitter's run directory, and verify them."""

import hashlib
import shutil
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from kuiper.agent import timeouts
from kuiper.agent.fetch import EXIT, METRICS
from kuiper.cluster.files import locked, make_folder, write_bytes
from kuiper.cluster.hosts.connect import connect
from kuiper.cluster.hosts.parallel import in_parallel
from kuiper.cluster.runs.fetch import OF_SUBMITTER, host_lock
from kuiper.cluster.runs.ledger import HostRun, Job
from kuiper.cluster.runs.written import collect_written
from kuiper.errors import HostError
from kuiper.results.wandb_run import OFFLINE_RUNS
from kuiper.spec.hostnames import LOCAL

if TYPE_CHECKING:
    from kuiper.agent.protocol import Digests

OWN = "config.yaml", "spec.yml", "job.json"
"""Files that the submitter wrote itself; they are not copied."""


@dataclass
class Collected:
    """Result of copying from one host.

    Attributes:
        files: copied files; those that were here unchanged are not among them.
        failure: why copying failed, '' if it did not.
    """

    host: str
    files: list[Path] = field(default_factory=list)
    bytes: int = 0
    failure: str = ""

    def include(self, job: Job, sizes: Mapping[Path, int]) -> None:
        """Count those of some further copied files that belong to the job's processes on this host."""
        folders = tuple(f"{job.paths.process(one.name).folder}/" for one in job.processes if one.host == self.host)
        new = [path for path in sizes if str(path).startswith(folders) and path not in self.files]
        self.files += new
        self.bytes += sum(sizes[path] for path in new)


def collect(job: Job) -> list[Collected]:
    """Copy logs, metrics, results and errors of every process from all hosts; safe to repeat and while the job runs."""
    away = [host_run for host_run in filter(job.folders, job.host_runs) if host_run.address.host != LOCAL]
    return in_parallel(partial(_collect_from, job), away)


def _collect_from(job: Job, host_run: HostRun) -> Collected:
    with locked(host_lock(host_run.address)):
        return _copy_from(job, host_run)


def _copy_from(job: Job, host_run: HostRun) -> Collected:
    found, host = Collected(host_run.address.host), connect(host_run.address)
    folders = [*job.folders(host_run), host_run.run_dir]
    try:
        done = host.run([host.python, "-I", host.agent, "digest", *folders], timeouts.FETCH)
        digests: Digests = done.checked(f"{host.name}: the agent cannot read the run").json()
        for folder, files in digests.items():  # the files that tell of the end are written last
            for name, (size, digest) in sorted(files.items(), key=lambda file: (file[0] == EXIT, file[0] == METRICS)):
                if folder not in folders or not _is_expected(name):
                    raise HostError(f"{host.name}: it sent {folder}/{name}, which does not belong to this run", "")
                here = job.run_dir / Path(folder).relative_to(host_run.run_dir) / name
                is_own = name in OWN or (here.parent == job.run_dir and here.name in (*OWN, *OF_SUBMITTER))
                if is_own or (here.exists() and hashlib.sha256(here.read_bytes()).hexdigest() == digest):
                    continue
                data = host.get(Path(folder) / name)[:size]  # a log grows meanwhile
                if hashlib.sha256(data).hexdigest() != digest:
                    if name == "heartbeat":  # a running process replaces it every few seconds
                        continue
                    raise HostError(f"{host.name}: {folder}/{name} changed while it was read", "")
                write_bytes(make_folder(here.parent) / here.name, data)
                found.files.append(here)
                found.bytes += size
            if METRICS in files:
                _drop_replaced(job.run_dir / Path(folder).relative_to(host_run.run_dir), files)
        copied = collect_written(job, host_run, host)
        found.files += copied
        found.bytes += sum(copied.values())
    except HostError as error:
        found.failure = error.message
    except ValueError, AttributeError, TypeError:
        found.failure = f"{host.name}: the agent's answer cannot be read: {done.out.strip()[-200:]!r}"
    return found


def _drop_replaced(folder: Path, on_host: Collection[str]) -> None:
    """Remove copies of offline wandb runs that a resumed job has replaced; uploading them would repeat steps."""
    kept = {Path(*Path(name).parts[:2]) for name in on_host}
    for run in list(folder.glob(OFFLINE_RUNS)):
        if run.relative_to(folder) not in kept:
            shutil.rmtree(run, ignore_errors=True)


def _is_expected(name: str) -> bool:
    """Return False for a file that would lie outside its folder, or in that of another process."""
    parts = Path(name).parts
    return ".." not in parts and (len(parts) == 1 or parts[:1] in (("wandb",), ("tensorboard",), ("pretrained",)))
