"""Wrap text between words. A terminal would wrap it anywhere, also within a name or a number."""

import re
import shutil
import sys
from collections.abc import Iterator
from typing import TextIO

from kuiper.display.called import as_called

_COPIED = r"-o .*|(?:next|figure|files|training_perf): .*"
_WORD = re.compile(rf"( *)({_COPIED}|(?<=  )[^\s`]{{1,30}} [^\s`]{{1,30}}(?=  |$)|(?:`[^`]*`|\S)+)")
"""Options, a command or a path count as one word, so that they can be copied. So does a column such as "loss 0.5"."""
_LABEL = re.compile(r" *(\S.{0,23}? {2,}|-> )?")
"""The first column of a line. Continuation lines begin below the text after it."""


def wrap(text: str, width: int, indent: int | None = None) -> str:
    """Return text in lines of at most `width` characters. A longer word gets a line of its own."""
    return "\n".join(part for line in text.split("\n") for part in _parts(line, width, indent))


def wrapped(text: str, stream: TextIO | None, indent: int | None = None) -> str:
    """Return text with its commands as the user calls them, and wrapped if the stream is a terminal."""
    text = as_called(text)
    return wrap(text, shutil.get_terminal_size().columns, indent) if stream and stream.isatty() else text


def say(*lines: object, sep: str = "\n") -> None:
    """Print lines for the user on standard output, wrapped if that is a terminal."""
    if lines:
        print(wrapped(sep.join(map(str, lines)), sys.stdout), flush=True)


def _parts(line: str, width: int, indent: int | None) -> Iterator[str]:
    if indent is None:
        label = _LABEL.match(line)
        indent = max(2, label.end() if label else 0)
    part = ""
    for spaces, word in _WORD.findall(line):
        if not part or len(part + spaces + word) <= width:
            part += spaces + word
        else:
            yield part
            part = " " * min(indent, width - len(word)) + word
    yield part
