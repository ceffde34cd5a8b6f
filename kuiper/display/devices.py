"""The devices of processes, and their warnings about falling back to the CPU."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from kuiper.display.once import Told, by_fact
from kuiper.results.notes import CPU_FALLBACK, Note

if TYPE_CHECKING:
    from kuiper.cluster.runs.ledger import Job
    from kuiper.cluster.runs.states import JobStatus


def device_lines(status: JobStatus) -> list[str]:
    """Return a line per device, with the processes that use it."""
    names = by_fact((process.name, process.device) for process in status.processes)
    return [f"device of {who}: {device}" for device, who in names.items()]


def device_warnings(jobs: Sequence[Job], statuses: Sequence[JobStatus], told: Told) -> list[str]:
    """Return the new warnings about the CPU, with their hosts. The submit may have warned of a host already."""
    pairs = zip(jobs, statuses, strict=True)
    warned = [both for job, seen in pairs for both in zip(job.processes, seen.processes, strict=False)]
    hosts = by_fact((one.host, one.device_warning) for placed, one in warned if (CPU_FALLBACK, placed.host) not in told)
    lines = told.new(Note(CPU_FALLBACK, f"warning on {where}: {text}", about=text) for text, where in hosts.items())
    told.update((CPU_FALLBACK, process.device_warning) for _, process in warned)
    return lines
