"""Writer of `training_perf` whose total cost is linear in the number of evaluations.

The file is a complete, ordinary pickle after every evaluation. An unpickler ends at the first STOP opcode and ignores
what follows, so the writer keeps spare bytes behind it. To add an evaluation, it writes the opcodes that insert it into
the spare bytes, syncs them, and then overwrites the old STOP. That single byte commits the change: a crash or a
concurrent reader sees the old content or the new one. The file's size changes only by an atomic rewrite, which doubles
it. The end of a run leaves a compact pickle.
"""

import io
import os
import pickle
from pathlib import Path
from typing import Any

from kuiper.errors import RecordError
from kuiper.record.atomic import as_record_error, write_bytes
from kuiper.record.perf import PROTOCOL, TrainingPerf, dump_perf
from kuiper.record.plain import find_foreign

_PERF = b"\0"
"""Index of the dict of evaluations in the unpickler's memo."""


class PerfFile:
    """Keeps the file at `path` up to date with a `TrainingPerf`. Its methods raise RecordError if they cannot write."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._used = self._size = 0

    def write(self, perf: TrainingPerf) -> None:
        """Replace the file with a compact pickle."""
        dump_perf(self._path, perf.as_dict())
        self._used = self._size = 0

    def append(self, perf: TrainingPerf, round: int) -> None:
        """Write the evaluation that was just added to `perf`."""
        tail = _PERF + self._opcodes(round, perf.perf[round]) + pickle.SETITEM + pickle.POP + pickle.STOP
        if self._used + len(tail) > self._size or not self._path.exists():
            self._grow(perf)
            return
        with as_record_error("write", self._path), open(self._path, "r+b") as file:
            for offset, data in ((self._used, tail), (self._used - 1, pickle.BINGET)):
                file.seek(offset)
                file.write(data)
                file.flush()
                os.fsync(file.fileno())
        self._used += len(tail)

    def _grow(self, perf: TrainingPerf) -> None:
        """Rewrite the file with as many spare bytes as it has content."""
        content = perf.as_dict()
        data = pickle.PROTO + bytes([PROTOCOL]) + self._opcodes({**content, "perf": None}, "perf", content["perf"])
        data += pickle.BINPUT + _PERF + pickle.SETITEM + pickle.STOP
        write_bytes(self._path, data, bytes(len(data)))
        self._used, self._size = len(data), 2 * len(data)

    def _opcodes(self, *values: Any) -> bytes:
        """Return the opcodes that push these values on the unpickler's stack, without touching its memo."""
        parts = []
        for value in values:
            if (foreign := find_foreign(value)) is not None:
                raise RecordError(
                    f"cannot write {self._path}: {foreign} is not a plain builtin",
                    "record numbers, text, lists or dicts",
                )
            buffer = io.BytesIO()
            pickler = pickle.Pickler(buffer, protocol=3)  # the last protocol without frames
            pickler.fast = True  # no memo
            pickler.dump(value)
            parts.append(buffer.getvalue()[2:-1])  # between PROTO and STOP
        return b"".join(parts)
