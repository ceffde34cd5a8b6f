"""A user's command while it runs: its output, and the end of all its processes."""

import fcntl
import os
import select
import signal
import subprocess
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from kuiper.errors import Cause, JobFailed
from kuiper.script.sources import BLOCK, CRASH_MARKS

_TAIL_BYTES = 1 << 13
_PAUSE = 0.005
"""Seconds between two small reads. A reader that woke up at every line would slow the writer down."""
_BUSY_BYTES = 1 << 14


class RunningScript:
    """A command in a process group of its own. Its output and its error stream are copied to this process's log.

    Attributes:
        tail: the end of its output.
        has_writers: True while any process has the output open, or some of it is still unread.

    Raises:
        JobFailed: the program cannot be started.
    """

    def __init__(self, words: Sequence[str], env: Mapping[str, str], folder: Path) -> None:
        self._pipe, writing = os.pipe()
        with suppress(AttributeError, OSError):  # only Linux has it
            fcntl.fcntl(self._pipe, fcntl.F_SETPIPE_SZ, BLOCK)
        self._began = time.monotonic()
        try:
            self._child = subprocess.Popen(
                words, cwd=folder, env=env, stdin=subprocess.DEVNULL, stdout=writing, stderr=writing, process_group=0
            )
        except OSError as error:
            message = f"cannot start {words[0]}: {error.strerror}"
            remedy = "correct script.command, or make the program available in setup_commands"
            raise JobFailed(message, remedy).because(Cause.NOT_STARTED) from None
        finally:
            os.close(writing)
        self.has_writers, self._is_busy = True, True
        self._kill_at = float("inf")
        self.tail = b""

    @property
    def seconds(self) -> float:
        """The time since the command began."""
        return round(time.monotonic() - self._began, 4)

    @property
    def code(self) -> int | None:
        """The exit code of the command, or minus its signal; None while it runs."""
        return self._child.poll()

    def read(self, seconds: float) -> bytes:
        """Return new output, or b"" if there is none within this time or the command has ended."""
        if time.monotonic() > self._kill_at:
            self._signal(signal.SIGKILL)
        if not self.has_writers:
            with suppress(subprocess.TimeoutExpired):
                self._child.wait(seconds)
            return b""
        if not self._is_busy:
            time.sleep(_PAUSE)
        data = b""
        if select.select([self._pipe], [], [], seconds)[0]:
            data = os.read(self._pipe, BLOCK)
            self.has_writers = bool(data)
        self._is_busy = not 0 < len(data) < _BUSY_BYTES
        self.tail = (self.tail + data[-_TAIL_BYTES:])[-_TAIL_BYTES:]
        with suppress(OSError):  # A full disk is reported with a file that matters.
            os.write(1, CRASH_MARKS.sub(b"", data))
        return data

    @property
    def has_processes(self) -> bool:
        """True while any process of the command's group exists."""
        return self._signal(0)

    @property
    def is_ending(self) -> bool:
        """True once `end` was called."""
        return self._kill_at < float("inf")

    def end(self, grace: float) -> None:
        """Ask all processes of the command to end. `read` kills those that are left after `grace` seconds."""
        if not self.is_ending:
            self._kill_at = time.monotonic() + grace
            self._signal(signal.SIGTERM)
            self._signal(signal.SIGCONT)

    def _signal(self, number: int) -> bool:
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(self._child.pid, number)
            return True
        return False
