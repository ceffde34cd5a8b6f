"""Mean time of a step of each process of a job, read from its metrics.jsonl where it runs."""

from __future__ import annotations

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from kuiper.cluster.hosts.limits import MAX_CONCURRENT
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.states import parse_events
from kuiper.errors import HostError, Unreachable
from kuiper.files.phases import StepTime, step_time
from kuiper.spec.placement import PlacedProcess


@dataclass(frozen=True)
class ProcessTimes:
    """Times of one process.

    Attributes:
        step_time: None where too few steps are on record, or the host cannot be reached.
        trouble: why the host cannot be reached; "" where it can.
    """

    job: Job
    process: PlacedProcess
    step_time: StepTime | None = None
    trouble: str = ""


def read_times(jobs: Sequence[Job], rank: int | None = None) -> list[ProcessTimes]:
    """Read the times of every process of these jobs, or of that of one rank, all hosts at once."""
    wanted = [(job, process) for job in jobs for process in job.processes if rank in (None, process.rank)]
    with ThreadPoolExecutor(min(MAX_CONCURRENT, len(wanted))) as pool:
        return list(pool.map(_read, *zip(*wanted, strict=True)))


def _read(job: Job, process: PlacedProcess) -> ProcessTimes:
    try:
        lines = job.host(process).get(job.at(process).metrics)
    except Unreachable as error:
        return ProcessTimes(job, process, trouble=error.message)
    except HostError:  # it has recorded nothing
        return ProcessTimes(job, process)
    return ProcessTimes(job, process, step_time(parse_events(lines.decode(errors="replace"))))
