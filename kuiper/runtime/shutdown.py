"""The end of a job's process. It skips Python's own shutdown, which is slow and waits for threads."""

import atexit
import gc
import io
import os
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, NoReturn

SECONDS = 10.0
"""Time limit of the exit handlers. The one of `multiprocessing` waits for child processes, which may never end."""
_BUFFERED = frozenset({io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom})
last_steps: list[Callable[[], None]] = []
"""Functions that this process calls after all of the user's code, however it ends."""
_after_imports: list[list[None]] = []
"""An object that is younger than the frozen imports. The garbage collector lists it until something freezes again."""


@contextmanager
def long_lived() -> Iterator[None]:
    """Keep the garbage collector off the objects of kuiper's imports. It takes an eighth of torch's import time."""
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()
        _after_imports[:] = [[]]


def _open_files() -> list[Any]:
    """Return the files that the user's code may have opened. Searching the imports too would take 0.1 s."""
    objects = gc.get_objects()
    if set(map(id, _after_imports)).isdisjoint(map(id, objects)):
        gc.unfreeze()
        objects = gc.get_objects()
    return [each for each in objects if type(each) in _BUFFERED]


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
            for file in _open_files():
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
