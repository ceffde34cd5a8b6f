"""Find the files whose content a script has taken from another job.

Each Python of a job logs the versions that it reads and destroys, see `VersionLog`. That log lies beside the folders
of the jobs, and all of them share it.
"""

import os
import re
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from kuiper._base.grouping import grouped
from kuiper.agent.fingerprint import Late, input_files
from kuiper.errors import JobFailed
from kuiper.work.folder import WorkFolder
from kuiper.work.startup.sitecustomize import PATIENCE, VersionLog, checksum, is_being_written

_OBSERVER = "-"
"""The run in the lines that `update` logs."""
_SHARE = 0.01
"""The largest share of the time that listing the shared files may take."""
_SECONDS = 1.0
"""Data that takes longer to list is not listed again."""
_AT_REST = 0.1
"""A listed file that has changed within so many seconds may be half written."""


class _Version(NamedTuple):
    run: str
    is_first_write: bool
    size: int
    checksum: int
    path: str

    def is_lost(self) -> bool:
        """Return True if the file no longer begins with this version."""
        return os.path.isfile(self.path) and checksum(self.path, self.size) != self.checksum


class FileVersions:
    """Watches one attempt, from the moment at which its work folder is complete.

    Attributes:
        setting: the arguments of `VersionLog`, one per line; "" if the job has nothing to watch.
    """

    def __init__(self, work: WorkFolder, job: Mapping[str, Any]) -> None:
        self._run, self._due = job["run_id"], 0.0
        self._log = work.top.parents[job["job_name"].count("/") + 2] / f".file-versions-{os.getuid()}"
        self._listed = [
            os.path.realpath(work.links[os.path.normpath(work.start / name)]) for name in job["work"]["data"]
        ]
        self._offset = self._log.stat().st_size if self._log.exists() else 0
        scope = [str(time.time()), *(os.path.join(path, "") for path in self._listed)]
        self._observer = VersionLog(str(self._log), _OBSERVER, *scope)
        self.setting = "\n".join([str(self._log), self._run, *scope]) if self._listed else ""

    def update(self) -> None:
        """Log new shared files from time to time. Not every program uses Python's `open`."""
        if (began := time.monotonic()) < self._due:
            return
        try:
            files = [file for path in self._listed for file in input_files(path, "", began + _SECONDS)]
        except Late:
            self._listed, files = [], []
        for path in (file.path for file in files if file.status.st_mtime < time.time() - _AT_REST):
            with suppress(OSError):
                self._observer.note_read(path)
        self._due = began + (time.monotonic() - began) / _SHARE

    def failure(self) -> JobFailed | None:
        """Return the reason why the result of the script must not count, once it has ended."""
        for path, versions in grouped(self._logged(), lambda version: version.path).items():
            if self._was_rewritten(versions):
                return JobFailed(
                    f"{'/'.join(path.split('/')[-2:])} was rewritten while another job used it; "
                    "set `study.parallel: 1`, or give each job its own path",
                    "then submit again",
                )
        return None

    def _logged(self) -> list[_Version]:
        text = os.fsdecode(self._log.read_bytes()[self._offset :]) if self._log.exists() else ""
        lines = re.findall(r"(?m)^(\S+) ([rw]) (\d+) (\d+) (/.*)\n", text)
        return [_Version(run, kind == "w", int(size), int(crc), path) for run, kind, size, crc, path in lines]

    def _was_rewritten(self, versions: Sequence[_Version]) -> bool:
        """Return True if this job and another have used a file that has had several contents since this one's write."""
        writes = (index for index, each in enumerate(versions, 1) if each.run == self._run and each.is_first_write)
        later = set(versions[next(writes, 0) :])
        if all(each.run != self._run for each in versions) or all(each.run in (self._run, _OBSERVER) for each in later):
            return False
        deadline = time.monotonic() + PATIENCE  # Another job may be writing the same content again.
        while (
            (is_lost := any(map(_Version.is_lost, later)))
            and is_being_written(versions[0].path)
            and time.monotonic() < deadline
        ):
            time.sleep(_AT_REST)
        return is_lost
