"""The end of a job's process. It skips Python's own shutdown, which is slow and waits for threads."""

from __future__ import annotations

import atexit
import gc
import io
import os
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import NoReturn

SECONDS = 10.0
"""Time limit of the exit handlers. The one of `multiprocessing` waits for child processes, which may never end."""
_BUFFERED = frozenset({io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom})
last_steps: list[Callable[[], None]] = []
"""Functions that this process calls after all of the user's code, however it ends."""


def exit_at_once(code: int) -> NoReturn:
    """End this process after its `last_steps`."""
    try:
        while last_steps:
            last_steps.pop()()
    finally:
        os._exit(code)


def exit_process(code: int, has_user_code: bool) -> NoReturn:
    """End this process. If it has run the user's code, first call the `atexit` handlers and flush all open files."""
    try:
        if has_user_code:
            (timer := threading.Timer(SECONDS, _give_up, [code])).start()
            atexit._run_exitfuncs()
            gc.unfreeze()
            for file in [each for each in gc.get_objects() if type(each) in _BUFFERED]:
                with suppress(OSError, ValueError):  # It is closed, or its reader has left.
                    file.flush()
            timer.cancel()
        sys.stdout.flush()
    finally:
        exit_at_once(code)


def _give_up(code: int) -> NoReturn:
    with suppress(OSError):
        os.write(2, f"the `atexit` handlers were interrupted after {SECONDS:g} s\n".encode())
    exit_at_once(code)
