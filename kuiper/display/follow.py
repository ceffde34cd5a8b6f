"""Progress of a running job for submit --follow, read from rank 0's metrics.jsonl by byte offset."""

import math
import time
from collections import deque
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from kuiper.agent import timeouts
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.states import JobStatus, parse_events
from kuiper.cluster.watch.watcher import Watcher
from kuiper.display.conditions import ConditionNotices
from kuiper.display.devices import device_warnings
from kuiper.display.fitted_table import Wrapped
from kuiper.display.log_warnings import LogWarnings
from kuiper.display.notices import HostNotices, unreached
from kuiper.display.once import Told
from kuiper.display.output import (
    LINE_INTERVAL,
    console,
    divergence_text,
    evaluation_text,
    loss_text,
    note,
    number,
    score_text,
)
from kuiper.display.script_output import OutputNotices
from kuiper.errors import HostError
from kuiper.results.starting import TRYING

if TYPE_CHECKING:
    from rich.console import Console, RenderableType
    from rich.progress import Progress

READ_INTERVAL, STATUS_INTERVAL, FINAL_STATUS_INTERVAL = 0.1, 1.0, 0.25


class View:
    """Shows events of metrics.jsonl, a stall as one more event, and warnings of the logs."""

    def show(self, event: dict[str, Any]) -> None:
        pass

    def warn(self, line: str) -> None:
        note(line)

    def close(self) -> None:
        pass


class Silent(View):
    """Shows nothing."""

    def warn(self, line: str) -> None:
        pass


class Lines(View):
    """Progress for files and pipes: the first and last evaluation, and one per `LINE_INTERVAL` in between."""

    def __init__(self) -> None:
        self.steps: int | None = None
        self.unit = "step"
        self._due = 0.0
        self._diverged = False

    def show(self, event: dict[str, Any]) -> None:
        if event.get("event") == "start":
            self.steps, self.unit = event.get("steps"), event.get("unit", "step")
            what = [str(event[key]) for key in ("algorithm", "model", "dataset") if event.get(key)]
            training = f"{', '.join(what)}, {self.steps} {self.unit}s"
            note(f"running: {event.get('script', training)}")
        elif event.get("event") == "evaluation":
            now, diverged = event.get("time", 0.0), event.get("diverged") is not None
            if now < self._due and event.get("step") != self.steps and diverged == self._diverged:
                return
            self._due, self._diverged = now + LINE_INTERVAL, diverged
            length = f"/{self.steps}" if self.steps else ""
            note(f"{self.unit} {event.get('step')}{length}  {evaluation_text(event, self.unit)}")
        elif event.get("event") == "diverged":
            note(f"{divergence_text(event.get('step'), self.unit)}: {event.get('reason')}")


class Bar(View):
    """A live progress bar with step or round, test score, training loss and rate; for terminals."""

    WINDOW = 3.0

    def __init__(self, progress: Progress) -> None:
        self.progress = progress
        self.task = progress.add_task("starting", total=None, score="", loss="", rate="")
        self.recent: deque[tuple[float, int]] = deque()
        self.total: int | None = None
        self.unit = "step"
        progress.start()

    def show(self, event: dict[str, Any]) -> None:
        kind, step = event.get("event"), event.get("step")
        if kind == "start":
            self.total, self.unit = event.get("steps"), event.get("unit", "step")
            self.progress.update(self.task, total=self.total, description=str(event.get("algorithm", "script")))
        elif kind == "step" and step is not None:
            self.recent.append((event.get("time", 0.0), step))
            while self.recent[-1][0] - self.recent[0][0] > self.WINDOW:
                self.recent.popleft()
            (first, first_step), (last, last_step) = self.recent[0], self.recent[-1]
            rate = (last_step - first_step) / (last - first) if last > first else None
            loss = loss_text(event, "{:.3f}", "training loss")
            self.progress.update(self.task, completed=step, loss=loss, rate=number(rate, "{:.1f}", f" {self.unit}s/s"))
        elif kind == "evaluation":
            self.progress.update(self.task, completed=step, score=score_text(event, "test "))
        elif kind == "diverged":
            self.progress.update(self.task, description=divergence_text(step, self.unit))
        elif kind == "stalled":
            self.progress.reset(self.task, completed=step or 0)  # forgets the speed, and so the time left
            self.progress.update(self.task, rate=event["reason"].partition(";")[0])
        elif kind == "end":
            self.progress.update(self.task, completed=step if "early_end" in event else self.total or step)

    def warn(self, line: str) -> None:
        self.progress.console.print(Wrapped(line))

    def close(self) -> None:
        self.progress.stop()


class LongTrials:
    """Says once what a job is doing while its trial calls take more than ten seconds."""

    SECONDS = 10.0

    def __init__(self) -> None:
        self._since: float | None = None

    def new(self, status: JobStatus) -> list[str]:
        trying = [each for each in status.processes if each.starting.startswith(TRYING)]
        if not trying:
            return []
        self._since = self._since or time.monotonic()
        if time.monotonic() - self._since < self.SECONDS:
            return []
        self._since = math.inf
        return [f"{trying[0].name} is {trying[0].starting}; training starts afterwards"]


def view(quiet: bool) -> View:
    """Return the view that fits standard error: nothing, lines, or a bar."""
    if quiet:
        return Silent()
    display = console(stderr=True)
    return Bar(_two_lines(display)) if display.is_terminal else Lines()


def _two_lines(display: Console) -> Progress:
    """Return a bar that shrinks to keep the step count and the time left, with the metrics on a line below it."""
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeRemainingColumn
    from rich.table import Column

    class TwoLines(Progress):
        def get_renderables(self) -> Iterator[RenderableType]:
            yield self.make_tasks_table(self.tasks)
            for task in self.tasks:
                yield Wrapped("  ".join(filter(None, (task.fields[name] for name in ("score", "loss", "rate")))))

    return TwoLines(
        TextColumn("{task.description}", markup=False), BarColumn(),
        MofNCompleteColumn(table_column=Column(no_wrap=True)), TimeRemainingColumn(table_column=Column(no_wrap=True)),
        console=display, transient=True,
    )  # fmt: skip


def follow(
    job: Job,
    shown: View,
    warnings: LogWarnings | None = None,
    watcher: Watcher | None = None,
    told: Told | None = None,
) -> JobStatus:
    """Show a job until it has ended; return its last status. KeyboardInterrupt passes through.

    Args:
        warnings: where its warnings come from; None shows all that are in its logs.
        watcher: a detailed one of this job alone.
        told: the topics that the command has shown already.
    """
    watcher = watcher or Watcher([job], detailed=True)
    watcher.tell, told = shown.warn, Told() if told is None else told
    warnings = warnings or LogWarnings(job)
    offset, rest, observed_at, notices = 0, b"", 0.0, HostNotices([job])
    ended_at: float | None = None
    trials, output = LongTrials(), OutputNotices()
    last = b""  # the end of a finished record, which is read again: a run that is trained longer rewrites it
    status: JobStatus | None = None
    is_stale = job.resumes > 0  # The record is that of the earlier attempt until rank 0 cuts it at its checkpoint.
    conditions = ConditionNotices([job]) if job.series else None  # The rest of its study may have succeeded earlier.
    try:
        while True:
            if time.monotonic() - observed_at >= (FINAL_STATUS_INTERVAL if ended_at else STATUS_INTERVAL):
                status, observed_at = watcher.refresh()[0], time.monotonic()
                is_stale = is_stale and not (status.state.final or status.processes[0].has_stepped)
                notices.tell(unreached([status]))
                if status.stalled:
                    shown.show({"event": "stalled", "step": status.processes[0].step, "reason": status.reason})
                lines = [*trials.new(status), *output.new(status), *device_warnings([job], [status], told)]
                lines += conditions.new([job], [status], told) if conditions else []
                lines += [] if isinstance(shown, Silent) else warnings.new(whole=status.over)
                for line in lines:
                    shown.warn(line)
            if is_stale:
                time.sleep(READ_INTERVAL)
                continue
            try:
                data = job.host(job.processes[0]).get(job.at(job.processes[0]).metrics, offset - len(last))
            except HostError:  # not written yet, or out of reach
                data = last
            if not data.startswith(last):
                offset, rest, last, ended_at = 0, b"", b"", None
                continue
            data = data[len(last) :]
            offset += len(data)
            whole, _, rest = (rest + data).rpartition(b"\n")
            for event in parse_events(whole.decode(errors="replace")):
                shown.show(event)
                if event.get("event") == "end":
                    ended_at = ended_at or time.monotonic()
            last = data[-256:] if ended_at and data else last
            if status is not None and status.state.final and not watcher.busy:
                ended_at = ended_at or time.monotonic()
                if not status.alive or time.monotonic() - ended_at > timeouts.LAST_PROCESSES:
                    return status
            if watcher.pause(READ_INTERVAL):
                observed_at = 0.0
    finally:
        shown.close()
