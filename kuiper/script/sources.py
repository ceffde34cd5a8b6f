"""The sources of a script's lines: its output, and the files that it writes."""

import glob
import os
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from kuiper.work.startup.sitecustomize import CRASH_MARK

OUTPUT, FILES = "output", "files"
CRASH_MARKS = re.compile(re.escape(CRASH_MARK).replace(b"%d", rb"(\d+)"))
MAX_LINE = 1 << 16
"""A line of more bytes is not read for scores."""
BLOCK = 1 << 20
_COMPARED = 1 << 12


class LineSplitter:
    """Turns blocks of bytes into text of whole lines. A line that will be redrawn keeps its carriage return."""

    def __init__(self) -> None:
        self._rest = b""
        self._is_too_long = False

    def add(self, data: bytes) -> str:
        """Return the lines that a block completes."""
        data = re.sub(rb"\r+\n", b"\n", data).replace(b"\r", b"\r\n") if b"\r" in data else data
        if self._is_too_long:
            _, end, data = data.partition(b"\n")
            self._is_too_long = not end
        whole, _, self._rest = (self._rest + data).rpartition(b"\n")
        if len(self._rest) > MAX_LINE:
            self._rest, self._is_too_long = b"", True
        half = MAX_LINE // 2  # Every longer line covers one of these windows.
        if any(whole.find(b"\n", start, start + half) < 0 for start in range(0, len(whole) - half, half)):
            whole = b"\n".join(line for line in whole.split(b"\n") if len(line) <= MAX_LINE)
        return whole.decode(errors="replace")

    def finish(self) -> str:
        """Return a last line that has no end."""
        return self.add(b"\n")


class _GrowingFile:
    """Reads what is added to a file. If a script rewrites it with the same beginning, only the new part is read."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._restart()

    def _restart(self) -> None:
        self.lines = LineSplitter()
        self._offset, self._head, self._tail = 0, b"", b""

    def new(self) -> Iterator[str]:
        with suppress(OSError), open(self._path, "rb") as file:  # It may be replaced at this moment.
            has_other_head = not self._head.startswith(file.read(len(self._head)))
            file.seek(self._offset - len(self._tail))
            if has_other_head or not self._tail.startswith(file.read(len(self._tail))):
                yield self.lines.finish()
                self._restart()
            file.seek(self._offset)
            while data := file.read(BLOCK):
                if self._offset == len(self._head):
                    self._head = (self._head + data[:_COMPARED])[:_COMPARED]
                self._offset, self._tail = self._offset + len(data), (self._tail + data)[-_COMPARED:]
                yield self.lines.add(data)


class WrittenFiles:
    """Follows the files that match the globs of `script.files`. What they hold before the script starts is skipped."""

    def __init__(self, folder: Path, globs: Sequence[str]) -> None:
        self._folder, self._globs = folder, globs
        self._files: dict[str, _GrowingFile] = {}
        for _ in self.new():  # Reading it shows later whether the script has replaced it.
            pass

    def new(self, is_last: bool = False) -> Iterator[str]:
        """Yield the lines that were written since the last call."""
        for path in matching_files(self._folder, self._globs):
            if path not in self._files:
                self._files[path] = _GrowingFile(path)
        for file in self._files.values():
            yield from file.new()
            if is_last:
                yield file.lines.finish()


def matching_files(folder: Path, globs: Sequence[str]) -> list[str]:
    """Return the files that match some globs in a folder, the oldest first."""
    names = {name for pattern in globs for name in glob.glob(pattern, root_dir=folder, recursive=True)}
    dated = []
    for path in filter(os.path.isfile, (os.path.normpath(folder / name) for name in names)):
        with suppress(OSError):
            dated.append((os.path.getmtime(path), path))
    return [path for _, path in sorted(dated)]
