"""Copy the files that a job has written in its work folder from another host."""

import os
import shutil
import stat
import tempfile
from pathlib import Path, PurePosixPath
from typing import IO, TYPE_CHECKING, NamedTuple

from kuiper.cluster.files import make_folder
from kuiper.cluster.runs.fetch import ask_agent
from kuiper.cluster.runs.ledger import HostRun, Job
from kuiper.errors import HostError
from kuiper.work.folder import WORK, WRITTEN

if TYPE_CHECKING:
    from kuiper.cluster.hosts.host import Host


class _File(NamedTuple):
    there: Path
    here: Path
    size: int
    modified: int
    mode: int

    @property
    def has_current_copy(self) -> bool:
        status = self.here.stat() if self.here.is_file() else None
        return status is not None and (status.st_size, int(status.st_mtime)) == (self.size, self.modified)


def collect_written(job: Job, host_run: HostRun, host: Host) -> dict[Path, int]:
    """Copy the files that are missing or stale here, and return the size of each. Call it after the other files."""
    files = [file for file in _listed(job, host_run) if not file.has_current_copy]
    if not files:
        return {}
    try:
        with tempfile.TemporaryFile(dir=job.run_dir) as stream:
            host.get_all([file.there for file in files], stream)
            if stream.tell() != sum(file.size for file in files):
                raise HostError(f"{host.name}: the files of {host_run.run_dir} changed while they were read", "")
            for file in reversed(files):
                _cut_off(file, stream)
    except OSError as error:
        raise HostError(f"cannot copy from {host.name} to {job.run_dir}: {error.strerror}", "") from error
    return {file.here: file.size for file in files}


def _listed(job: Job, host_run: HostRun) -> list[_File]:
    """Ask a host for the files that the job has left there. Each host has a folder of its own here."""
    own = [each for each in job.processes if each.host == host_run.address.host]
    listing = [each for each in own if (job.paths.process(each.name).folder / WRITTEN).exists()]
    if not listing:
        return []
    there, records = Path(host_run.run_dir, WORK), [str(job.at(each).folder / WRITTEN) for each in listing]
    here = (job.run_dir if job.processes[0] in own else job.paths.process(listing[0].name).folder) / WORK
    found = []
    for name, (size, modified, mode) in ask_agent(host_run.address, "written", [str(there), *records]).items():
        if PurePosixPath(name).is_absolute() or ".." in PurePosixPath(name).parts or size < 0:
            raise HostError(f"{own[0].host}: it has listed {name}, which does not belong to this run", "")
        if stat.S_ISREG(mode):
            found.append(_File(there / name, here / name, size, modified, mode))
    return found


def _cut_off(file: _File, stream: IO[bytes]) -> None:
    """Move the last file of a stream to its place, so that the disk never holds more than one file twice."""
    start = stream.seek(-file.size, os.SEEK_END)
    partial = make_folder(file.here.parent) / ".collecting"
    with open(partial, "wb") as copy:
        partial.chmod(file.mode & 0o755 | 0o600)
        shutil.copyfileobj(stream, copy)
    os.utime(partial, (file.modified, file.modified))
    partial.replace(file.here)
    stream.truncate(start)
