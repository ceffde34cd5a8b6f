"""The user's own `wandb.log` in a job with `tracker: wandb`.

wandb advances its step at every such call, and then drops the tracker's rows as out of date. So these calls never reach
wandb. Their numbers go into the next line of metrics.jsonl, and the tracker sends them with that step.
"""

import logging
import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from numbers import Real
from typing import Any

from kuiper._base.user_code import is_trial_call, running_keys
from kuiper.results.wandb_trial import leave_trial

log = logging.getLogger(__name__)

_OF_THE_RUN = (
    "log", "config", "summary", "save", "watch", "unwatch", "define_metric", "alert", "log_artifact", "use_artifact",
    "log_model", "use_model", "link_model", "mark_preempting",
)  # fmt: skip
"""Attributes of the module `wandb` that stand for those of `wandb.run`."""
_SETUP, _TRAINING, _SCORING = "setup", "training", "scoring"
_MOST_STEPS = 256
"""Steps whose media are kept for a tracker that has fallen behind."""


class UserLog:
    """Collects the values that the user's code logs.

    Attributes:
        active: the instance of the job that is running, if it has one.
        media: by step, the values that are not numbers, such as images, until the tracker takes them.
    """

    active: UserLog | None = None

    def __init__(self, wandb: Any, sends_media: bool) -> None:
        self._wandb, self._sends_media, self._has_warned = wandb, sends_media, False
        self._numbers: dict[tuple[str, str], list[float]] = {}  # by the kind of call and the name
        self._others: dict[tuple[str, str], Any] = {}
        self._of_training: set[str] = set()
        self.media: dict[int, dict[str, Any]] = {}
        self._run = self._disabled = wandb.init(mode="disabled")
        self.use_run(None)

    def use_run(self, run: Any) -> None:
        """Make the tracker's run `wandb.run`, or with None a disabled one. A run of the user's own keeps its place."""
        run = self._disabled if run is None else run
        run.log = self.log
        if self._wandb.run in (None, self._run, run):
            self._copy_values(run)
            vars(self._wandb).update({name: getattr(run, name) for name in _OF_THE_RUN}, run=run)
        self._run = run

    def _copy_values(self, run: Any) -> None:
        """Carry over the user's `wandb.config` and `wandb.summary`. The tracker's run starts while the job trains."""
        with suppress(Exception):  # The metrics must not depend on it.
            run.config.update(dict(self._run.config), allow_val_change=True)
            if self._run is self._disabled:
                run.summary.update(dict(self._run.summary))

    def log(self, data: Mapping[str, Any], *args: Any, **kwargs: Any) -> None:
        """Replace `wandb.log`. Its `step` and `commit` are ignored."""
        _ = self._run.id  # At any use of a run, a worker of the pool hands its task back to the first process.
        keys = running_keys()
        is_scoring = any(key.startswith(("evaluate", "metrics")) for key in keys)
        kind = _SCORING if is_scoring else _SETUP if keys and not any(keys) else _TRAINING
        if kind == _TRAINING:
            self._of_training.update(map(str, data))
        if is_trial_call() and kind != _SETUP:
            return
        for name, value in data.items():
            if isinstance(value, Mapping):
                self.log({f"{name}.{key}": each for key, each in value.items()})
                continue
            if hasattr(value, "detach"):
                value = value.detach().cpu().clone()
            if getattr(value, "shape", None) in ((), (1,)):
                value = value.item()
            if isinstance(value, Real):
                self._numbers.setdefault((kind, str(name)), []).append(float(value))
            elif self._sends_media:
                self._others[kind, str(name)] = value
            elif not self._has_warned:
                self._has_warned = True
                log.warning("wandb.log: %r is dropped, because this process records only numbers", name)

    def take(self, step: int | None, is_evaluation: bool) -> dict[str, float]:
        """Return the mean of each number since the last call, and keep the media for a step.

        With None for the step, the values of checks and warm-up calls are dropped.

        An evaluation may call the training step on test data. Those values must not replace the ones from training, so
        they are dropped. A name that both the training step and `evaluate` log gets a prefix in evaluations.
        """
        if step is None:  # What the user's constructors have logged goes into the first line.
            self._numbers = {key: values[-1:] for key, values in self._numbers.items() if key[0] == _SETUP}
            self._others = {key: value for key, value in self._others.items() if key[0] == _SETUP}
            return {}

        def named(values: Mapping[tuple[str, str], Any]) -> dict[str, Any]:
            return {
                f"evaluate/{name}" if kind == _SCORING and name in self._of_training else name: value
                for (kind, name), value in values.items()
                if not (is_evaluation and kind == _TRAINING)
            }

        numbers, others = named(self._numbers), named(self._others)
        self._numbers, self._others = {}, {}
        if others:
            self.media[step] = self.media.get(step, {}) | others
            for old in list(self.media)[:-_MOST_STEPS]:
                self.media.pop(old, None)
        return {name: sum(values) / len(values) for name, values in numbers.items()}


@contextmanager
def capturing_wandb(config: Mapping[str, Any], sends_media: bool = False) -> Iterator[None]:
    """Let the user's code call wandb within a `with` block, if the job has that tracker and such code.

    Args:
        sends_media: True if this process has the tracker.
    """
    before = {}
    if has_tracker := "wandb" in (config["conf"].get("tracker") or ()):
        leave_trial()  # before wandb reads the environment
    if has_tracker and config["job"].get("allow"):
        os.environ.setdefault("WANDB_ERROR_REPORTING", "false")
        with suppress(Exception):  # The tracker reports a wandb that is missing or broken.
            import wandb

            if wandb.run is None:
                before = {name: value for name, value in vars(wandb).items() if name in ("run", *_OF_THE_RUN)}
                UserLog.active = UserLog(wandb, sends_media)
    try:
        yield
    finally:
        if before:
            UserLog.active = None
            with suppress(Exception):
                wandb.teardown()  # Otherwise a later `wandb.init` would keep the present environment's settings.
            vars(wandb).update(before)


def logged(step: int | None, is_evaluation: bool = False) -> dict[str, dict[str, float]]:
    """Return the entry of a line of metrics.jsonl with the numbers that were logged since the last call, if any."""
    numbers = UserLog.active.take(step, is_evaluation) if UserLog.active else {}
    return {"logged": numbers} if numbers else {}
