"""Checksums of the values that a wandb run was sent, by which a repeated step with other values is recognised."""

import os
import zlib
from pathlib import Path

_SIZE = 4


class SentValues:
    """A file in rank 0's folder with two checksums per step: one of its training values, one of its evaluation."""

    def __init__(self, folder: Path, run_id: str) -> None:
        self._file = open(_path(folder, run_id), "r+b", buffering=0, opener=_create)  # noqa: SIM115 - until `close`

    def add(self, step: int, evaluated: bool, values: object) -> None:
        """Note that these values were sent. Training values also clear the evaluation of their step."""
        data = _checksum(values) + bytes(0 if evaluated else _SIZE)
        os.pwrite(self._file.fileno(), data, _SIZE * (2 * step + evaluated))

    def has_evaluation(self, step: int) -> bool:
        """Return True if any evaluation of a step was sent."""
        return step >= 0 and any(os.pread(self._file.fileno(), _SIZE, _SIZE * (2 * step + 1)))

    def has(self, step: int, evaluated: bool, values: object) -> bool:
        """Return False if other values were sent, or if it is not known which."""
        return os.pread(self._file.fileno(), _SIZE, _SIZE * (2 * step + evaluated)) == _checksum(values)

    def is_empty(self) -> bool:
        """Return True if nothing was sent."""
        return not os.fstat(self._file.fileno()).st_size

    def close(self) -> None:
        self._file.close()


def run_ids(folder: Path, first: str) -> tuple[str, str]:
    """Return the id of the newest run among `first`, `first-v2`, `first-v3`, ..., and that of its successor."""
    newest, number = first, 2
    while _path(folder, following := f"{first}-v{number}").exists():
        newest, number = following, number + 1
    return newest, following


def _path(folder: Path, run_id: str) -> Path:
    return folder / f"wandb-{run_id}.sent"


def _create(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_CREAT, 0o666)


def _checksum(values: object) -> bytes:
    return zlib.crc32(repr(values).encode()).to_bytes(_SIZE)
