"""Copy the files that a job has written in its work folder from another host."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING

from kuiper.cluster.files import make_folder, read_json, write_bytes
from kuiper.cluster.runs.ledger import HostRun, Job
from kuiper.errors import HostError
from kuiper.work.folder import WORK, WRITTEN

if TYPE_CHECKING:
    from kuiper.cluster.hosts.host import Host

MAX_BYTES = 50 << 20


def collect_written(job: Job, host_run: HostRun, host: Host) -> tuple[dict[Path, int], list[str]]:
    """Copy up to `MAX_BYTES` of a host's work folder, the smallest files first. Call it after the other files.

    Returns:
        The size of each new copy, and the paths on the host of the files that stay there.
    """
    copied, left, budget = {}, [], MAX_BYTES
    for here, name, size in sorted(_listed(job, host_run), key=lambda file: file[2]):
        there = Path(host_run.run_dir, WORK, name)
        budget -= size
        if budget < 0:
            left.append(str(there))
        elif not (here.is_file() and here.stat().st_size == size):
            write_bytes(make_folder(here.parent) / here.name, host.get(there)[:size])
            copied[here] = size
    return copied, left


def _listed(job: Job, host_run: HostRun) -> Iterator[tuple[Path, str, int]]:
    """Yield the place for the copy, the name and the size of each file. Each host has a folder of its own."""
    for process in (each for each in job.processes if each.host == host_run.address.host):
        folder = job.paths.process(process.name).folder
        top = (job.run_dir if process.host == job.processes[0].host else folder) / WORK
        for name, size, _ in (read_json(folder / WRITTEN) or {}).get("files", ()):
            if PurePosixPath(name).is_absolute() or ".." in PurePosixPath(name).parts or size < 0:
                raise HostError(f"{process.host}: it has listed {name}, which does not belong to this run", "")
            yield top / name, name, size
