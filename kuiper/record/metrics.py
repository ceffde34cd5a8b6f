"""metrics.jsonl: one JSON object per line, written at once."""

import errno
import json
import os
import re
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

from kuiper.compat import formats
from kuiper.errors import RecordError
from kuiper.record.atomic import REMEDY, as_record_error, write_bytes
from kuiper.record.plain import finite, plain
from kuiper.results import degraded

_encode = json.JSONEncoder(allow_nan=False).encode
_REPEATED = re.compile(
    rb'\{"event": "evaluation", "time": [^,]*+, "step": (\d++),.*+\n'
    rb'(?:\{"event": "step", "time": [^,]*+, "step": \1, "clock": [^,\n]*+\n)?'
)
"""A script's evaluation, and the step event of its round if that has no scores."""


class MetricsLog:
    """Appends lines to `path`; a line is written whole or not at all.

    A line that a crash cut short is dropped when the file is opened again, and so is one that a
    full disk cut short.

    Raises:
        RecordError: the file cannot be opened.
    """

    def __init__(self, path: Path) -> None:
        self.path = Path(path)
        self._attendance_changed = False
        with as_record_error("open", self.path):
            self._file = open(self.path, "ab+", buffering=0)  # noqa: SIM115 - until `close`
            self._drop_torn_line()

    def event(self, event: str, **values: Any) -> None:
        """Append one line: the event's name, the time in unix seconds, then `values`.

        NaN and infinities are written as null; `non_finite` says which they were (see `plain.finite`).

        Raises:
            RecordError: the line cannot be written.
        """
        content = {"event": event, "time": time.time(), **values}
        before = self._file.seek(0, os.SEEK_END)
        if not before:
            content[formats.KEY] = formats.VERSIONS["metrics.jsonl"]
        try:
            line = _encode(content).encode() + b"\n"
        except TypeError, ValueError:  # Few lines have arrays or NaN.
            line = _encode(finite(plain(content))).encode() + b"\n"
        try:
            written = self._file.write(line)
            if written != len(line):
                os.ftruncate(self._file.fileno(), before)
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))  # the error of the next write
        except OSError as error:
            raise RecordError(f"cannot write {self.path}: {error.strerror or error}", REMEDY) from error
        if event in degraded.EVENTS:
            self._attendance_changed = True

    def cut(self, step: int, keep_evaluation: bool = True) -> None:
        """Drop all that was recorded after `step`; at step 0 everything, for a run that begins again.

        Args:
            keep_evaluation: False also drops an evaluation of `step`. The last step within a budget is evaluated only
                during the next one, after its checkpoint.

        Raises:
            RecordError: a line before is not one of ours, or the file cannot be changed.
        """
        events = read_metrics(self.path) if step else []

        def is_later(event: dict[str, Any]) -> bool:
            if event.get("event") == "evaluation" and event.get("step") == step:
                return not keep_evaluation
            return bool(event.get("step", 0) > step or event.get("event") == "end")

        kept = next((index for index, event in enumerate(events) if is_later(event)), len(events))
        lines = self.path.read_bytes().split(b"\n")[:kept]
        with as_record_error("shorten", self.path):
            os.ftruncate(self._file.fileno(), sum(len(line) + 1 for line in lines))

    def _set_length(self, steps: int) -> None:
        """If the run has become longer, put its length into the first line, and drop the line of its earlier end."""
        lines = self.path.read_bytes().splitlines(keepends=True)
        if not lines or (start := json.loads(lines[0])).get("steps", steps) == steps:
            return
        kept = [line for line in lines[1:] if json.loads(line)["event"] != "end"]
        write_bytes(self.path, b"".join([json.dumps(start | {"steps": steps}).encode(), b"\n", *kept]))
        self._file.close()
        self._file = open(self.path, "ab+", buffering=0)  # noqa: SIM115 - until `close`

    def close(self) -> None:
        """Close the file; closing twice is fine."""
        self._file.close()

    def _drop_torn_line(self) -> None:
        self._file.seek(0)
        content = self._file.read()
        if content and not content.endswith(b"\n"):
            os.ftruncate(self._file.fileno(), content.rfind(b"\n") + 1)


def read_metrics(path: Path, without_repeats: bool = False) -> list[dict[str, Any]]:
    """Every line of a metrics.jsonl, also of one that is being written: a torn last line is left out.

    Args:
        without_repeats: for a script, leave out the lines that only repeat its training_perf, but not the last
            evaluation. Until the script has succeeded, its training_perf may lag, and all lines are read.

    Raises:
        RecordError: the file cannot be read, or a line before the last is not a JSON object.
    """
    with as_record_error("read", path, "give a run's metrics.jsonl"):
        data = Path(path).read_bytes()
    kept = data
    if without_repeats and data.startswith(b'{"event": "end"', data.rfind(b"\n", 0, -1) + 1):
        last = data.rfind(b'\n{"event": "evaluation"') + 1
        kept = _REPEATED.sub(b"", data[:last]) + data[last:]
    lines = kept.split(b"\n")[:-1]  # What follows the last newline is nothing, or a line still being written.
    with suppress(ValueError):  # One call is faster than one per line, but cannot name a damaged line.
        later = json.loads(b"[" + b",".join(lines[1:]) + b"]")
        if len(later) == len(lines) - 1 and all(isinstance(each, dict) for each in later):
            return [_parse(path, 1, lines[0]), *later]
    return [_parse(path, number, line) for number, line in enumerate(data.split(b"\n")[:-1], start=1)]


def _parse(path: Path, number: int, line: bytes) -> dict[str, Any]:
    try:
        content = json.loads(line)
    except ValueError as error:
        raise RecordError(f"{path}:{number} is not JSON: {error}", "delete or repair that line") from error
    if not isinstance(content, dict):
        raise RecordError(f"{path}:{number} is not a JSON object", "delete or repair that line")
    if number == 1:
        formats.require_known(path, content, "metrics.jsonl")
        content.pop(formats.KEY, None)
    return content
