"""Continue a process from a checkpoint: its own, or that of the run that it forks or replays."""

from collections.abc import Callable, Mapping
from typing import Any

from kuiper import registry
from kuiper.algorithms.base import JobParts
from kuiper.errors import Cause, JobFailed, SpecError
from kuiper.files.records import read_json
from kuiper.record import Recorder
from kuiper.record.checkpoints import CheckpointManager
from kuiper.record.metrics import read_metrics
from kuiper.results.caveats import ATTRIBUTES_LOST
from kuiper.results.disturbances import FORK, RESUME, ROLLBACK
from kuiper.runtime.build.settings import Settings
from kuiper.runtime.checks.length import schedule_difference
from kuiper.runtime.start_plan import StartPlan

UNSAVED_FILE = "unsaved.json"
"""A process names an attribute of its nodes there if its checkpoints leave that out."""


class Continuation:
    """Brings the state and the record of a process to the step from which it continues.

    Args:
        start_record: writes the first line of an empty record.
        evaluates: returns True for a step after which the algorithm evaluates.
    """

    def __init__(
        self,
        start: StartPlan,
        run_id: str,
        rank: int,
        settings: Settings,
        recorder: Recorder,
        start_record: Callable[[JobParts], None],
        evaluates: Callable[[int], bool],
    ) -> None:
        self._start, self._run_id, self._rank = start, run_id, rank
        self._settings, self._recorder, self._start_record = settings, recorder, start_record
        self._evaluates, self._unit = evaluates, registry.unit(settings.conf)

    def load(self, job: JobParts, step: int, now: float | None) -> None:
        """Load the state after `step`, from which the roles begin; step 0 is the start of the run.

        Args:
            now: seconds on the job's clock; None: when the state was written.
        """
        saved = job.checkpoints.resume(step)
        for part in saved.values() if now is not None else ():
            part["times"] = [now]
        job.saved.resume(step - self._lengthen(job, step, saved.get("serve", {})))
        if step:
            self._recorder.metrics._set_length(job.steps)
            cause = ROLLBACK if self._start.restarted else RESUME
            self._recorder.resume(step, saved.get("serve", {}).get("record"), cause=cause)
            if (unsaved := self._recorder.metrics.path.with_name(UNSAVED_FILE)).exists():
                text = f"the run continued from a checkpoint without the nodes' {read_json(unsaved)['name']}"
                self._recorder.set_caveats({ATTRIBUTES_LOST: f"{text}; let your function take `state`"})
        else:
            self._recorder.metrics.cut(0)
            self._start_record(job)
            self._inherit(job)
        self.record_move(job.checkpoints.step)

    def record_move(self, step: int) -> None:
        """On rank 0, record a move if the steps after `step` run on other hosts or devices than the record says."""
        config, metrics = self._settings.config, self._recorder.metrics
        if self._rank or "first_placement" not in config["job"]:
            return
        first, now = (
            [{"host": process["host"], "device": process["device"]} for process in processes]
            for processes in (config["job"]["first_placement"], config["processes"])
        )
        before = first
        for event in read_metrics(metrics.path):
            if event["event"] == "moved":
                before = event["after"]
            elif event.get("cause") == FORK:  # earlier moves are those of the parent
                before = first
        if before != now:
            metrics.event("moved", step=step, before=before, after=now)
            self._recorder.note_disturbances()

    def _lengthen(self, job: JobParts, step: int, saved: Mapping[str, Any]) -> bool:
        """If the run has become longer, drop the evaluation that only its earlier end caused, and return True for that.

        Raises:
            SpecError: the new length changes the learning rate of a step that is over.
        """
        if self._rank or (before := saved.get("steps", job.steps)) == job.steps:
            return False
        if reason := schedule_difference(self._settings, job, before, range(step)):
            remedy = f"continue it as a new run: `kuiper fork {self._run_id}`"
            raise SpecError(f"the run cannot be trained longer with the result of a longer run: {reason}", remedy)
        if extra := step == before and not self._evaluates(step):
            job.checkpoints.history.drop_last(saved["record"]["perf"])
        return extra

    def _inherit(self, job: JobParts) -> None:
        """Let a fork or a replay begin with the state and the record of its origin."""
        if (origin := self._start.origin) is None:
            return
        if origin.step >= job.steps:
            raise SpecError(
                f"gives {job.steps} steps, and the fork starts after {origin.step}", "raise epochs", key="epochs"
            )
        job.checkpoints.step, job.checkpoints.inherited = origin.step, origin
        for event in origin.events() if self._rank == 0 else ():
            self._recorder.metrics.event(**event)
        self._recorder.resume(origin.step, origin.record() if self._rank == 0 else None, cause=FORK)

    def first_step(self, checkpoints: CheckpointManager) -> int:
        """Return 0 if the job has not trained yet, so that it can begin again without a checkpoint.

        So does one that is rolled back before its second checkpoint: the first may not be whole.

        Raises:
            JobFailed: the job has trained. Its record stays.
        """
        trained = [event["step"] for event in read_metrics(self._recorder.metrics.path) if event.get("event") == "step"]
        own = trained[-1] - (self._start.origin.step if self._start.origin else 0) if trained else 0
        if self._start.is_timed:
            is_early = checkpoints.has_at_most_first()
        else:
            is_early = self._start.recovers and own < 2 * self._settings.conf["checkpoint_interval"]
        if own > 0 and not is_early:
            raise JobFailed(
                f"it ended at {self._unit} {trained[-1]}, and no checkpoint of it can be used: none is there "
                "and undamaged at every process (see above)",
                f"run it again from the beginning: `kuiper retry {self._run_id}`",
            ).because(Cause.NO_CHECKPOINT)
        return 0
