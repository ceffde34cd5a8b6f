"""Dashboards that mirror metrics.jsonl; each is a module here, imported only when a job names it.

Each tracker reads the file from its first line, in a thread of its own. A resumed job has cut the file back to its
checkpoint by then, so a tracker sees every step once, including those that it missed before the interruption.

A tracker must not harm a run: only the end of a run waits for it, for a limited time, and a failure is a warning in
the log and an entry in trackers.json, which `status` shows.
"""

import importlib
import logging
import queue
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Protocol

from kuiper.errors import RecordError
from kuiper.record.atomic import write_json
from kuiper.record.trackers.points import PointReader

_CLOSE_SECONDS, _FAILED_SECONDS = 90.0, 5.0
"""How long the end of a run waits for a tracker that makes no progress, and a failed run for all trackers."""
_POLL_SECONDS = 0.25


class Tracker(Protocol):
    """One dashboard of one run. A module has `start(folder, config) -> Tracker`.

    `folder` is that of rank 0's process, `config` the resolved configuration, in which `score` is the leading score
    (`Score.as_dict`). `start` and the methods are called in one thread of the tracker's own. An exception
    ends the tracker. The module may then replace it with `fall_back(folder, config, error) -> Tracker`, which raises
    the error if it has no replacement.
    """

    def log(self, step: int, values: Mapping[str, float], time: float) -> None:
        """Take the numbers of a step or round, by name: 'train/loss', 'test/top_1', 'seconds/compute', ...

        Steps never decrease, and begin with the job's first step even after a resume. `time` is in unix seconds.
        """

    def close(self, failed: bool) -> None:
        """The run is over; hand over what is left."""


class Trackers:
    """The trackers of a run; a failure of one never ends the run.

    Args:
        names: modules of this package.
        folder: has the metrics.jsonl.
        log: where a tracker that fails is named, once.
    """

    def __init__(self, names: Iterable[str], folder: Path, config: Mapping[str, Any], log: logging.Logger) -> None:
        self._waiting: list[_TrackerThread] = []
        self._running: list[_TrackerThread] = []
        self._log, self._off_file = log, folder / "trackers.json"
        self._off: dict[str, str] = {}
        self._off_lock = threading.RLock()
        if (names := list(names)) and self._off_file.exists():  # This attempt sends what the last one could not.
            self._save_off()
        for name in names:
            try:  # here: imports in two threads at once can see each other half done
                self._waiting.append(_TrackerThread(name, _module(name), folder, config, partial(self._turn_off, name)))
            except ImportError as error:
                self._turn_off(name, f"{error}; pip install {name}")
            except Exception as error:  # such as a version of protobuf that does not suit it
                self._turn_off(name, f"{type(error).__name__}: {error}")

    def _turn_off(self, name: str, reason: str) -> None:
        self._log.warning("tracker %s is off from now on: %s", name, reason)
        with self._off_lock:
            self._off[name] = " ".join(reason.split())
            self._save_off()

    def _save_off(self) -> None:
        with suppress(RecordError):  # A full disk may be why the tracker failed.
            write_json(self._off_file, self._off)

    def start(self) -> None:
        """Start reading metrics.jsonl, which may only grow from now on; starting twice is fine."""
        while self._waiting:
            thread = self._waiting.pop()
            thread.start()
            self._running.append(thread)

    def close(self, failed: bool) -> None:
        """Close all trackers, and wait for them for a limited time; closing twice is fine."""
        for thread in self._running:
            thread.closing.put(failed)
        deadline = time.monotonic() + _FAILED_SECONDS
        for thread in self._running:
            if failed:
                thread.join(max(deadline - time.monotonic(), 0))
            else:
                thread.join_while_progressing()
            if thread.is_alive():
                thread.turn_off("it did not end in time, and is left behind")
        self._running = []


class _TrackerThread(threading.Thread):
    """Feeds one tracker.

    Attributes:
        closing: receives whether the run has failed, once it is over. A signal handler may use this kind of queue.
        turn_off: warns that the tracker gets nothing more, given the reason.
    """

    def __init__(
        self, name: str, module: Any, folder: Path, config: Mapping[str, Any], turn_off: Callable[[str], None]
    ) -> None:
        super().__init__(name=f"kuiper-{name}", daemon=True)
        self.closing: queue.SimpleQueue[bool] = queue.SimpleQueue()
        self._module = module
        self._folder = folder
        self._config = config
        self.turn_off = turn_off
        self._failed: bool | None = None
        self._points = 0

    def join_while_progressing(self) -> None:
        """Wait for the end, or until no point was logged for `_CLOSE_SECONDS`."""
        before = -1
        while self.is_alive() and self._points > before:
            before = self._points
            self.join(_CLOSE_SECONDS)

    def run(self) -> None:
        try:
            try:
                self._feed(self._module.start(self._folder, self._config))
            except Exception as error:
                if not hasattr(self._module, "fall_back"):
                    raise
                self._feed(self._module.fall_back(self._folder, self._config, error))
        except Exception as error:  # another's code, and nothing of it may end a run
            self.turn_off(f"{type(error).__name__}: {error}")

    def _feed(self, tracker: Tracker) -> None:
        reader = PointReader.of(self._folder, self._config)
        size = 0
        while True:  # one poll behind, because workers record a step after they have sent their part
            limit, size = size, (self._folder / "metrics.jsonl").stat().st_size
            for point in reader.new(limit if self._failed is None else None):
                tracker.log(*point)
                self._points += 1
            if self._failed is not None:
                return tracker.close(self._failed)
            with suppress(queue.Empty):
                self._failed = self.closing.get(timeout=_POLL_SECONDS)


def _module(name: str) -> Any:
    return importlib.import_module(f"{__name__}.{name}")
