"""The jobs of a study at a glance: how many are in each state, those that run, and those that failed."""

import math
import time
from bisect import bisect_right
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import nullcontext, suppress
from typing import TYPE_CHECKING

from kuiper.cluster.paths import is_submit_folder
from kuiper.cluster.runs.active import is_server_left_alone
from kuiper.cluster.runs.ledger import Job, study_of, unit_of
from kuiper.cluster.runs.submits import as_word, selecting, word_for
from kuiper.display.devices import device_warnings
from kuiper.display.once import Told, once_each
from kuiper.display.output import LINE_INTERVAL, dated_score_text, marks_text, number, score_text, span
from kuiper.errors import Cause, KuiperError
from kuiper.results.early_end import is_held, is_paused

if TYPE_CHECKING:
    from rich.console import Console, Group
    from rich.table import Table

    from kuiper.cluster.runs.states import JobStatus
    from kuiper.cluster.watch.watcher import Watcher
    from kuiper.display.fitted_table import Wrapped

ROWS = 30
"""Cells that are shown of a larger study in a file or pipe."""
KEPT_FREE = 2
"""Lines of a terminal that are left for the prompt and a link."""
NARROW = 120
"""A terminal with fewer columns gets no run ids, and only the first line of each reason."""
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
    name, left = study_of(jobs) + jobs[0].from_submitter, _seconds_left(statuses)
    said = " ".join([states_text(jobs, statuses), *(f"({mark})" for mark in counted_marks(statuses))])
    return f"{name}: {len(without_held(jobs, statuses))} jobs: {said}" + (f"; about {span(left)} left" if left else "")


def states_text(jobs: Sequence[Job], statuses: Sequence[JobStatus]) -> str:
    """Return the number of jobs in each state: `12 SUCCEEDED, 4 RUNNING`."""
    counts = Counter(_counted_as(status) for _, status in without_held(jobs, statuses))
    return ", ".join(f"{counts[state]} {state}" for state in (*reversed(URGENT), PAUSED, NOT_STARTED) if counts[state])


def counted_marks(statuses: Sequence[JobStatus]) -> list[str]:
    """Return the number of jobs with each mark, such as `2 diverged`."""
    counts = {
        "diverged": sum(status.diverged is not None for status in statuses),
        "degraded": sum(bool(status.degraded) for status in statuses),
        "ended early": sum(bool(status.early_end) and not status.state.exit_code for status in statuses),
    }
    caveats = Counter(label for status in statuses for label in status.caveats)
    marks = [f"{count} {mark}" for mark, count in counts.items() if count]
    return marks + [f"{label} in {count}" for label, count in caveats.items()]


def cell_name(job: Job) -> str:
    """Return the name of a job without that of its study."""
    return job.job_name.partition("/")[2] or job.job_name


def _counted_as(status: JobStatus) -> str:
    return NOT_STARTED if is_held(status.early_end) else PAUSED if is_paused(status.early_end) else status.state.value


def outcome_lines(jobs: Sequence[Job], statuses: Sequence[JobStatus]) -> Iterator[str]:
    """Yield the headline of a study and a line for each job that failed or is marked; of other jobs, one for each."""
    from kuiper.display.identical import identical_lines
    from kuiper.display.search import search_lines, tuned_summary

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
    facts = []
    for job, status in zip(jobs, statuses, strict=True):
        if not study or status.state.exit_code == FAILED or (marks_text(status) and not tuned):
            score = score_text(status.evaluation or {}) if is_server_left_alone(job, status) else ""
            details = filter(None, [score and f"last known {score}", marks_text(status, unit_of(job)), status.reason])
            name = f"{cell_name(job) if study else job.job_name} {job.run_id}{job.from_submitter}"
            facts.append((name, f"{status.state} {'; '.join(details)}".rstrip()))
    yield from once_each(facts, " ") if study else map(" ".join, facts)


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


def view(jobs: Sequence[Job], statuses: Sequence[JobStatus], console: Console, below: Sequence[Wrapped] = ()) -> Group:
    """Return the headline and a table of the jobs that are not queued; without room for all, of the most urgent.

    On a terminal it fits on the screen, together with the lines `below`.
    """
    from rich.console import Group

    from kuiper.display.fitted_table import Wrapped

    each = [pair for pair in without_held(jobs, statuses) if pair[1].state.value != "QUEUED"]
    by_urgency = sorted(each, key=lambda pair: _urgency(pair[1]))
    head, unit = Wrapped(headline(jobs, statuses), "bold"), unit_of(jobs[0])
    ending = [_queue_text(statuses), _remedy(jobs, statuses)]
    narrow = console.is_terminal and console.width < NARROW

    def with_rows(rows: int) -> Group:
        shown = by_urgency[:rows] if len(each) > rows else each
        more = f"and {len(each) - rows} more: --json lists all" if len(each) > rows else ""
        reasons = once_each((cell_name(job), one.reason.split("\n")[0] if narrow else one.reason) for job, one in shown)
        table = [_table(shown, unit, narrow)] if shown else []
        return Group(head, *table, *map(Wrapped, filter(None, [more, *reasons, *ending])), *below)

    if not console.is_terminal:
        return with_rows(ROWS)
    room = console.height - KEPT_FREE
    tried = range(1, min(len(each), room) + 1)
    return with_rows(bisect_right(tried, room, key=lambda rows: len(console.render_lines(with_rows(rows), pad=False))))


def _urgency(status: JobStatus) -> tuple[int, bool]:
    return URGENT.index(status.state.value), not (status.degraded or status.caveats)


def _queue_text(statuses: Sequence[JobStatus]) -> str:
    """Return the reason why the first queued job waits, unless all wait only for other jobs of their study."""
    queued = [status for status in statuses if status.state.value == "QUEUED" and status.reason]
    first = next((status for status in queued if not any(one.is_behind_job for one in status.processes)), None)
    return f"queued: {first.reason}" if first else ""


def _table(shown: Sequence[tuple[Job, JobStatus]], unit: str, narrow: bool) -> Table:
    from kuiper.display.fitted_table import FittedTable

    table = FittedTable("job", *([] if narrow else ["run id"]), "state", unit, "score", "", box=None, pad_edge=False)
    for job, status in shown:
        step = next((process.step for process in status.processes), None)
        if step is None and status.evaluation:
            step = status.evaluation.get("step")
        result = number(step, "{}"), dated_score_text(status, unit), marks_text(status, unit)
        table.add_row(cell_name(job), *([] if narrow else [job.run_id]), status.state.value, *result)
    return table


def _remedy(jobs: Sequence[Job], statuses: Sequence[JobStatus]) -> str:
    """Return what runs the rest of a study that has ended with gaps."""
    if any(is_paused(status.early_end) for status in statuses):
        from kuiper.cluster.study.search.state import state_of

        key, word = selecting(jobs)[0] or study_of(jobs), word_for(jobs)
        with suppress(KuiperError):  # `wait` reports it
            state = all(status.state.final for status in statuses) and state_of(key, jobs, statuses)
            if state and not state.waiting:
                return f"the search has ended: see `kuiper report {word}`"
        if is_submit_folder(key):
            return f"another file has replaced this search: `kuiper submit {as_word(key)}` continues it"
        return f"`kuiper wait {word}` drives the search and shows its result"
    gaps = [job for job, status in zip(jobs, statuses, strict=True) if status.state.value != "SUCCEEDED"]
    if jobs[0].found or not gaps or not all(status.state.final for status in statuses):
        return ""
    if any(Cause.DIFFERENT_DATA in status.causes for status in statuses):
        return f"submit its spec again to run the {len(gaps)} that have not succeeded"
    if (word := word_for(jobs)) == jobs[0].run_id:
        return f"`kuiper resume {gaps[0].run_id}` runs the first of the {len(gaps)} that have not succeeded"
    return f"`kuiper resume {word}` runs the {len(gaps)} that have not succeeded"


def watch(watcher: Watcher, console: Console, transient: bool = False, told: Told | None = None) -> None:
    """Show the cells until all have ended: in place on a terminal, else the headline every `LINE_INTERVAL`.

    `transient` clears the display at the end, for a caller that prints a summary.
    """
    from rich.live import Live

    from kuiper.display.conditions import ConditionNotices
    from kuiper.display.fitted_table import Wrapped

    conditions = ConditionNotices(watcher.jobs)
    jobs, told = watcher.jobs, Told() if told is None else told
    last, due = "", 0.0
    with (
        Live(console=console, auto_refresh=False, transient=transient) if console.is_terminal else nullcontext() as live
    ):
        for statuses in looks(watcher):
            for line in (*device_warnings(jobs, statuses, told), *conditions.new(jobs, statuses, told)):
                console.print(Wrapped(line))
            counts = states_text(jobs, statuses)
            ended = all(status.state.final for status in statuses)
            if live:
                live.update(view(jobs, statuses, console), refresh=True)
            elif counts != last and (not transient if ended else time.monotonic() >= due):
                last, due = counts, time.monotonic() + LINE_INTERVAL
                console.print(headline(jobs, statuses))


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
