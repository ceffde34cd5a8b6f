"""The jobs of a study at a glance: how many are in each state, those that run, and those that failed."""

from __future__ import annotations

import math
import time
from bisect import bisect_right
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from textwrap import shorten
from typing import TYPE_CHECKING

from kuiper.cluster.paths import is_submit_folder
from kuiper.cluster.runs.active import is_server_left_alone
from kuiper.cluster.runs.ledger import Job, study_of, unit_of
from kuiper.cluster.runs.submits import as_word, selecting, word_for
from kuiper.display.called import as_called
from kuiper.display.devices import DeviceWarnings
from kuiper.display.output import COLOURS, LINE_INTERVAL, dated_score_text, marks_text, number, score_text, span
from kuiper.errors import KuiperError
from kuiper.results.early_end import is_held, is_paused

if TYPE_CHECKING:
    from rich.console import Console, Group
    from rich.table import Table
    from rich.text import Text

    from kuiper.cluster.runs.states import JobStatus
    from kuiper.cluster.watch.watcher import Watcher

ROWS = 30
"""Cells that are shown of a larger study in a file or pipe."""
KEPT_FREE = 2
"""Lines of a terminal that are left for the prompt and a link."""
NARROW, REASON_WIDTH = 120, 70
REFRESH, LONGEST_PAUSE = 1.0, 15.0
FAILED = 100
"""The exit code of a job that has failed or is lost."""
URGENT = ("FAILED", "LOST", "STOPPING", "STARTING", "RUNNING", "STOPPED", "QUEUED", "STAGED", "PLANNED", "SUCCEEDED")
PAUSED, NOT_STARTED = "paused", "not started"


def is_study(jobs: Sequence[Job]) -> bool:
    """Tell if these are the cells of a study."""
    return len(jobs) > 1 and all(job.series for job in jobs)


def without_held(jobs: Sequence[Job], statuses: Sequence[JobStatus]) -> list[tuple[Job, JobStatus]]:
    """Pair jobs with their statuses. Leave out those that a search has not asked for, unless there are no others."""
    pairs = list(zip(jobs, statuses, strict=True))
    return [(job, status) for job, status in pairs if not is_held(status.early_end)] or pairs


def headline(jobs: Sequence[Job], statuses: Sequence[JobStatus]) -> str:
    """Return one line: `robust-mnist: 200 jobs: 12 SUCCEEDED, 4 RUNNING, 184 QUEUED; about 12 min left`."""
    counts = Counter(_counted_as(status) for _, status in without_held(jobs, statuses))
    said = ", ".join(f"{counts[state]} {state}" for state in (*reversed(URGENT), PAUSED, NOT_STARTED) if counts[state])
    if diverged := sum(status.diverged is not None for status in statuses):
        said += f" ({diverged} diverged)"
    if degraded := sum(bool(status.degraded) for status in statuses):
        said += f" ({degraded} degraded)"
    if early := sum(bool(status.early_end) and not status.state.exit_code for status in statuses):
        said += f" ({early} ended early)"
    for label, count in Counter(label for status in statuses for label in status.caveats).items():
        said += f" ({label} in {count})"
    name, left = study_of(jobs) + jobs[0].from_submitter, _seconds_left(statuses)
    return f"{name}: {counts.total()} jobs: {said}" + (f"; about {span(left)} left" if left else "")


def _counted_as(status: JobStatus) -> str:
    return NOT_STARTED if is_held(status.early_end) else PAUSED if is_paused(status.early_end) else status.state.value


def told(jobs: Sequence[Job], statuses: Sequence[JobStatus]) -> Iterator[str]:
    """Yield the headline of a study and a line for each job that failed or is marked; of other jobs, one for each."""
    from kuiper.display.identical import identical_lines
    from kuiper.display.search import search_lines
    from kuiper.display.tuned import tuned_summary

    study = is_study(jobs)
    if study:
        yield headline(jobs, statuses)
    if len(jobs) > 1:  # A study may reuse the runs of single jobs.
        yield from identical_lines(jobs, statuses)
    if lines := search_lines(jobs, statuses):
        yield from lines
        return
    tuned = tuned_summary(jobs) if study and all(status.state.final for status in statuses) else []
    yield from tuned
    for job, status in zip(jobs, statuses, strict=True):
        if not study or status.state.exit_code == FAILED or (marks_text(status) and not tuned):
            score = score_text(status.evaluation or {}) if is_server_left_alone(job, status) else ""
            details = "; ".join(
                filter(None, [score and f"last known {score}", marks_text(status, unit_of(job)), status.reason])
            )
            run = job.run_id + job.from_submitter
            yield as_called(" ".join(filter(None, [job.job_name, run, status.state, details])))


def _seconds_left(statuses: Sequence[JobStatus]) -> float | None:
    """Return the time until all have ended, if the others take as long as those that have; None if nothing tells.

    As many run at a time as do now. What passed between two submits of a study does not count.
    """
    spans = [
        first.ended - first.started
        for status in statuses
        for first in status.processes[:1]
        if status.state.value == "SUCCEEDED" and first.started and first.ended
    ]
    left = sum(not status.state.final for status in statuses)
    if not spans or not left or any(status.stalled for status in statuses):
        return None
    at_once = max(1, sum(status.state.value in ("STARTING", "RUNNING") for status in statuses))
    return sum(spans) / len(spans) * left / at_once


def view(jobs: Sequence[Job], statuses: Sequence[JobStatus], console: Console, below: Sequence[Text] = ()) -> Group:
    """Return the headline and a table of the cells: where there is no room for all, those that failed or run.

    On a terminal it fits on the screen, together with the lines `below`.
    """
    from rich.console import Group
    from rich.text import Text

    each, unit = without_held(jobs, statuses), unit_of(jobs[0])
    by_urgency = sorted(each, key=lambda pair: _urgency(pair[1]))
    head, remedy = Text(headline(jobs, statuses), "bold"), _remedy(jobs, statuses)
    narrow = console.is_terminal and console.width < NARROW

    def with_rows(rows: int) -> Group:
        table = _table(by_urgency[:rows] if len(each) > rows else each, unit, narrow)
        more = f"and {len(each) - rows} more: --json lists all" if len(each) > rows else ""
        return Group(head, table, *filter(None, [more, remedy]), *below)

    if not console.is_terminal:
        return with_rows(ROWS)
    room = console.height - KEPT_FREE
    tried = range(1, min(len(each), room) + 1)
    return with_rows(bisect_right(tried, room, key=lambda rows: len(console.render_lines(with_rows(rows), pad=False))))


def _urgency(status: JobStatus) -> tuple[int, bool]:
    return URGENT.index(status.state.value), not (status.degraded or status.caveats)


def _table(shown: Sequence[tuple[Job, JobStatus]], unit: str, narrow: bool) -> Table:
    """Return a row per cell. A narrow table has no run ids, and only the start of each reason."""
    from rich.text import Text

    from kuiper.agent.protocol import NO_GPU
    from kuiper.display.fitted_table import FittedTable

    table = FittedTable("job", *([] if narrow else ["run id"]), "state", unit, "score", "", box=None, pad_edge=False)
    for job, status in shown:
        step = next((process.step for process in status.processes), None)
        if step is None and status.evaluation:
            step = status.evaluation.get("step")
        told = "; ".join(filter(None, [marks_text(status, unit), as_called(status.reason)]))
        told = "" if status.state.value == "QUEUED" and NO_GPU not in told else told
        table.add_row(
            job.job_name.partition("/")[2] or job.job_name, *([] if narrow else [job.run_id]),
            Text(status.state.value, COLOURS.get(status.state.value, "")), number(step, "{}"),
            dated_score_text(status, unit), shorten(told, REASON_WIDTH, placeholder=" ...") if narrow else told,
        )  # fmt: skip
    return table


def _remedy(jobs: Sequence[Job], statuses: Sequence[JobStatus]) -> str:
    """Return what runs the rest of a study that has ended with gaps."""
    if any(is_paused(status.early_end) for status in statuses):
        from kuiper.cluster.study.search.state import state_of

        key, word = selecting(jobs)[0] or study_of(jobs), word_for(jobs)
        with suppress(KuiperError):  # `wait` reports it
            state = all(status.state.final for status in statuses) and state_of(key, jobs, statuses)
            if state and not state.waiting:
                paused = [*map(_counted_as, statuses)].count(PAUSED)
                pruned = f", with {paused} pruned" if paused else ""
                return as_called(f"the search has ended{pruned}: see `kuiper report {word}`")
        if is_submit_folder(key):
            return as_called(f"another file has replaced this search: `kuiper submit {as_word(key)}` continues it")
        return as_called(f"`kuiper wait {word}` drives the search and shows its result")
    gaps = [job for job, status in zip(jobs, statuses, strict=True) if status.state.value != "SUCCEEDED"]
    if jobs[0].found or not gaps or not all(status.state.final for status in statuses):
        return ""
    if (word := word_for(jobs)) == jobs[0].run_id:
        return as_called(f"`kuiper resume {gaps[0].run_id}` runs the first of the {len(gaps)} that have not succeeded")
    return as_called(f"`kuiper resume {word}` runs the {len(gaps)} that have not succeeded")


def watch(
    watcher: Watcher, console: Console, transient: bool = False, devices: DeviceWarnings | None = None
) -> list[JobStatus]:
    """Show the cells until all have ended: in place on a terminal, else the headline every `LINE_INTERVAL`.

    `transient` clears the display at the end, for a caller that prints a summary.
    """
    from rich.live import Live

    from kuiper.display.conditions import ConditionNotices

    conditions = ConditionNotices(watcher.jobs)
    jobs, new_warnings = watcher.jobs, (devices or DeviceWarnings()).new

    def warn(statuses: Sequence[JobStatus]) -> None:
        for line in (*new_warnings(jobs, statuses), *conditions.new(jobs, statuses)):
            console.print(line, markup=False, highlight=False)

    if console.is_terminal:
        with Live(console=console, auto_refresh=False, transient=transient) as live:
            for statuses in looks(watcher):
                warn(statuses)
                live.update(view(jobs, statuses, console), refresh=True)
        return statuses
    told, due = "", 0.0
    for statuses in looks(watcher):
        warn(statuses)
        line = headline(jobs, statuses)
        ended = all(status.state.final for status in statuses)
        if line.partition(";")[0] != told and (not transient if ended else time.monotonic() >= due):
            told, due = line.partition(";")[0], time.monotonic() + LINE_INTERVAL
            console.print(line, markup=False, highlight=False)
    return statuses


def looks(watcher: Watcher) -> Iterator[list[JobStatus]]:
    """Yield the states of the watched jobs until all have ended; refreshes take about a tenth of the time at most."""
    before = math.inf
    while True:
        begun = time.monotonic()
        statuses = watcher.refresh()
        yield statuses
        if all(status.state.final for status in statuses) and not watcher.busy:
            return
        now = time.monotonic()
        # One slow refresh, such as the one that continues the runs of a search, does not lengthen the pause.
        watcher.pause(min(max(REFRESH, 9 * min(before, now - begun)), LONGEST_PAUSE))
        before = now - begun
