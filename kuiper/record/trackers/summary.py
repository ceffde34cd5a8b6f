"""The summary of a run, computed from its record. wandb's own would only cover the steps since the last resume."""

import math
from collections.abc import Mapping
from typing import Any

from kuiper._base.score import Score
from kuiper.record.trackers.points import score_name


class Summary:
    """The last value of each metric, and for the primary metric on the test set {max or min, last}."""

    def __init__(self, score: Score, has_nan: bool = False) -> None:
        self.values: dict[str, Any] = {}
        self.primary = score_name(score.name)
        self._has_nan = has_nan  # Such points lack only what was not measured.
        self._score, self._step = score, -1

    def add(self, step: int, values: Mapping[str, float]) -> None:
        """Take the next point of the record. An earlier step means that the record is read again from its start."""
        if step < self._step:
            self.values = {}
        self._step, earlier = step, self.values.get(self.primary, {})
        # Points lack values that are not finite. An older value must not pass for the last.
        if "test/clock" in values and not self._has_nan:
            names = {f"{split}/{name}" for split in ("test", "validation") for name in (self._score.name, "loss")}
            values = {**dict.fromkeys(names & self.values.keys(), math.nan), **values}
        self.values.update(values)
        if (last := values.get(self.primary)) is not None:
            best = "min" if self._score.lower_is_better else "max"
            self.values[self.primary] = {best: self._score.best([earlier.get(best, math.nan), last]), "last": last}
