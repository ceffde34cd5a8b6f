"""A checkpoint on disk: named tensors and plain values in one file, checked before anything in it is used.

    8 bytes    magic number, with the version of the format
    32 bytes   SHA-256 of all that follows
    8 bytes    length of the header, little endian
    header     JSON: {"values": ..., "tensors": [[name, dtype, shape], ...]}
    tensors    their bytes, one after the other, in the header's order

Nothing is ever unpickled, and sizes in the header are checked before memory is allocated.
"""

from __future__ import annotations

import hashlib
import json
import math
import struct
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import torch

from kuiper.compat import formats
from kuiper.errors import RecordError
from kuiper.record.atomic import write_parts

_PREFIX = b"kuiper\x02"
_MAGIC = _PREFIX + bytes([formats.VERSIONS["checkpoint"]])
_LENGTH = struct.Struct("<Q")
_START = len(_MAGIC) + hashlib.sha256().digest_size
_DTYPES = {
    name: getattr(torch, name)
    for name in ("float64", "float32", "float16", "bfloat16", "int64", "int32", "uint8", "bool")
}
_REMEDY = "delete it: the checkpoint before it is used"


def save(path: Path, values: Mapping[str, Any], tensors: Mapping[str, torch.Tensor]) -> None:
    """Write a checkpoint atomically.

    Args:
        values: plain builtins; floats come back with the same bits.
        tensors: of any shape and device, of a dtype that torch has a fixed size for.

    Raises:
        RecordError: it cannot be written; an earlier file of that name is unchanged.
    """
    parts: list[bytes | memoryview] = []
    listed = []
    for name, tensor in tensors.items():
        listed.append([name, str(tensor.dtype).removeprefix("torch."), list(tensor.shape)])
        flat = tensor.detach().cpu().contiguous().reshape(-1)
        parts.append(flat.view(torch.uint8).numpy().data)
    header = json.dumps({"values": values, "tensors": listed}).encode()
    parts[:0] = [_LENGTH.pack(len(header)), header]
    digest = hashlib.sha256()
    for part in parts:
        digest.update(part)
    write_parts(path, [_MAGIC, digest.digest(), *parts])


def load(path: Path) -> tuple[dict[str, Any], dict[str, torch.Tensor]]:
    """Read the values and tensors (on the CPU) of a checkpoint.

    Raises:
        RecordError: it cannot be read, is damaged, or is none.
    """
    try:
        data = bytearray(path.read_bytes())
    except OSError as error:
        raise RecordError(f"cannot read {path}: {error.strerror or error}", "is it there?") from error
    if data.startswith(_PREFIX) and len(data) > len(_PREFIX):
        formats.require_known(path, {formats.KEY: data[len(_PREFIX)]}, "checkpoint")
    if data[: len(_MAGIC)] != _MAGIC or len(data) < _START + _LENGTH.size:
        raise RecordError(f"{path} is no checkpoint of this version", _REMEDY)
    if hashlib.sha256(memoryview(data)[_START:]).digest() != data[len(_MAGIC) : _START]:
        raise RecordError(f"{path} is damaged: its checksum does not fit", _REMEDY)
    (length,) = _LENGTH.unpack_from(data, _START)
    begin = _START + _LENGTH.size
    try:
        header = json.loads(data[begin : begin + length])
        return dict(header["values"]), _tensors(data, begin + length, header["tensors"])
    except (ValueError, KeyError, TypeError, RuntimeError, OverflowError) as error:
        raise RecordError(f"{path} is no checkpoint: {error}", _REMEDY) from error


def _tensors(data: bytearray, offset: int, listed: list[list[Any]]) -> dict[str, torch.Tensor]:
    """Read the listed tensors from `offset` on; ValueError unless they fill the rest of the file exactly."""
    tensors = {}
    for name, kind, shape in listed:
        dtype = _DTYPES[kind]
        if not all(type(size) is int and size >= 0 for size in shape):
            raise ValueError(f"{name} has the shape {shape}")
        count = math.prod(shape)
        end = offset + count * dtype.itemsize
        if end > len(data):
            raise ValueError(f"{name} ends after byte {end} of {len(data)}")
        flat = torch.empty(count, dtype=dtype)  # aligned, as the bytes in the file may not be
        if count:
            flat.copy_(torch.frombuffer(data, dtype=dtype, count=count, offset=offset))
        tensors[str(name)] = flat.reshape(shape)
        offset = end
    if offset != len(data):
        raise ValueError(f"{len(data) - offset} bytes too many")
    return tensors
