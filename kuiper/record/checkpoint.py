"""A checkpoint on disk: named tensors and plain values in one file, checked before anything in it is used.

    8 bytes    magic number, with the version of the format
    32 bytes   SHA-256 of all that follows
    8 bytes    length of the header, little endian
    header     JSON: {"values": ..., "tensors": [[name, dtype, shape], ...], "files": [name, ...]}
    tensors    their bytes, one after the other, in the header's order

The states of nodes are in the listed files of the same folder (see `state_store`). Such a tensor has no bytes here.
Its entry has a fourth item, with [index of the file, offset] for each of its rows.

Nothing is ever unpickled, and sizes in the header are checked before memory is allocated. Files are written and read
in pieces, so a checkpoint may be larger than the memory.
"""

import hashlib
import json
import math
import os
import struct
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any

import torch

from kuiper.agent.fetch import is_intact_state
from kuiper.boundary.state import DTYPES
from kuiper.compat import formats
from kuiper.errors import RecordError
from kuiper.record.atomic import as_record_error, replacing
from kuiper.record.state_store import StateStore, Version, byte_view, read_into

NODES = "state of node "
"""With the id of a node, the name of the tensor that holds what the user's code keeps for it."""
_PREFIX = b"kuiper\x02"
_MAGIC = _PREFIX + bytes([formats.VERSIONS["checkpoint"]])
_READABLE = tuple(_PREFIX + bytes([version]) for version in range(1, _MAGIC[-1] + 1))
_LENGTH = struct.Struct("<Q")
_START = len(_MAGIC) + hashlib.sha256().digest_size
_REMEDY = "delete it: the checkpoint before it is used"
_READ_BYTES = 1 << 22


@dataclass(frozen=True)
class TensorRows:
    """A tensor whose rows are versions in a `StateStore`."""

    dtype: torch.dtype
    shape: tuple[int, ...]
    versions: Sequence[Version]


@dataclass(frozen=True)
class StoredTensor:
    """A tensor of a verified checkpoint. It is at `offset` in that file, unless its rows have `places` in others."""

    dtype: torch.dtype
    shape: tuple[int, ...]
    path: Path
    offset: int
    places: Sequence[tuple[Path, int]] = ()

    def read(self) -> torch.Tensor:
        """Return the whole tensor."""
        return torch.stack(list(self.rows())) if self.places else self._read(self.shape, self.path, self.offset)

    def rows(self) -> Iterator[torch.Tensor]:
        """Iterate over the first dimension."""
        return (self._read(self.shape[1:], *place) for place in self._row_places())

    def add_to(self, store: StateStore) -> list[Version]:
        """Add each row to a store."""
        return [store.add_stored(*place, self.row_bytes) for place in self._row_places()]

    @property
    def row_bytes(self) -> int:
        return math.prod(self.shape[1:]) * self.dtype.itemsize

    def _row_places(self) -> Sequence[tuple[Path, int]]:
        return self.places or [(self.path, self.offset + index * self.row_bytes) for index in range(self.shape[0])]

    def _read(self, shape: tuple[int, ...], path: Path, offset: int) -> torch.Tensor:
        tensor = torch.empty(shape, dtype=self.dtype)
        read_into(byte_view(tensor), path, offset)
        return tensor


def save(path: Path, values: Mapping[str, Any], tensors: Mapping[str, torch.Tensor | TensorRows]) -> None:
    """Write a checkpoint atomically.

    Args:
        values: plain builtins; floats come back with the same bits.
        tensors: of any shape and device, with one of `DTYPES`. `TensorRows` must be on
            disk, see `StateStore.saving`.

    Raises:
        RecordError: it cannot be written; an earlier file of that name is unchanged.
    """
    files: dict[str, int] = {}

    def place(version: Version) -> tuple[int, int]:
        assert version.file is not None
        return files.setdefault(version.file.name, len(files)), version.offset

    listed = []
    for name, each in tensors.items():
        places = [list(map(place, each.versions))] if isinstance(each, TensorRows) else []
        if (dtype := str(each.dtype).removeprefix("torch.")) not in DTYPES:
            raise RecordError(f"a checkpoint cannot hold {name}, of dtype {dtype}", f"use one of {', '.join(DTYPES)}")
        listed.append([name, dtype, list(each.shape), *places])
    header = json.dumps({"values": values, "tensors": listed, "files": list(files)}).encode()
    pieces = [each for each in tensors.values() if not isinstance(each, TensorRows)]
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


def verified(
    path: Path, is_intact: Callable[[str], bool] = is_intact_state
) -> tuple[dict[str, Any], dict[str, StoredTensor]]:
    """Check a checkpoint, and return its values and the places of its tensors. `is_intact` checks a state file.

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
        files = [path.with_name(name) for name in header.get("files", ())]
        values, tensors = dict(header["values"]), _places(path, len(start) + length, size, header["tensors"], files)
        sizes = {file: file.stat().st_size for file in files if is_intact(str(file))}
        _require_states(values, tensors, sizes)
    except (ValueError, LookupError, TypeError, AttributeError, RuntimeError, OverflowError, OSError) as error:
        raise RecordError(f"{path} is no checkpoint: {error}", _REMEDY) from error
    return values, tensors


def _require_states(values: Mapping[str, Any], tensors: Mapping[str, StoredTensor], sizes: Mapping[Path, int]) -> None:
    """Raise RecordError unless all rows lie within the intact state files, whose `sizes` are given."""
    damaged: dict[str, Path] = {}
    for name, tensor in tensors.items():
        for index, (file, offset) in enumerate(tensor.places):
            if not 0 <= offset <= sizes.get(file, -1) - tensor.row_bytes:
                damaged[name.partition(NODES)[2] or str(values["work"]["trained"][index])] = file
    if damaged:
        nodes = ", ".join(list(damaged)[:10]) + (f" and {len(damaged) - 10} more" if len(damaged) > 10 else "")
        raise RecordError(f"the state of node {nodes} is missing or damaged ({min(damaged.values())})", "restore it")


def _places(path: Path, offset: int, size: int, listed: list[list[Any]], files: list[Path]) -> dict[str, StoredTensor]:
    """Locate the listed tensors from `offset` on; ValueError unless they fill the rest of the file exactly."""
    tensors = {}
    for name, kind, shape, *rows in listed:
        places = [(files[index], int(start)) for index, start in chain(*rows)]
        if not all(type(side) is int and 0 <= side < 2**63 for side in shape) or (rows and len(places) != shape[0]):
            raise ValueError(f"{name} has the shape {shape}")
        tensors[str(name)] = StoredTensor(DTYPES[kind], tuple(shape), path, offset, places)
        offset += 0 if rows else math.prod(shape) * DTYPES[kind].itemsize
        if offset > size:
            raise ValueError(f"{name} ends after byte {offset} of {size}")
    if offset != size:
        raise ValueError(f"{size - offset} bytes too many")
    return tensors
