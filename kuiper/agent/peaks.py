"""The largest peaks of memory that comparable jobs have had. Sizes are in MiB."""

from __future__ import annotations

import glob
import os
from collections.abc import Iterable
from typing import NamedTuple

from .files import has, read
from .folders import runs_folder
from .protocol import MEMORY, MemoryOrder


class Peak(NamedTuple):
    """The most memory that a process has used, with its children. None means that it is not known."""

    gpu: int | None = None
    host: int | None = None

    def joined(self, other: Peak) -> Peak:
        """Return the larger value of each kind."""
        return Peak(*(max(one or 0, two or 0) or None for one, two in zip(self, other)))


def add_peaks(peaks: dict[str, Peak], folders: Iterable[str]) -> None:
    """Add the records of some processes to the peaks by key. A job counts once its peak has settled."""
    for folder in folders:
        record = read(folder, MEMORY) or {}
        if record.get("is_settled"):
            key = record["key"]
            peaks[key] = peaks.get(key, Peak()).joined(Peak(record["gpu"], record["host"]))


class Peaks:
    """The peaks of the runs in one queue's folder of runs. They are read when a job first asks for them."""

    def __init__(self) -> None:
        self._peaks: dict[str, Peak] = {}
        self._open: set[str] = set()
        self._has_searched = False

    def follow(self, folder: str) -> None:
        """Keep reading the record of a process until it has ended."""
        self._open.add(folder)

    def of(self, folder: str, order: MemoryOrder) -> Peak:
        """Return the peak for the process in a folder: of the runs beside it, and those that its submitter knew."""
        if not self._has_searched:
            self._has_searched = True
            records = glob.glob(os.path.join(glob.escape(runs_folder(folder)), "*", "*", "ps", MEMORY))
            self._open.update(map(os.path.dirname, records))
        ended = {each for each in self._open if has(each, "exit.json") or not has(each)}
        add_peaks(self._peaks, self._open)
        self._open -= ended
        return self._peaks.get(order["key"], Peak()).joined(Peak(order["gpu"], order["host"]))
