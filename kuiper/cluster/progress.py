"""Progress messages of a submit, resume or retry."""

from typing import Protocol

from kuiper.results.notes import Note


class Progress(Protocol):
    """Callback that shows a line to the user; with a host, the line is the current step of that host."""

    def __call__(self, line: str | Note, host: str = "") -> None: ...


def silent(line: str | Note, host: str = "") -> None:
    """Ignore the message."""
