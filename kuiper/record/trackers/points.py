"""The steps and evaluations of a growing metrics.jsonl, under the names that dashboards show."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from kuiper.compat import formats
from kuiper.files.phases import PHASES

_TRAFFIC = ("bytes_in", "bytes_out", "rows", "late")
_NO_METRICS = ("step", "time", "cpu", "diverged", formats.KEY)


class Point(NamedTuple):
    """The finite scalars of one step or one evaluation, and when they were recorded, in unix seconds."""

    step: int
    values: dict[str, float]
    time: float


class PointReader:
    """Reads a metrics.jsonl from its first line.

    A step that is about to be evaluated is held back until the next line is written. wandb cannot add to a step of an
    earlier session, so a job that is stopped during an evaluation must not have sent half of that step.
    """

    def __init__(self, path: Path, eval_interval: int | None) -> None:
        self._path = path
        self._eval_interval = eval_interval
        self._last_step: int | None = None
        self._offset = 0
        self._held: Point | None = None

    def new(self) -> Iterator[Point]:
        """Yield the points that were written since the last call."""
        for event in self._events():
            kind = event["event"]
            if self._held and kind in ("step", "evaluation", "diverged", "end"):
                yield self._held
                self._held = None
            if kind == "start":
                self._last_step = event.get("steps")
            elif kind == "step" and self._is_evaluated(event["step"]):
                self._held = _point(event)
            elif kind in ("step", "evaluation"):
                yield _point(event)

    def _is_evaluated(self, step: int) -> bool:
        return step == self._last_step or bool(self._eval_interval and step % self._eval_interval == 0)

    def _events(self) -> Iterator[dict[str, Any]]:
        with open(self._path, "rb") as file:
            file.seek(self._offset)
            for line in file:
                if not line.endswith(b"\n"):  # it is being written
                    return
                self._offset += len(line)
                yield json.loads(line)


def _point(event: Mapping[str, Any]) -> Point:
    name = _step_name if event["event"] == "step" else _evaluation_name
    numbers = {key: value for key, value in event.items() if isinstance(value, int | float) and key not in _NO_METRICS}
    return Point(event["step"], {name(key): value for key, value in numbers.items()}, event["time"])


def _step_name(key: str) -> str:
    if key.startswith("train_"):  # a number that the user's step returned
        return f"train/{key.removeprefix('train_')}" if key != "train_clock" else f"train/{key}"
    return f"{'seconds' if key in PHASES else 'traffic' if key in _TRAFFIC else 'train'}/{key}"


def _evaluation_name(key: str) -> str:
    return f"test/{key}".replace("test/validation_", "validation/")
