"""The evaluations that belong to a process's checkpoints, in one file that they share.

Each checkpoint appends the new evaluations, and stores only the length and checksum of the file up to there. So the
bytes written grow linearly with the steps. Any checkpoint can be used with a later copy of the file.
"""

import json
import os
import zlib
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from kuiper.errors import RecordError
from kuiper.record.atomic import as_record_error

FILE = "evaluations.jsonl"


class History:
    """Reads and extends `FILE` in a folder of checkpoints. A mark is {"bytes": length, "crc32": checksum}."""

    def __init__(self, folder: Path) -> None:
        self._path = folder / FILE
        self._bytes = self._crc32 = 0
        self._count = 0
        self._last: Any = None
        self._pending = ""

    def extend(self, entries: Sequence[Any]) -> dict[str, int]:
        """Write those of a run's evaluations that are new, and return the mark. The last one may have been replaced.

        Raises:
            RecordError: the file cannot be written.
        """
        replaced = self._count > 0 and entries[self._count - 1] is not self._last
        lines = [json.dumps(entry) + "\n" for entry in entries[self._count - replaced :]]
        data, self._pending = "".join([self._pending, *lines]).encode(), ""
        if data:
            with as_record_error("write", self._path), self._path.open("ab") as file:
                file.truncate(self._bytes)  # drops what was evaluated after the checkpoint that the run resumed
                file.write(data)
                file.flush()
                os.fsync(file.fileno())
            self._bytes, self._crc32 = self._bytes + len(data), zlib.crc32(data, self._crc32)
            self._count, self._last = len(entries), entries[-1]
        return {"bytes": self._bytes, "crc32": self._crc32}

    def drop_last(self, entries: list[Any]) -> None:
        """Remove the last of the evaluations that `resume` has returned. The next `extend` notes that in the file."""
        self._pending = json.dumps({"round": entries.pop()["round"], "dropped": True}) + "\n"
        self._count, self._last = len(entries), entries[-1]

    def verified(self, mark: dict[str, int]) -> bytes:
        """Return the file up to a mark.

        Raises:
            RecordError: it is missing or damaged.
        """
        with as_record_error("read", self._path, "restore it"):
            data = self._path.read_bytes()[: mark["bytes"]] if mark["bytes"] else b""
        if (len(data), zlib.crc32(data)) != (mark["bytes"], mark["crc32"]):
            raise RecordError(f"{self._path} is damaged: its checksum does not fit", "restore it")
        return data

    def resume(self, mark: dict[str, int]) -> list[Any]:
        """Return the evaluations up to a mark, and continue from there. Raises as `verified` does."""
        latest = {entry["round"]: entry for entry in map(json.loads, self.verified(mark).splitlines())}
        entries = [entry for entry in latest.values() if entry.get("dropped") is not True]
        self._bytes, self._crc32 = mark["bytes"], mark["crc32"]
        self._count, self._last = len(entries), entries[-1] if entries else None
        return entries
