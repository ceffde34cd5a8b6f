"""A checkpoint on disk: named tensors and plain values in one file, checked before anything in it is used.

    8 bytes    magic number, with the version of the format
    32 bytes   SHA-256 of all that follows
    8 bytes    length of the header, little endian
    header     JSON: {"values": ..., "tensors": [[name, dtype, shape], ...]}
    tensors    their bytes, one after the other, in the header's order

Nothing is ever unpickled, and sizes in the header are checked before memory is allocated. Files are written and read
in pieces, so a checkpoint may be larger than the memory.
"""

from __future__ import annotations

import hashlib
import json
import math
import os
import struct
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any

import torch

from kuiper.compat import formats
from kuiper.errors import RecordError
from kuiper.record.atomic import as_record_error, replacing

_PREFIX = b"kuiper\x02"
_MAGIC = _PREFIX + bytes([formats.VERSIONS["checkpoint"]])
_READABLE = tuple(_PREFIX + bytes([version]) for version in range(1, _MAGIC[-1] + 1))
_LENGTH = struct.Struct("<Q")
_START = len(_MAGIC) + hashlib.sha256().digest_size
_DTYPES = {
    name: getattr(torch, name)
    for name in ("float64", "float32", "float16", "bfloat16", "int64", "int32", "uint8", "bool")
}
_REMEDY = "delete it: the checkpoint before it is used"
_READ_BYTES = 1 << 22


@dataclass(frozen=True)
class TensorRows:
    """A tensor that need not fit in memory. `rows()` iterates over its first dimension."""

    dtype: torch.dtype
    shape: tuple[int, ...]
    rows: Callable[[], Iterator[torch.Tensor]]

    def clone(self) -> torch.Tensor:
        """Return the whole tensor, on the CPU."""
        whole = torch.empty(self.shape, dtype=self.dtype)
        for place, row in zip(whole, self.rows(), strict=True):
            place.copy_(row)
        return whole


@dataclass(frozen=True)
class StoredTensor:
    """A tensor in a checkpoint file whose checksum was right."""

    dtype: torch.dtype
    shape: tuple[int, ...]
    path: Path
    offset: int

    def read(self) -> torch.Tensor:
        """Return the whole tensor."""
        [whole] = self._pieces(self.shape, 1)
        return whole

    def rows(self) -> Iterator[torch.Tensor]:
        """Iterate over the first dimension."""
        return self._pieces(self.shape[1:], self.shape[0])

    def _pieces(self, shape: tuple[int, ...], count: int) -> Iterator[torch.Tensor]:
        with as_record_error("read", self.path, "is it there?"), self.path.open("rb") as file:
            file.seek(self.offset)
            for _ in range(count):
                piece = torch.empty(shape, dtype=self.dtype)
                if file.readinto(byte_view(piece)) != piece.nbytes:
                    raise OSError("it has become shorter")
                yield piece


def byte_view(tensor: torch.Tensor) -> memoryview:
    """Return the bytes of a tensor. They are its own memory if it is contiguous and on the CPU."""
    return tensor.detach().cpu().contiguous().reshape(-1).view(torch.uint8).numpy().data


def save(path: Path, values: Mapping[str, Any], tensors: Mapping[str, torch.Tensor | TensorRows]) -> None:
    """Write a checkpoint atomically.

    Args:
        values: plain builtins; floats come back with the same bits.
        tensors: of any shape and device, of a dtype that torch has a fixed size for.

    Raises:
        RecordError: it cannot be written; an earlier file of that name is unchanged.
    """
    listed = [[name, str(each.dtype).removeprefix("torch."), list(each.shape)] for name, each in tensors.items()]
    header = json.dumps({"values": values, "tensors": listed}).encode()
    pieces = chain.from_iterable(each.rows() if isinstance(each, TensorRows) else [each] for each in tensors.values())
    digest = hashlib.sha256()
    with replacing(path) as temporary:
        temporary.touch(0o644, exist_ok=False)
        with temporary.open("wb") as file:
            file.seek(_START)
            for part in chain([memoryview(_LENGTH.pack(len(header)) + header)], map(byte_view, pieces)):
                digest.update(part)
                file.write(part)
            file.seek(0)
            file.write(_MAGIC + digest.digest())
            file.flush()
            os.fsync(file.fileno())


def load(path: Path) -> tuple[dict[str, Any], dict[str, torch.Tensor]]:
    """Read the values and tensors (on the CPU) of a checkpoint. Raises RecordError as `verified` does."""
    values, tensors = verified(path)
    return values, {name: each.read() for name, each in tensors.items()}


def verified(path: Path) -> tuple[dict[str, Any], dict[str, StoredTensor]]:
    """Check a checkpoint, and return its values and the places of its tensors.

    Raises:
        RecordError: it cannot be read, is damaged, or is none.
    """
    with as_record_error("read", path, "is it there?"), path.open("rb") as file:
        start, digest = file.read(_START + _LENGTH.size), hashlib.sha256()
        if start.startswith(_PREFIX) and len(start) > len(_PREFIX):
            formats.require_known(path, {formats.KEY: start[len(_PREFIX)]}, "checkpoint")
        if not start.startswith(_READABLE) or len(start) < _START + _LENGTH.size:
            raise RecordError(f"{path} is no checkpoint of this version", _REMEDY)
        for part in chain([start[_START:]], iter(partial(file.read, _READ_BYTES), b"")):
            digest.update(part)
        if digest.digest() != start[len(_MAGIC) : _START]:
            raise RecordError(f"{path} is damaged: its checksum does not fit", _REMEDY)
        size, (length,) = file.tell(), _LENGTH.unpack_from(start, _START)
        file.seek(len(start))
        text = file.read(min(length, size))
    try:
        header = json.loads(text)
        return dict(header["values"]), _places(path, len(start) + length, size, header["tensors"])
    except (ValueError, KeyError, TypeError, RuntimeError, OverflowError) as error:
        raise RecordError(f"{path} is no checkpoint: {error}", _REMEDY) from error


def _places(path: Path, offset: int, size: int, listed: list[list[Any]]) -> dict[str, StoredTensor]:
    """Locate the listed tensors from `offset` on; ValueError unless they fill the rest of the file exactly."""
    tensors = {}
    for name, kind, shape in listed:
        if not all(type(side) is int and 0 <= side < 2**63 for side in shape):
            raise ValueError(f"{name} has the shape {shape}")
        tensors[str(name)] = StoredTensor(_DTYPES[kind], tuple(shape), path, offset)
        offset += math.prod(shape) * _DTYPES[kind].itemsize
        if offset > size:
            raise ValueError(f"{name} ends after byte {offset} of {size}")
    if offset != size:
        raise ValueError(f"{size - offset} bytes too many")
    return tensors
