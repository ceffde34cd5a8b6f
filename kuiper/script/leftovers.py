"""Stop a script that reads a file of its work folder which is no input, such as the checkpoint of a run by hand."""

import os
import re
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from kuiper.agent import files
from kuiper.errors import JobFailed
from kuiper.script.events import Events
from kuiper.work.folder import WorkFolder
from kuiper.work.startup.sitecustomize import LEFTOVER, REPLACED

LIST = ".leftovers"
_REMEDY = "then submit again"


def list_leftovers(work: WorkFolder) -> None:
    """Write the list from which all processes on this host know the leftovers. Earlier attempts have replaced some."""
    paths = {str(work.root / name) for name in work.layout.get("untracked", ())} & work.copies.keys()
    lines = []
    for path in paths - work.from_setup:
        with suppress(FileNotFoundError):
            if work.is_unchanged(path) and "\n" not in path:
                work.mark_unread(path)
                lines.append(f"{os.stat(path).st_mtime_ns} {os.path.realpath(path)}\n")
    (work.top / LIST).write_bytes(os.fsencode("".join(lines)))


class Leftovers:
    """Watches one attempt. A Python ends itself at such a read; the access times show those of other code.

    Args:
        series: the place of the job in its study's queue on this host, if it has one.
    """

    def __init__(self, work: WorkFolder, events: Events, series: Mapping[str, Any] | None) -> None:
        self._work, self._events, self._series = work, events, series
        lines = re.findall(r"(?m)^(\d+) (.*)$", os.fsdecode((work.top / LIST).read_bytes()))
        self._watched = {path: int(modified) for modified, path in lines}
        self._inodes = {path: os.stat(path).st_ino for path in self._watched if os.path.exists(path)}
        self._failure: JobFailed | None = None

    def failure(self) -> JobFailed | None:
        """Return the error for a leftover that the script has read so far."""
        if not self._failure:
            suspects = list(filter(self._was_read, list(self._watched)))
            for path in self._events.take(REPLACED):
                self._watched.pop(path, None)
            read = [*self._events.take(LEFTOVER), *(path for path in suspects if path in self._watched)]
            if read:
                self._failure = JobFailed(self._describe(read[0]), _REMEDY)
                if self._series:
                    files.write(_notice(self._series), {"message": self._failure.message}, sync=False)
        return self._failure

    def _was_read(self, path: str) -> bool:
        """Return True if a copy was read before it was written. Stop watching one that is the script's own now."""
        with suppress(OSError):
            status, dated = os.stat(path), self._watched[path]
            if status.st_mtime_ns == dated:
                return status.st_atime_ns > dated
            if dated < status.st_atime_ns < status.st_mtime_ns and status.st_ino == self._inodes.get(path):
                return True
        del self._watched[path]
        return False

    def _describe(self, read: str) -> str:
        work = self._work
        path = work.root / os.path.relpath(read, work.root.resolve())
        leftovers = {work.root / name for name in work.layout["untracked"]}
        inputs = {*map(Path, work.copies), *map(Path, work.links), work.start / LIST} - leftovers
        hold_inputs = {folder for each in inputs for folder in each.parents}
        folders = [folder for folder in path.parents if folder not in hold_inputs]
        alike = sorted(each for each in leftovers if (each.parent, each.suffix) == (path.parent, path.suffix))
        names = [os.path.relpath(each, work.start) for each in folders[-1:] or alike]
        line = ", ".join(name if re.fullmatch(r"[\w./-]+", name) else repr(name) for name in names)
        return (
            f"the script has read {os.path.relpath(path, work.start)}, which git does not track: "
            f"add `data: [{line}]` if it is an input, or `ignore: [{line}]` if an earlier run has left it"
        )


def refuse_after_leftover(series: Mapping[str, Any] | None) -> None:
    """Raise JobFailed if a job before this one in the queue has read a leftover. The study is submitted again then."""
    if notice := series and files.read(_notice(series)):
        raise JobFailed(f"not started, since in another job {notice['message']}", _REMEDY)


def _notice(series: Mapping[str, Any]) -> str:
    return os.path.join(os.path.dirname(series["file"]), f".leftover-{series.get('since', 0)}")
