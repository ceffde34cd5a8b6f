"""Times of steps and their phases, as text, table and JSON."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.watch import ProcessTimes, read_times
from kuiper.display.output import console, fail, note, print_json
from kuiper.errors import PartlyDone
from kuiper.results.notes import first_few
from kuiper.results.phases import OTHER, StepTime

if TYPE_CHECKING:
    from rich.table import Table

ORDER = ("read", "compute", "communicate", "wait", "aggregate", "evaluate", "checkpoint", OTHER)
"""Of the columns: the way of a row, then what is left."""
MIN_SHARE = 0.005
"""Share below which a line of text leaves a phase out."""


def show_phases(jobs: Sequence[Job], rank: int | None, as_json: bool) -> None:
    """Print the times of the processes of jobs: a table, or with JSON an object a line.

    Raises:
        PartlyDone: a host cannot be reached; the others are shown.
    """
    found = read_times(jobs, rank)
    if as_json:
        for one in found:
            print_json(phases_json(one), None)
    elif any(one.step_time for one in found):
        console().print(phases_table(found, several=len(jobs) > 1))
    if few := [f"{one.job.job_name} {one.process.name}" for one in found if not (one.step_time or one.trouble)]:
        note(f"{first_few(few)}: too few steps on record (the first two do not count)")
    troubles = dict.fromkeys(one.trouble for one in found if one.trouble)
    if troubles:
        fail(
            PartlyDone("\n".join(troubles), "processes of that host are missing: correct that, then ask again"), as_json
        )


def phases_json(times: ProcessTimes) -> dict[str, Any]:
    """Return the times of a process as `logs --phases --json` prints them: seconds, and shares from 0 to 1."""
    mean = times.step_time
    return {
        "job_name": times.job.job_name,
        "process": times.process.name,
        "host": times.process.host,
        "steps": mean.steps if mean else 0,
        "seconds": mean.seconds if mean else None,
        "phases": mean.phases if mean else None,
        "shares": mean.shares if mean else None,
    }


def phases_table(times: Sequence[ProcessTimes], several: bool) -> Table:
    """Return a table with a row for each process that has times: mean of each phase in a step, and its share."""
    from kuiper.display.fitted_table import FittedTable

    table = FittedTable("process", box=None, pad_edge=False)
    for column in ("steps", "per step", *ORDER):
        table.add_column(column, justify="right")
    for one in times:
        if mean := one.step_time:
            name = f"{one.job.job_name} {one.process.name}" if several else one.process.name
            cells = [f"{time_text(mean.phases[phase])} {mean.shares[phase]:4.0%}" for phase in ORDER]
            table.add_row(name, str(mean.steps), time_text(mean.seconds), *cells)
    return table


def times_text(mean: StepTime, unit: str = "step") -> str:
    """Return one line about a step or round: "12.3 ms per step: wait 81%, aggregate 17%, other 2%"."""
    largest = sorted(mean.shares.items(), key=lambda item: -item[1])
    shares = ", ".join(f"{name} {share:.0%}" for name, share in largest if share >= MIN_SHARE)
    return f"{time_text(mean.seconds)} per {unit}" + (f": {shares}" if shares else "")


def time_text(seconds: float) -> str:
    """Return seconds with three digits, in s, ms or us; 0 for none."""
    for size, unit in ((1.0, "s"), (1e-3, "ms"), (1e-6, "us")):
        if seconds >= 0.9995 * size:
            value = seconds / size
            return f"{value:.{0 if value >= 99.95 else 1 if value >= 9.995 else 2}f} {unit}"
    return "0"
