"""Notices of a verb that keeps running about hosts that it cannot reach."""

import sys
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, NoReturn

from kuiper.display.output import note

if TYPE_CHECKING:
    from kuiper.cluster.runs.ledger import Job
    from kuiper.cluster.runs.states import JobStatus

INTERRUPTED = 130
"""Exit code at a Ctrl-C, as of any program: 128, and SIGINT's number."""


def leave(running: int) -> NoReturn:
    """End at a Ctrl-C.

    Args:
        running: number of jobs that have not ended, as far as is known.
    """
    if running:
        note("\nthe job keeps running" if running == 1 else "\nthe jobs keep running")
    sys.exit(INTERRUPTED)


def unreached(statuses: Sequence[JobStatus]) -> dict[str, str]:
    """Return the reason for each host that could not be reached, unless a local copy has replaced its answer."""
    processes = (process for status in statuses for process in status.processes if not process.reached)
    return {process.host: process.reason for process in processes if not process.is_copy}


def tell_copies(hosts: Iterable[str]) -> None:
    """Name the hosts whose files were read from the copies on this machine."""
    if names := ", ".join(dict.fromkeys(hosts)):
        note(f"note: the job's files cannot be read on {names}, so their local copies are shown")


def tell_old_copies(old: Mapping[Path, str]) -> None:
    """Print the result of `update_copies`, in one line also for a study."""
    for first in list(old.values())[:1]:
        note(f"warning: {first}" + (f" (and likewise for {len(old) - 1} more jobs)" if len(old) > 1 else ""))


class HostNotices:
    """Tells once of each host that it cannot be reached, and once that it is back.

    Args:
        jobs: a host that they have given up is no longer asked, so it does not count as back.

    Attributes:
        now: what was told last, by host.
    """

    def __init__(self, jobs: Sequence[Job] = ()) -> None:
        self._jobs = jobs
        self.now: dict[str, str] = {}

    def tell(self, now: dict[str, str]) -> None:
        """Note what has changed, on standard error."""
        for host in now.keys() - self.now.keys():
            note(f"{now[host]}: trying again")
        for host in self.now.keys() - now.keys() - {host for job in self._jobs for host in job.given_up}:
            note(f"{host} is back")
        self.now = now
