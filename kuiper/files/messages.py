"""Errors and warnings about a user's file."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from kuiper.errors import SpecError

log = logging.getLogger("kuiper.files")
_collected: ContextVar[list[str] | None] = ContextVar("file_warnings", default=None)


class FileError(SpecError):
    """A file is missing, malformed or ambiguous.

    Attributes:
        location: the file, followed by `:line` if one line is at fault.
        cause: the message without the location.
    """

    def __init__(self, location: object, cause: str = "", remedy: str = "") -> None:
        super().__init__(f"{location}{' ' if cause.startswith('cannot be') else ': '}{cause}", remedy)
        self.location, self.cause = str(location), cause


@contextmanager
def for_key(key: str) -> Iterator[None]:
    """Prefix the message of any `FileError` with the spec key that names the file, such as `dataset.root`."""
    try:
        yield
    except FileError as error:
        raise SpecError(f"{key}: {error.message}", error.remedy) from error


def warn(location: object, message: str) -> None:
    """Report an assumption made about a file: to `collect_warnings` if it is active, otherwise to the log."""
    line, lines = f"{location}: {message}", _collected.get()
    if lines is None:
        log.warning("%s", line)
    elif line not in lines:
        lines.append(line)


@contextmanager
def collect_warnings() -> Iterator[list[str]]:
    """Collect the distinct warnings about files in a list instead of logging them."""
    lines: list[str] = []
    token = _collected.set(lines)
    try:
        yield lines
    finally:
        _collected.reset(token)


def quote(value: object, limit: int = 60) -> str:
    """Return a value for a message: quoted, with control characters escaped, and shortened."""
    text = repr(value)
    return text if len(text) <= limit else f"{text[: limit - 3]}..."
