"""Errors and warnings about a user's file."""

import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache

from kuiper.errors import SpecError

log = logging.getLogger("kuiper.files")
_listener: ContextVar[Callable[[str], None] | None] = ContextVar("file_warnings", default=None)


class FileError(SpecError):
    """A file is missing, malformed or ambiguous.

    Attributes:
        location: the file, followed by `:line` if one line is at fault.
        problem: the message without the location.
    """

    def __init__(self, location: object, problem: str = "", remedy: str = "") -> None:
        super().__init__(f"{location}{' ' if problem.startswith('cannot be') else ': '}{problem}", remedy)
        self.location, self.problem = str(location), problem


@contextmanager
def for_key(key: str) -> Iterator[None]:
    """Prefix the message of any `FileError` with the spec key that names the file, such as `dataset.root`."""
    try:
        yield
    except FileError as error:
        raise SpecError(error.message, error.remedy, key=key) from error


def warn(location: object, message: str) -> None:
    """Report an assumption made about a file: to `warnings_to` if it is active, otherwise to the log."""
    (_listener.get() or log.warning)(f"{location}: {message}")


@contextmanager
def warnings_to(show: Callable[[str], None]) -> Iterator[None]:
    """Pass each distinct warning about a file to `show`, as "warning: ...", instead of logging it."""
    token = _listener.set(cache(lambda line: show(f"warning: {line}")))
    try:
        yield
    finally:
        _listener.reset(token)


def quote(value: object, limit: int = 60) -> str:
    """Return a value for a message: quoted, with control characters escaped, and shortened."""
    text = repr(value)
    return text if len(text) <= limit else f"{text[: limit - 3]}..."
