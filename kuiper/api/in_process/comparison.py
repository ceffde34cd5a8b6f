"""Compare the evaluations of a replay with the record of the original run."""

import logging
import math
import pickle
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from kuiper.cluster.runs.run_state import RunState
from kuiper.files import plain_pickle
from kuiper.record.perf import scores_by_name
from kuiper.record.trackers.points import GrowingEvents

Tell = Callable[[str], None]
_NOT_SCORES = {"step", "time", "clock", "train_clock"}


@dataclass
class Replayed:
    """The result of a replay.

    Attributes:
        first: the step of the checkpoint that it began from; 0 for the beginning.
        equal: the steps whose evaluations equal the recorded ones.
        difference: the first one that does not, as `step`, `key`, `recorded` and `replayed`; None if all do.
        caveats: the reasons why equal results cannot be expected.
        largest: for each score that differs, its largest absolute `difference` and the `step` of that.
        edited: the files of an artifact that have changed since it was written.
        scores_agree: False if anything but a model's digest differs.
    """

    run_id: str
    unit: str
    first: int
    equal: list[int]
    difference: dict[str, Any] | None
    caveats: list[str]
    largest: dict[str, dict[str, Any]] = field(default_factory=dict)
    edited: list[str] = field(default_factory=list)
    scores_agree: bool = True

    def __str__(self) -> str:
        if found := self.difference:
            values = f"{found['key']} is {found['replayed']}, recorded {found['recorded']}"
            verdict = "all scores agree, and only the models' digests differ; " if self.scores_agree else ""
            return f"{verdict}first difference at {self.unit} {found['step']}: {values}"
        if not self.equal:
            return f"nothing was compared: {self.run_id} recorded no evaluation after {self.unit} {self.first}"
        return f"all {len(self.equal)} digests equal the recorded ones, up to {self.unit} {self.equal[-1]}"

    def details(self) -> list[str]:
        """Return a line on the size of the differences, one on edited files, and one for each caveat that applies."""
        sizes = [
            f"{name} {each['difference']:.3g} at {self.unit} {each['step']}" for name, each in self.largest.items()
        ]
        lines = [f"largest differences: {', '.join(sizes)}"] if sizes else []
        lines += [f"edited since the artifact was written: {', '.join(self.edited)}"] if self.edited else []
        return lines + [f"equal results were not expected: {caveat}" for caveat in self.caveats if self.difference]


class PastTheRecord(Exception):
    """Ends a replay that has nothing more to compare."""


class Comparison(logging.Handler):
    """Compares each new evaluation with the record whenever the job logs, and passes warnings on.

    Args:
        until: end the replay once the evaluations up to this step are compared. With None it goes on to the first
            evaluation after the last recorded step, so that it repeats a failure.
        config: that of the original run.
    """

    def __init__(
        self,
        metrics: Path,
        state: RunState,
        result: Replayed,
        tell: Tell,
        until: float | None,
        config: Mapping[str, Any],
    ) -> None:
        super().__init__()
        conf = config["conf"]
        has_same_clock = config["job"]["mode"] == "simulate" and conf["clock"] == "virtual"
        self._events, self._result, self._tell = GrowingEvents(metrics), result, tell
        self._is_bounded, self._ignored = until is not None, _NOT_SCORES - {"clock"} if has_same_clock else _NOT_SCORES
        self._data = state.events("start")[0].get("data")
        self._last = max((event["step"] for event in state.events("step")), default=0)
        first, last = result.first or -1, math.inf if until is None else until
        self._left = {each["step"]: each for each in state.events("evaluation") if first < each["step"] <= last}
        if not has_same_clock and (conf.get("eval_at_time") or conf.get("eval_at_bytes")):
            # The replay reaches these budgets at other steps.
            regular = [step for step in self._left if step % conf["eval_interval"] == 0 or step == self._last]
            self._left = {step: self._left[step] for step in regular}
        self._in_tables: Mapping[int, Mapping[str, Any]] = {}
        with suppress(pickle.UnpicklingError, KeyError, TypeError):
            self._in_tables = scores_by_name(plain_pickle.loads(state.read("training_perf")))
        self._final = state.events("evaluation")[-1:] if state.events("end") else []

    def emit(self, record: logging.LogRecord) -> None:
        if record.levelno >= logging.WARNING:
            self._tell(f"warning: {record.getMessage()}")
        for event in self._events.new():
            if event["event"] == "start" and self._data not in (None, event["data"]):
                self._result.caveats.append("it read other data")
                self._tell("equal results cannot be expected: it read other data")
            elif event["event"] == "evaluation" and event["step"] > self._last:
                raise PastTheRecord
            elif event["event"] == "evaluation" and event["step"] in self._left:
                self._compare(self._left.pop(event["step"]), event)
            if self._is_bounded and not self._left:
                raise PastTheRecord

    def finish(self) -> None:
        """Count a recorded evaluation that the replay did not make as a difference.

        Tables show the last entry of training_perf, so that must be the last evaluation.
        """
        for recorded in self._left.values():
            self._compare(recorded, {})
        for step in (event["step"] for event in self._final):
            if (shown := max(self._in_tables, default=step)) != step and self._result.scores_agree:
                self._result.scores_agree = False
                self._result.difference = {"step": step, "key": "last evaluation", "recorded": shown, "replayed": step}

    def _compare(self, recorded: Mapping[str, Any], replayed: Mapping[str, Any]) -> None:
        """Compare an evaluation with metrics.jsonl, and with training_perf, from which tables are made."""
        result, step = self._result, recorded["step"]
        required = dict.fromkeys(("digest", replayed.get("score", {}).get("name", "digest")))
        scores = [key for key, value in replayed.items() if _is_score(value) and key not in self._ignored]
        pairs = [(key, recorded.get(key)) for key in required]
        for record in (recorded, self._in_tables.get(step, {})):
            pairs += [(key, _finite(record[key])) for key in scores if key in record and _is_score(record[key])]
        differing = [(key, value) for key, value in pairs if value != replayed.get(key)]
        result.scores_agree &= bool(scores) and all(key == "digest" for key, _ in differing)
        for key, value in differing:
            is_measurable = isinstance(value, int | float) and isinstance(replayed.get(key), int | float)
            if is_measurable and (size := abs(value - replayed[key])) > result.largest.get(key, {}).get(
                "difference", 0
            ):
                result.largest[key] = {"difference": size, "step": step}
        if not differing:
            result.equal.append(step)
            self._tell(f"{result.unit} {step}: digest {recorded['digest']} as recorded")
        elif result.difference is None or step < result.difference["step"]:
            key, value = differing[0]
            result.difference = {"step": step, "key": key, "recorded": value, "replayed": replayed.get(key)}
            self._tell(f"{result.unit} {step}: only the digest differs" if result.scores_agree else str(result))


def _is_score(value: Any) -> bool:
    return value is None or isinstance(value, int | float)


def _finite(value: float | None) -> float | None:
    """Return a number as metrics.jsonl has it."""
    return value if value is not None and math.isfinite(value) else None
