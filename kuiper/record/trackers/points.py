"""The steps and evaluations of a growing metrics.jsonl, under the names that dashboards show."""

import json
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple

from kuiper._base.score.names import TRAINING
from kuiper.compat import formats
from kuiper.results.phases import PHASES
from kuiper.results.script_scores import scores_of

_TRAFFIC = ("bytes_in", "bytes_out", "rows", "late")
_COMPUTE = "seconds/compute"
_LINES_AHEAD = 64
_RESERVED = ("train/", "test/", "validation/", "traffic/", "seconds/", "by_time/", "_")
_NO_METRICS = ("step", "time", "cpu", "diverged", formats.KEY)


class Point(NamedTuple):
    """The finite scalars of one step or one evaluation, and when they were recorded, in unix seconds."""

    step: int
    values: dict[str, float]
    time: float


class GrowingEvents:
    """Reads the whole lines of a growing metrics.jsonl. After a rollback has rewritten it, it starts again."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._offset = 0
        self._last_line = b""

    def new(self, limit: int | None = None) -> Iterator[dict[str, Any]]:
        """Yield the events since the last call, within the first `limit` bytes."""
        try:
            file = self._path.open("rb")
        except FileNotFoundError:  # It has not been fetched yet, or the job starts again from the beginning.
            return
        with file:
            file.seek(self._offset - len(self._last_line))
            if file.read(len(self._last_line)) != self._last_line:
                self._offset, self._last_line = file.seek(0), b""
            for line in file:
                if not line.endswith(b"\n") or (limit is not None and self._offset + len(line) > limit):
                    return
                self._offset, self._last_line = self._offset + len(line), line
                yield json.loads(line)


class _Worker:
    """Reads the compute time of another process, a few lines ahead of rank 0's steps."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._events = GrowingEvents(folder / "metrics.jsonl")
        self._ahead: deque[dict[str, Any]] = deque()

    def compute(self, after: int, step: int) -> float:
        """Return the seconds that it computed for the steps after `after`, up to `step`."""
        seconds = 0.0
        while True:
            if not self._ahead:
                self._ahead.extend(islice(self._events.new(), _LINES_AHEAD))
            if not self._ahead or (self._ahead[0]["event"] == "step" and self._ahead[0]["step"] > step):
                return seconds
            event = self._ahead.popleft()
            seconds += event.get("compute", 0.0) if event["event"] == "step" and event["step"] > after else 0.0


class PointReader:
    """Reads a metrics.jsonl from its first line.

    A step that is about to be evaluated is held back until the next line is written. wandb cannot add to a step of an
    earlier session, so a job that is stopped during an evaluation must not have sent half of that step.

    Args:
        others: the folders of the job's other processes. `seconds/compute` is the longest of all processes, and is left
            out where their records are on other hosts.
    """

    has_nan = False

    def __init__(self, path: Path, eval_interval: int | None, others: Sequence[Path] = ()) -> None:
        self._events = GrowingEvents(path)
        self._workers = [_Worker(folder) for folder in others]
        self._has_workers = False
        self._previous_step = 0
        self._eval_interval = eval_interval
        self._last_step: int | None = None
        self._held: Point | None = None

    @classmethod
    def of(cls, folder: Path, config: Mapping[str, Any]) -> PointReader:
        """Return a reader for rank 0's folder of a run with this configuration."""
        if "command_line" in config.get("job", {}):
            return _ScriptReader(folder / "metrics.jsonl", None)
        others = [folder.parent / process["name"] for process in config.get("processes", ())[1:]]
        return cls(folder / "metrics.jsonl", config["conf"].get("eval_interval"), others)

    def new(self, limit: int | None = None) -> Iterator[Point]:
        """Yield the points that were written since the last call, within the first `limit` bytes of the file."""
        for event in self._events.new(limit):
            kind = event["event"]
            if self._held and kind in ("step", "evaluation", "diverged", "end"):
                yield self._held
                self._held = None
            if kind == "start":
                self._last_step, self._held = event.get("steps"), None
            elif kind == "step" and self._is_evaluated(event["step"]):
                self._held = self._step(event)
            elif kind in ("step", "evaluation"):
                yield self._step(event) if kind == "step" else _point(event)

    def _step(self, event: Mapping[str, Any]) -> Point:
        point, after = _point(event), min(self._previous_step, event["step"] - 1)
        self._previous_step = point.step
        if self._workers:
            self._has_workers = self._has_workers or all(worker.folder.is_dir() for worker in self._workers)
            own = point.values.pop(_COMPUTE, 0.0)
            if self._has_workers and (longest := max(own, *(one.compute(after, point.step) for one in self._workers))):
                point.values[_COMPUTE] = longest
        return point

    def _is_evaluated(self, step: int) -> bool:
        return step == self._last_step or bool(self._eval_interval and step % self._eval_interval == 0)


class _ScriptReader(PointReader):
    """Gives one point for each round of a script, because wandb cannot add to a step once it has its evaluation.

    A round may have several evaluations, and its step event comes last. Scores that are not finite are NaN.
    """

    has_nan = True

    def new(self, limit: int | None = None) -> Iterator[Point]:
        for event in self._events.new(limit):
            if event["event"] not in ("step", "evaluation"):
                continue
            values = self._held.values if self._held and self._held.step == event["step"] else {}
            values |= {score_name(name): value for name, value in scores_of(event).items()}
            values["train/clock" if event["event"] == "step" else "test/clock"] = event["clock"]
            self._held = Point(event["step"], values, event["time"])
            if event["event"] == "step" or event["step"] == self._last_step:
                self._last_step = event["step"]
                yield self._held._replace(values=dict(values))


def _point(event: Mapping[str, Any]) -> Point:
    name = _step_name if event["event"] == "step" else _evaluation_name
    numbers = {key: value for key, value in event.items() if isinstance(value, int | float) and key not in _NO_METRICS}
    own = {users_name(key): value for key, value in event.get("logged", {}).items() if isinstance(value, int | float)}
    return Point(event["step"], own | {name(key): value for key, value in numbers.items()}, event["time"])


def users_name(key: str) -> str:
    """Return the name of a value that the user has logged. It gets a prefix where it could replace one of kuiper's."""
    return f"user/{key}" if key == "step" or key.startswith(_RESERVED) else key


def _step_name(key: str) -> str:
    if key.startswith("train_"):  # a number that the user's step returned
        return f"train/{key.removeprefix('train_')}" if key != "train_clock" else f"train/{key}"
    return f"{'seconds' if key in PHASES else 'traffic' if key in _TRAFFIC else 'train'}/{key}"


def score_name(key: str) -> str:
    """Return the name of a primary metric, or of any score of a script."""
    return f"train/{key.removeprefix(TRAINING)}" if key.startswith(TRAINING) else _evaluation_name(key)


def _evaluation_name(key: str) -> str:
    return f"test/{key}".replace("test/validation_", "validation/")
