"""kuiper status: show every process of a job."""

import time
from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Annotated, Any

import typer

from kuiper._base.byte_sizes import size_text
from kuiper.cli.options import AsJson, Checkpoints, OptionalJobs, Quiet, Verbose
from kuiper.display.notices import leave, tell_copies, tell_old_copies, unreached
from kuiper.display.once import Told, once_each
from kuiper.display.output import (
    age,
    console,
    evaluation_text,
    fail,
    marks_text,
    note,
    number,
    print_json,
    short,
    status_json,
)
from kuiper.display.wrapping import say
from kuiper.errors import PartlyDone, UsageError

if TYPE_CHECKING:
    from rich.console import Group

    from kuiper.cluster.runs.ledger import Job
    from kuiper.cluster.runs.states import JobStatus
    from kuiper.cluster.watch.watcher import Watcher

REFRESH = 1.0
WATCHER_LINES = 6
RESTART_STATES = "QUEUED", "STARTING", "RUNNING"


def status(
    job: OptionalJobs = None,
    watch: Annotated[bool, typer.Option("--watch", "-w", help="Refresh until the job ends.")] = False,
    checkpoints: Checkpoints = False,
    as_json: AsJson = False,
    quiet: Quiet = False,
    verbose: Verbose = False,
) -> None:
    """Show the state and progress of a job or study.

    Without JOB, show the active jobs of this project.

    For each process of a job, the table shows its state, step or round, rate, training loss and last heartbeat. Above
    the table is the server's recent time per step, split by phase. `logs JOB --phases` shows that split for every
    process over the whole run.

    For a study, the output counts the jobs in each state, and lists those that are not queued.
    """
    if checkpoints and not watch:
        raise UsageError(
            "--checkpoints needs --watch", f"add it, or run `kuiper collect {job[0] if job else 'JOB'} --checkpoints`"
        )
    named, found = _selected(job or ())
    if not found:
        note("no job of this project is active; `kuiper list` shows the others")
        return print_json([]) if as_json else None
    watcher = _watcher(found, checkpoints) if watch else None
    seen: Sequence[JobStatus] = []
    has_table = not (as_json or quiet)
    refreshes = _refreshes(found, watcher)
    try:
        for seen in _shown_live(named, found, refreshes) if watch and has_table else refreshes:
            if as_json:
                print_json([*map(_json, found, seen)], None if watch else 2)
            elif quiet:
                say(*(status.state.value for status in seen))
    except KeyboardInterrupt:
        leave(sum(not status.over for status in seen))
    _finish(named, found, seen, has_table)
    if failures := unreached(seen):
        fail(PartlyDone("\n".join(failures.values()), "its last known state is shown"), as_json)
    if watcher and (failure := watcher.failure()):
        fail(failure, as_json)


def _selected(words: Sequence[str]) -> tuple[Sequence[Sequence[Job]], list[Job]]:
    """Return the jobs of each view, and all these jobs."""
    from kuiper.cluster.commands.locate import active_here, select

    named = [group for word in dict.fromkeys(words) for group in select(word).groups()] or active_here()
    found = list({one.run_dir: one for same in named for one in same}.values())
    is_one_study = len({one.series for one in found}) == 1 and len({one.job_name for one in found}) == len(found)
    if len(found) == 1 or (is_one_study and found[0].series):  # A pattern may name several of its jobs.
        named = [found]
    return named, found


def _finish(named: Sequence[Sequence[Job]], jobs: Sequence[Job], seen: Sequence[JobStatus], has_table: bool) -> None:
    """Fetch the new records of the jobs, and print their last view meanwhile."""
    from concurrent.futures import ThreadPoolExecutor

    from kuiper.cluster.runs.fetch import update_copies
    from kuiper.display.dashboards import tracker_lines

    with ThreadPoolExecutor(1) as pool:
        old = pool.submit(update_copies, list(zip(jobs, seen, strict=True)))
        if has_table:
            console().print(_each_view(named, jobs, seen))
            tell_old_copies(old.result())
            tell_copies(process.host for status in seen for process in status.processes if process.is_copy)
            say(*tracker_lines(jobs, seen))


def _watcher(jobs: Sequence[Job], checkpoints: bool) -> Watcher:
    from kuiper.cluster.watch.watcher import Watcher  # a single `status` starts faster without it

    return Watcher(jobs, detailed=True, tell=note, checkpoints=checkpoints)


def _refreshes(jobs: Sequence[Job], watcher: Watcher | None) -> Iterator[Sequence[JobStatus]]:
    """Yield the statuses of the jobs: once, or with a watcher until all have ended."""
    from kuiper.cluster.runs.local_copy import with_local_copies
    from kuiper.cluster.runs.watch import observe

    while True:
        seen = with_local_copies(jobs, watcher.refresh() if watcher else observe(jobs, detailed=True))
        yield seen
        if watcher is None or (not watcher.busy and all(status.over for status in seen)):
            return
        time.sleep(REFRESH)


def _shown_live(
    named: Sequence[Sequence[Job]], jobs: Sequence[Job], refreshes: Iterator[Sequence[JobStatus]]
) -> Iterator[Sequence[JobStatus]]:
    """Pass on each refresh, and on a terminal show it in a live table, which is cleared at the end."""
    from rich.live import Live

    with Live(console=(display := console()), auto_refresh=False, transient=True) as live:
        for seen in refreshes:
            yield seen
            if display.is_terminal:
                live.update(_each_view(named, jobs, seen), refresh=True)


def _each_view(named: Sequence[Sequence[Job]], jobs: Sequence[Job], seen: Sequence[JobStatus]) -> Group:
    """Return a view for each job or study that was named."""
    from rich.console import Group

    status_of = {job.run_dir: status for job, status in zip(jobs, seen, strict=True)}
    views = [_views(same, [status_of[job.run_dir] for job in same]) for same in named]
    return Group(*[part for view in views for part in ("", view)][1:])


def _views(jobs: Sequence[Job], seen: Sequence[JobStatus]) -> Group:
    from rich.console import Group

    from kuiper.display import cells
    from kuiper.display.devices import device_warnings
    from kuiper.display.fitted_table import Wrapped
    from kuiper.display.resuming import resume_lines

    below = [Wrapped(line, "yellow") for line in device_warnings(jobs, seen, Told())]
    below += map(Wrapped, (*resume_lines(jobs, seen), *_watcher_lines(jobs)))
    return cells.view(jobs, seen, console(), below) if cells.is_study(jobs) else Group(*map(_view, jobs, seen), *below)


def _json(job: Job, seen: JobStatus) -> dict[str, Any]:
    from kuiper.cluster.runs.recovery_record import note_on
    from kuiper.cluster.watch.background import watcher_of

    if (watcher := watcher_of(job)) is None:
        return status_json(job, seen)
    about = {"state": watcher.state, "pid": watcher.process["pid"], "log": str(watcher.log)}
    return status_json(job, seen) | {"watcher": about | {"note": watcher.obstacle(job.lock) or note_on(job)}}


def _watcher_lines(jobs: Sequence[Job]) -> Iterator[str]:
    """Yield the state of each background watcher of these jobs, and the last things that it has done."""
    from kuiper.cluster.runs.recovery_record import note_on
    from kuiper.cluster.runs.submits import word_for
    from kuiper.cluster.watch.background import GONE, RUNNING, watcher_of

    unfinished = [job for job in jobs if (job.final or {}).get("state") != "SUCCEEDED"]
    told = Told()
    watchers = {one.log: one for one in map(watcher_of, unfinished or jobs) if one}.values()
    for watcher in sorted(watchers, key=lambda one: one.state):
        about = f" on {watcher.process['node']}, pid {watcher.process['pid']}" if watcher.state == RUNNING else ""
        if watcher.state == GONE:
            command = f"kuiper {'resume' if jobs[0].origin else 'wait'} {word_for(jobs)}"
            about = f", so no host is replaced; `{command}` starts another"
        obstacle = watcher.obstacle(jobs[0].lock)
        # Each submit of a study has its own watcher.
        yield from told.new([f"watcher: {watcher.state}{about}{obstacle and ', but ' + obstacle}"])
        lines = watcher.lines()
        if len(lines) > WATCHER_LINES:
            yield f"  {len(lines) - WATCHER_LINES} earlier lines are in {short(watcher.log)}"
        yield from (f"  {line}" for line in lines[-WATCHER_LINES:])
    for text in told.new(filter(None, map(note_on, unfinished)))[:WATCHER_LINES]:
        yield f"recovery: {text}"


def _view(job: Job, seen: JobStatus) -> Group:
    from rich.console import Group

    from kuiper.cluster.runs.ledger import unit_of
    from kuiper.display.fitted_table import FittedTable, Wrapped
    from kuiper.display.script_output import failure_lines

    unit = unit_of(job)
    columns = "process", "host", "state", "pid", unit, "rate", "training loss", "heartbeat"
    table = FittedTable(*columns, box=None, pad_edge=False)
    for process in seen.processes:
        is_restarting = process.step is not None and not process.has_stepped and process.state in RESTART_STATES
        rate = "restarting" if is_restarting else number(process.rate, "{:.3g}", f" {unit}s/s")
        table.add_row(
            process.name, process.host, process.state.value, number(process.pid, "{}"), number(process.step, "{}"),
            rate,
            process.non_finite.get("loss") or number(process.loss), number(process.heartbeat_age, "{:.0f}", " s ago"),
        )  # fmt: skip
    return Group(*map(Wrapped, _head(job, seen, unit)), table, *map(Wrapped, [*_reasons(seen), *failure_lines(seen)]))


def _head(job: Job, seen: JobStatus, unit: str) -> Iterator[str]:
    """Yield the lines above the table of a job's processes."""
    from kuiper.cli.phases import times_text
    from kuiper.display.devices import device_lines
    from kuiper.display.script_output import output_lines
    from kuiper.results.caveats import caveat_lines

    state = f"{seen.state} {seen.reason}" if seen.state.value == "QUEUED" else seen.state.value
    submitted = f"submitted {age(job.created)}{job.from_submitter}, {job.shown_mode}"
    yield "  ".join(filter(None, [job.job_name, job.run_id, state, marks_text(seen, unit), submitted]))
    yield short(job.run_dir)
    if seen.evaluation:
        yield f"{unit} {seen.evaluation.get('step')}: {evaluation_text(seen.evaluation, unit)}"
    yield from caveat_lines(seen.caveats)
    for first in seen.processes[:1]:
        if first.step_time:
            yield f"{first.name}: {times_text(first.step_time, unit)}"
        if first.clients:
            yield f"{unit} {first.step}: {_clients(first.clients)}"
    yield from (*device_lines(seen), *output_lines(seen))


def _reasons(seen: JobStatus) -> list[str]:
    """Return the reasons of a job's processes, and the job's own if it is not one of them."""
    own = [(process.name, process.reason) for process in seen.processes if process.reason]
    if seen.state.value == "QUEUED":  # The first line has it.
        return []
    if seen.stalled or (seen.reason and any(first.starting for first in seen.processes[:1])):
        return [seen.reason, *once_each(pair for pair in own if ": ".join(pair) not in seen.reason)]
    is_of_job = seen.reason and not any(reason in seen.reason for _, reason in own)  # Its submit gave up.
    return [*once_each(own), *([seen.reason] if is_of_job else [])]


def _clients(of: Mapping[str, float]) -> str:
    """Return how the clients of a round did: "10 updates within 35 s, stragglers: 3, dropped: 1, offline: 70"."""
    from kuiper.analysis.units import duration

    absent = "".join(f", {name}: {of[name]:,}" for name in ("dropped", "offline") if of[name])
    moved = (
        f"; {size_text(of['bytes_out'])} sent, {size_text(of['bytes_in'])} received"
        if of["bytes_out"] + of["bytes_in"]
        else ""
    )
    stale = f", the oldest update {of['staleness']:g} rounds old" if of["staleness"] else ""
    taken_over = f", taken over from lost processes: {of['taken_over']}" if of["taken_over"] else ""
    counted = f"{of['updates']} updates within {duration(of['seconds'])}"
    return f"{counted}, stragglers: {of['stragglers']}{absent}{stale}{taken_over}{moved}"
