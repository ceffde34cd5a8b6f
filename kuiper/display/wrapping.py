"""Wrap text between words. A terminal would wrap it anywhere, also within a name or a number."""

from __future__ import annotations

import re
import shutil
import sys
from collections.abc import Iterable, Iterator
from typing import TextIO

_WORD = re.compile(r"( *)(-o .*|next: .*|(?<=  )[^\s`]+ [^\s`]+(?=  |$)|(?:`[^`]*`|\S)+)")
"""A command or a list of options counts as one word, so that it can be copied. So does a column such as "loss 0.5"."""
_LABEL = re.compile(r" *(\S.{0,23}? {2,}|-> )?")
"""The first column of a line. Continuation lines begin below the text after it."""


def wrapped(text: str, stream: TextIO | None, indent: int | None = None) -> str:
    """Return text wrapped to the terminal's width, or unchanged if the stream is no terminal."""
    if stream is None or not stream.isatty():
        return text
    width = shutil.get_terminal_size().columns
    return "\n".join(part for line in text.split("\n") for part in _parts(line, width, indent))


def print_lines(lines: Iterable[str]) -> None:
    """Print lines on standard output, wrapped if that is a terminal."""
    print(wrapped("\n".join(lines), sys.stdout))


def _parts(line: str, width: int, indent: int | None) -> Iterator[str]:
    if indent is None:
        label = _LABEL.match(line)
        indent = max(2, label.end() if label else 0)
    part = ""
    for spaces, word in _WORD.findall(line):
        if len(part) > indent and len(part + spaces + word) > width:
            yield part
            part = " " * indent + word
        else:
            part += spaces + word
    yield part
