"""Notice if a run continues from a checkpoint that does not match the files in which the user's code keeps state.

Checkpoints do not hold these files. They match after a success on the same host, unless the code resets them when it
starts. They are ahead after a crash, or a `stop` that discards a step, and a fork or another host lacks them.

A file holds state if the code reads it before it has written it in that step, and writes it afterwards. A log, a cache
and a temporary file do not.
"""

import math
import os
from collections.abc import Callable
from typing import TypedDict

from kuiper._base.file_use import FileUse
from kuiper.record.checkpoints import CheckpointManager


class Record(TypedDict):
    """What an attempt leaves for the next one."""

    host: str
    step: int | None  # the first step whose checkpoint matches the files; None if there is none
    file: str  # one file with state, relative to the working directory, or ""
    line: str  # where the code reads it


def files_match(earlier: Record | None, step: float, host: str, began: float) -> bool:
    """Return True if the files are as they were after the step from which a process continues.

    Args:
        step: infinite if the process rejoins a running job.
        began: the time before the process imported the user's code.
    """
    if earlier is None or earlier["host"] != host:
        return not step
    file = earlier["file"]
    is_reset = bool(file) and not (os.path.isfile(file) and os.path.getmtime(file) < began)
    if is_reset:
        return not step
    return earlier["step"] is not None and earlier["step"] <= step < math.inf


class StateFiles:
    """The files of one process, from the start of its training.

    Args:
        match: the result of `files_match`.
        on_change: is called whenever `record` has changed.
    """

    def __init__(
        self,
        checkpoints: CheckpointManager,
        host: str,
        earlier: Record | None,
        match: bool,
        on_change: Callable[[], None],
    ) -> None:
        self._checkpoints, self._match, self._on_change = checkpoints, match, on_change
        file, line = (earlier["file"], earlier["line"]) if earlier else ("", "")
        self.record = Record(host=host, step=checkpoints.step if match else None, file=file, line=line)
        self._phases: set[str] = set()
        self._written_in_step: set[str] = set()
        self._read_at: dict[str, str] = {}

    @property
    def lost(self) -> str:
        """A description of state that does not match the checkpoint, or ""."""
        file, line = self.record["file"], self.record["line"]
        return f"{line} keeps state in the file {os.path.basename(file)}" if file and not self._match else ""

    def note(self, use: FileUse) -> None:
        if use.reads and use.path not in self._written_in_step and os.path.isfile(use.path):
            self._read_at.setdefault(use.path, use.line)
        line = self._read_at.get(use.path)
        if not use.writes or (use.appends and not line):
            return
        self._written_in_step.add(use.path)
        if line and not self.record["file"]:
            self._set_file(os.path.relpath(use.path), line)
        # A worker without checkpoints knows the step of its request. Any other process waits for its next checkpoint.
        self._set_step(None if self._checkpoints.roles else self._checkpoints.reached)

    def on_phase(self, name: str, is_over: bool) -> None:
        if is_over and self._match and self.record["file"] and not os.path.exists(self.record["file"]):
            self._set_file("", "")  # The code has removed it.
        if not is_over and name == "checkpoint" and self.record["step"] is None:  # A `stop` ends the process within it.
            self._set_step(self._checkpoints.reached)
        if not is_over and name in ("compute", "aggregate"):
            if name in self._phases:  # The next step begins.
                self._phases, self._written_in_step = set(), set()
            self._phases.add(name)

    def _set_file(self, file: str, line: str) -> None:
        self.record["file"], self.record["line"] = file, line
        self._on_change()

    def _set_step(self, step: int | None) -> None:
        if self._match and step != self.record["step"]:
            self.record["step"] = step
            self._on_change()
