"""The object through which a process writes all its records."""

import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, nullcontext
from pathlib import Path
from typing import Any, Self

from kuiper._base.reading_time import READING
from kuiper._base.score import ACCURACY, Score
from kuiper._base.score.names import NODES_EACH
from kuiper.errors import Cause, JobFailed
from kuiper.record.atomic import write_json
from kuiper.record.attack_totals import AttackTotals
from kuiper.record.divergence import REMEDY, Divergence
from kuiper.record.ending import Ending
from kuiper.record.log import bunyan_logger
from kuiper.record.metrics import MetricsLog, read_metrics
from kuiper.record.perf import TrainingPerf
from kuiper.record.perf_file import PerfFile
from kuiper.record.time_share import SLOW_EVALUATION, SLOW_READING, TimeShare
from kuiper.record.trackers import Trackers
from kuiper.record.trackers.user_log import logged
from kuiper.record.train_clock import TrainClock
from kuiper.record.weight_changes import WeightChanges
from kuiper.results import caveats, degraded
from kuiper.results.disturbances import disturbances, train_clock_of
from kuiper.results.early_end import early_end_text, is_paused
from kuiper.results.phases import PHASES

LONG = ("per_class", "per_class_left_out", "confusion", "peers", NODES_EACH)
"""What metrics.jsonl and training_perf have, and the log leaves out: a number or a row for each class or peer."""


class Recorder:
    """Writes `metrics.jsonl` and the log of one process and, on rank 0, `training_perf`.

    Args:
        folder: the process's folder in the run directory; must exist.
        name: of the process, e.g. ps or worker_1.
        header: arguments of `TrainingPerf` on rank 0; None elsewhere.
        on_divergence: 'go_on', or 'stop' to end the job; on rank 0, which alone looks for it.
        unit: the name of an iteration, step or round, for log lines.
        score: the one that leads, which every evaluation names for its readers.

    Attributes:
        log: a logger whose JSON lines go to stderr, which the agent keeps as the process's log.
        metrics: for events that have no method here: `metrics.event("late", node=3)`.
        reading_advice: the remedy in the warning about slow reading; without one, there is no warning.
        on_recorded: called with "step" or "evaluation" after such a line.
        after_trackers: contexts that `close` ends once the trackers are closed.

    Raises:
        RecordError: from every method, when something cannot be written.
    """

    def __init__(
        self,
        folder: Path,
        name: str,
        header: dict[str, Any] | None = None,
        on_divergence: str = "go_on",
        unit: str = "step",
        score: Score = ACCURACY,
    ) -> None:
        self.log = bunyan_logger(name, sys.stderr)
        self.metrics = MetricsLog(Path(folder) / "metrics.jsonl")
        self._score = score.as_dict()
        self._caveats = caveats.recorded(Path(folder))
        self._attack_totals = AttackTotals()
        self.weight_changes = WeightChanges((header or {}).get("config") or {})
        self._perf = None if header is None else TrainingPerf(**header, score=self._score, caveats=self._caveats)
        self._perf_file = PerfFile(Path(folder) / "training_perf")
        self._divergence = Divergence()
        self._ending = Ending()
        self.train_clock = TrainClock()
        self._evaluation_share, self._reading_share = TimeShare(), TimeShare()
        self._read, self._read_to_evaluate = READING.seconds, 0.0
        self.reading_advice = ""
        self._on_divergence = on_divergence
        self._trackers = Trackers((), folder, {}, self.log)
        self.after_trackers = ExitStack()
        self._unit = unit
        self._ended = False
        self._on_progress: Callable[[], None] = lambda: None
        self._on_phase: Callable[[str, bool], None] = lambda name, is_over: None
        self.on_recorded: Callable[[str], None] = lambda event: None
        self._began = time.perf_counter()
        self._seconds = dict.fromkeys(PHASES, 0.0)
        self._active: list[tuple[str, object]] = []
        self._changed = self._began
        self._cpu = time.process_time()
        self._totals: dict[str, Any] = {"phases": dict.fromkeys(PHASES, 0.0), "bytes_in": 0, "bytes_out": 0}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def primary_metric(self) -> Score:
        """The metric that leads in the records."""
        return Score.of({"score": self._score})

    def set_primary_metric(self, score: Score) -> None:
        """Replace the score that leads. Once lines are recorded, only its label may change."""
        self._score.clear()  # Trackers and `training_perf` hold this dict.
        self._score.update(score.as_dict())

    def track(self, names: Iterable[str], config: Mapping[str, Any]) -> None:
        """Mirror the steps and evaluations to these trackers, once training begins; a failure is only a warning."""
        self._trackers = Trackers(names, self.metrics.path.parent, {**config, "score": self._score}, self.log)

    def start(self, **values: Any) -> None:
        """Write the first line, with the values that readers need: steps, unit, algorithm, processes, ..."""
        self.metrics.event("start", **values)
        self.log.info("training begins", extra=values)
        self._note_misses()
        self._trackers.start()

    def set_caveats(self, found: Mapping[str, str]) -> None:
        """Record caveats by their labels. An empty explanation withdraws one, such as that of an earlier attempt."""
        now = {label: text for label, text in {**self._caveats, **found}.items() if text}
        if now != self._caveats:
            self._caveats = now
            write_json(self.metrics.path.with_name(caveats.FILE), {"caveats": now})
            if self._perf is not None:
                self._perf.caveats = now
                if self._perf.perf:
                    self._perf_file.write(self._perf)

    def _note_misses(self, ended: bool = False) -> None:
        """Update the caveats about the attack and the model, on rank 0, whose steps describe the whole job."""
        if self._perf is not None:
            self.set_caveats(self._attack_totals.caveats(ended) | self.weight_changes.caveats(ended))

    def state(self) -> dict[str, Any]:
        """Return the evaluations, totals and seconds so far, as plain builtins for a checkpoint."""
        perf = list(self._perf.perf.values()) if self._perf else []
        return {
            "perf": perf,
            "totals": {**self._totals, "phases": dict(self._totals["phases"])},
            "wall": time.perf_counter() - self._began,
            "divergence": self._divergence.state(),
            "ending": self._ending.state(),
            "attack": dict(self._attack_totals.totals),
            "attack_shares": self._attack_totals.measured,
            "weights": self.weight_changes.state,
        }

    def resume(self, step: int, state: Mapping[str, Any] | None, **values: Any) -> None:
        """Go on after `step`: drop what was recorded later, and restore the totals that `state` returned."""
        evaluated = state is None or any(entry["round"] == step for entry in state["perf"])
        self.metrics.cut(step, keep_evaluation=evaluated)
        self._ending.resume(step, (state or {}).get("ending"))
        self.metrics.event("resumed", step=step, **values)
        self._trackers.start()
        self.log.info("training goes on", extra={"step": step, "unit": self._unit, **values})
        if state is not None:
            self._began = time.perf_counter() - state["wall"]
            self._totals = state["totals"] | {"phases": dict.fromkeys(PHASES, 0.0) | state["totals"]["phases"]}
            self._attack_totals.add(state.get("attack", {}))
            self._attack_totals.measured = state.get("attack_shares", {})
            self.weight_changes.state = state.get("weights", {})
            if "divergence" in state:  # not in checkpoints of older versions
                self._divergence.resume(state["divergence"])
            if self._perf is not None:
                self._perf.diverged = self._divergence.step
                self._perf.perf = {entry["round"]: entry for entry in state["perf"]}
                self._resume_train_clock()
                self._perf_file.write(self._perf)
        self._note_misses()

    def _resume_train_clock(self) -> None:
        """Continue from the last step on record. A run that began without `train_clock` does not get one."""
        steps = [event for event in self.note_disturbances() if event.get("event") == "step"] or [{}]
        self.train_clock.resume(steps[-1].get("clock", 0.0), train_clock_of(steps[-1]))

    def note_disturbances(self) -> list[dict[str, Any]]:
        """Put the disturbances of a wall clock into training_perf, and return the events that were read for that."""
        if self._perf is None or self.train_clock.virtual:
            return []
        events = read_metrics(self.metrics.path)
        self._perf.disturbances = disturbances(events, virtual=False)
        return events

    @contextmanager
    def phase(self, name: str) -> Iterator[None]:
        """Add the wall seconds of a `with` block to one of `PHASES`; the next step line has them.

        A block inside another interrupts it, also where they belong to coroutines that take turns (a
        simulated server waits while the workers compute): phases never sum to more than the step.
        """
        if name not in self._seconds:
            raise KeyError(name)
        block = (name, object())
        self._charge()
        self._active.append(block)
        self._on_phase(name, False)
        try:
            with self.train_clock.paused() if name in ("evaluate", "checkpoint") else nullcontext():
                yield
        finally:
            self._on_phase(name, True)
            self._charge()
            self._active.remove(block)

    def _charge(self) -> None:
        """Add the seconds since the last change of phase to the innermost active one, or to `read`."""
        now = time.perf_counter()
        if self._active:
            name, read = self._active[-1][0], min(READING.seconds - self._read, now - self._changed)
            self._seconds[name] += now - self._changed - read
            self._seconds["read"] += read
            self._read_to_evaluate += read if name == "evaluate" else 0.0
        self._changed, self._read = now, READING.seconds
        self._on_progress()

    def step(self, step: int, **values: Any) -> None:
        """Write the values of a step that is over, with the seconds of each phase, and of the CPU, since the last one.

        Args:
            step: the step or round that is over.
            values: clock, train_clock, loss, bytes_in, bytes_out (of this step), rows, late.

        Raises:
            JobFailed: the run has diverged, and is to stop then.
        """
        self._charge()
        diverges = self._diverges(step, values.get("loss"))
        before, self._cpu = self._cpu, time.process_time()
        with self._noting_absences():
            more = self._mark() | logged(step)
            self.metrics.event("step", step=step, **values, **self._seconds, cpu=self._cpu - before, **more)
        self.on_recorded("step")
        self.train_clock.last_recorded = values.get("train_clock")
        self._ending.see_step(step, values | self._seconds)
        self._attack_totals.add(values)
        self._trackers.start()
        self._warn_if_slow()
        for name, seconds in self._seconds.items():
            self._totals["phases"][name] += seconds
        self._seconds = dict.fromkeys(PHASES, 0.0)
        for name in ("bytes_in", "bytes_out"):
            self._totals[name] += values.get(name, 0)
        if diverges:
            self._diverged(step, values.get("loss"))

    def _warn_if_slow(self) -> None:
        evaluation, self._read_to_evaluate = self._seconds["evaluate"] + self._read_to_evaluate, 0.0
        if self._perf is not None and (share := self._evaluation_share.excess(evaluation, self._changed)):
            self.log.warning(SLOW_EVALUATION, 100 * share)
        if self.reading_advice and self._reading_share.excess(self._seconds["read"], self._changed):
            self.log.warning(SLOW_READING, self.reading_advice)

    @contextmanager
    def _noting_absences(self) -> Iterator[None]:
        """Update degraded.json and training_perf after a line, if other threads noted a loss or a return before it."""
        if changed := self.metrics._attendance_changed:
            self.metrics._attendance_changed = False
        yield
        if not changed:
            return
        found, path = degraded.absences(read_metrics(self.metrics.path)), self.metrics.path.with_name(degraded.FILE)
        if found or path.exists():  # a resume may have undone a loss
            write_json(path, {"absences": found})
        if self._perf is not None and self._perf.degraded != found:
            self._perf.degraded = found
            self._perf_file.write(self._perf)

    def watch(self, step: int, loss: float | None = None, fault: str = "") -> None:
        """Look for divergence before a step is recorded, or in what a step does not record.

        Args:
            loss: the training loss, where what comes next may fail for it.
            fault: what is wrong with the model; "" for nothing.

        Raises:
            JobFailed: the run has diverged, and is to stop then.
        """
        if self._diverges(step, loss, fault=fault):
            self._diverged(step, loss)

    def _diverges(self, step: int, loss: float | None, name: str = "training loss", fault: str = "") -> bool:
        """Return True at the first step at which the run has diverged; only rank 0, which sees all of it, looks."""
        return self._perf is not None and self._divergence.look(step, loss, name, fault)

    def _diverged(self, step: int, loss: float | None, in_evaluation: bool = False) -> None:
        """Record the divergence in metrics.jsonl, training_perf and the log."""
        said = f"diverged at {self._unit} {step}: {self._divergence.reason}"
        self.metrics.event("diverged", step=step, reason=self._divergence.reason, loss=loss, test=in_evaluation)
        if self._perf is not None:
            self._perf.diverged = step
            self._perf_file.write(self._perf)
        if self._on_divergence == "stop":
            raise JobFailed(said, REMEDY).because(Cause.DIVERGED)
        self.log.warning(
            "%s; %s; `on_divergence: stop` ends a run here", said, REMEDY, extra={"step": step, "unit": self._unit}
        )

    def _mark(self) -> dict[str, int]:
        """Return the key that every line has from the first diverged step on."""
        return {} if self._divergence.step is None else {"diverged": self._divergence.step}

    def evaluation(self, step: int, clock: float, loss: float | None = None, digest: str = "", **more: Any) -> None:
        """Record the scores of the model after `step` on the test set; rank 0 adds them to `training_perf`.

        Args:
            step: 0 is the initial model.
            clock: seconds, of the step that the evaluation follows.
            loss: mean test loss; the mean over honest nodes for peers. None if the user's `evaluate` gives none.
            digest: of the bits of the model or models; equal digests, equal runs.
            more: the other scores of the task; worst and average_model for peers, validation_loss and its like.

        Raises:
            JobFailed: the run has diverged, and is to stop then; the evaluation is written before that.
        """
        scores: dict[str, Any] = {"clock": clock, **({} if loss is None else {"loss": loss}), **more}
        train_clock = clock if self.train_clock.virtual else self.train_clock.last_recorded
        if train_clock is not None:
            scores["train_clock"] = train_clock
        if NODES_EACH in scores and not self._ending.is_final(step, scores):  # It would dominate the record's size.
            del scores[NODES_EACH]
        of_nodes = self._divergence.fault_of_nodes(scores)
        diverges = self._diverges(step, loss, "test loss") or self._diverges(step, None, fault=of_nodes)
        self._note_misses()
        marks = self._mark() | logged(step, is_evaluation=True)
        self.metrics.event("evaluation", step=step, **scores, **marks, digest=digest, score=self._score)
        self.on_recorded("evaluation")
        short = {name: value for name, value in scores.items() if name not in LONG}
        self.log.info("evaluation", extra={"step": step, "unit": self._unit, **short, **self._mark()})
        if self._perf is not None:
            wall = time.perf_counter() - self._began
            self._perf.add(step, **scores, **self._totals, wall=wall)
            with self.phase("evaluate"):
                self._perf_file.append(self._perf, int(step))
        if diverges:
            self._diverged(step, loss, in_evaluation=True)
        self._ending.judge(step, scores)

    def end(self, step: int, **values: Any) -> None:
        """Record that the job ended after `step`, and why if that is not its last step."""
        early = self._ending.early_end()
        self._note_misses(ended=not is_paused(early))
        values |= self._attack_totals.totals
        if self._perf is not None and self._perf.perf:
            self._perf.early_end = early
            self._perf.attack_shares = self._attack_totals.shares()
            self.note_disturbances()
            self._perf_file.write(self._perf)
        with self._noting_absences():
            self.metrics.event("end", step=step, **values, **({"early_end": early} if early else {}))
        self.log.info(early_end_text(early, self._unit) or "training ends", extra={"step": step, "unit": self._unit})
        self._ended = True

    def close_trackers(self) -> None:
        """Have the trackers hand over what they have not sent or written yet; a signal handler may call this."""
        self._trackers.close(failed=not self._ended)

    def close(self) -> None:
        """Close the trackers and metrics.jsonl; closing twice is fine."""
        self.close_trackers()
        self.after_trackers.close()
        self.metrics.close()
