"""A measure of work that does not depend on the speed or load of the machine."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType, ModuleType
from typing import Any


@contextmanager
def executed_lines(*modules: ModuleType) -> Iterator[list[int]]:
    """Yield a list that gets an entry whenever this thread executes a line of one of the modules."""
    files, lines, before = {module.__file__ for module in modules}, [], sys.gettrace()

    def trace(frame: FrameType, event: str, _: object) -> Any:
        if frame.f_code.co_filename not in files:
            return None
        if event == "line":
            lines.append(frame.f_lineno)
        return trace

    sys.settrace(trace)
    try:
        yield lines
    finally:
        sys.settrace(before)
