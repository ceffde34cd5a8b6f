"""The states of all nodes of a process: in memory up to a limit, and otherwise in files that checkpoints share.

A file is written once and never changed, and its name ends with its checksum. It has a temporary name until a
checkpoint lists it. A large state has a file of its own, and small ones share files.
"""

import math
import os
import zlib
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

import torch
from torch import Tensor

from kuiper._base.memory.allocator import trim
from kuiper.agent.fetch import STATE_FILE
from kuiper.boundary.state import is_sole_owner
from kuiper.record.atomic import as_record_error

LARGE_BYTES, SHARED_FILE_BYTES = 1 << 17, 1 << 21
"""The size from which a state gets its own file, and the size at which a file of smaller states is full."""
_TRIM_BYTES = 1 << 28
"""Replaced and spilled states leave holes in the heap, so it is trimmed whenever so many bytes have been added."""
Pieces = Sequence[bytes | bytearray | Tensor]
"""The parts of a state. In a file, each begins at a multiple of 8 bytes from the first."""


@dataclass(eq=False, slots=True)
class Version:
    """One value of a node's state. It has `pieces` if it is in memory, and a `file` if it is on disk."""

    size: int
    pieces: Pieces | None = None
    file: StateFile | None = None
    offset: int = 0

    def read(self) -> bytearray:
        """Return a copy of its bytes. Raises RecordError if its file is gone."""
        if self.pieces is not None:
            return joined(self.pieces)
        self.read_file(memoryview(data := bytearray(self.size)))
        return data

    def read_file(self, target: memoryview) -> None:
        assert self.file is not None
        read_into(target, self.file.path, self.offset)


@dataclass(eq=False)
class StateFile:
    """A file of `size` bytes, of which `used` belong to the `versions` that nodes still have."""

    name: str
    path: Path
    size: int
    used: int = 0
    versions: set[Version] = field(default_factory=set)

    @property
    def is_temporary(self) -> bool:
        return self.path.name != self.name

    def add(self, version: Version, offset: int) -> None:
        version.file, version.offset = self, offset
        self.versions.add(version)
        self.used += version.size


class StateStore:
    """Holds versions until they are discarded. Methods that write raise RecordError if the disk is full.

    No version displaces another from memory: selection is mostly random, so recent use says little about the next.

    Attributes:
        folder: of the checkpoints. Without one, everything stays in memory.
        limit, in_memory: the allowed and the current bytes in the memory of the host and the GPU together.
    """

    def __init__(self, folder: Path | None = None, limit: float = math.inf) -> None:
        self.folder, self.limit, self.in_memory = folder, limit, 0
        self._files: dict[str, StateFile] = {}
        self._waiting: dict[Version, None] = {}  # small versions beyond the limit, until they fill a file
        self._waiting_bytes = self._untrimmed = 0
        self._pinned: set[Version] = set()
        self._outdated: list[Version] = []  # pinned versions that were discarded

    def add(self, pieces: Pieces) -> Version:
        """Store a new version. It takes over the tensor objects, and copies those whose memory has other users."""
        version = Version(_size(pieces), pieces)
        self._untrimmed += version.size
        if self._untrimmed > _TRIM_BYTES:
            self._untrimmed = 0
            trim()
        if self.folder is None or self.in_memory + version.size <= self.limit:
            version.pieces = [_unshared(each) if isinstance(each, Tensor) else each for each in pieces]
            self.in_memory += version.size
        else:
            self._spill(version)
        return version

    def add_stored(self, path: Path, offset: int, size: int) -> Version:
        """Return the version at a place in a verified file. It is read only if that is not a file of this store."""
        if path.parent != self.folder or not STATE_FILE.fullmatch(path.name):
            read_into(memoryview(data := bytearray(size)), path, offset)
            return self.add([data])
        if path.name not in self._files:
            self._files[path.name] = StateFile(path.name, path, path.stat().st_size)
        self._files[path.name].add(version := Version(size), offset)
        return version

    def edit(self, version: Version | None) -> list[Tensor]:
        """Return the tensors of a version for changes in place, which make it unwritten; [] if that is not possible."""
        if version is None or version in self._pinned:
            return []
        tensors = [each for each in version.pieces or () if isinstance(each, Tensor)]
        if tensors:
            self._leave_file(version)
        return tensors

    def discard(self, version: Version | None) -> None:
        """Release a version that its node no longer needs."""
        if version is None:
            return
        if version in self._pinned:
            return self._outdated.append(version)
        if version in self._waiting:
            del self._waiting[version]
            self._waiting_bytes -= version.size
        elif version.pieces is not None:
            self.in_memory -= version.size
        version.pieces = None
        self._leave_file(version)

    def pin(self, versions: Iterable[Version]) -> None:
        """Keep some versions unchanged until the next call, for a checkpoint that is written later."""
        self._pinned, outdated, self._outdated = set(versions), self._outdated, []
        for version in outdated:
            self.discard(version)

    @contextmanager
    def saving(self, versions: Collection[Version]) -> Iterator[None]:
        """Put versions on disk for a block that writes their checkpoint. After an error, `prune` frees that space."""
        self._write_waiting()
        unwritten = [each for each in versions if each.file is None]
        try:
            for group in _grouped(unwritten):
                self._write(group)
            for file in {each.file for each in versions}:
                if file is not None and file.is_temporary:
                    with as_record_error("write", file.path), file.path.open("rb+") as opened:
                        os.utime(file.path)  # This shows the agent that a stopping process makes progress.
                        os.fsync(opened.fileno())
                        file.path = file.path.rename(file.path.with_name(file.name))
            yield
        except Exception:
            for version in unwritten:
                self._leave_file(version)
            raise

    def prune(self, listed: Collection[str]) -> None:
        """Delete the files that no node needs, except those that checkpoints have `listed`."""
        for path in self.folder.glob("*.state") if self.folder else ():
            if path.name not in listed and path.name not in self._files:
                path.unlink(missing_ok=True)

    def close(self) -> None:
        """Delete the temporary files, including those of a killed process, and the folder if it is then empty."""
        with suppress(OSError):
            if self.folder:
                for path in self.folder.glob(".*.state.tmp"):
                    path.unlink()
                self.folder.rmdir()

    def _spill(self, version: Version) -> None:
        if version.size >= LARGE_BYTES:
            self._write([version])
            version.pieces = None
            return
        self._wait(version)
        if self._waiting_bytes >= SHARED_FILE_BYTES:
            self._write_waiting()

    def _wait(self, version: Version) -> None:
        version.pieces, self._waiting[version] = [version.read()], None
        self._waiting_bytes += version.size

    def _write_waiting(self) -> None:
        if self._waiting:
            self._write(self._waiting)
        for version in self._waiting:
            version.pieces = None
        self._waiting, self._waiting_bytes = {}, 0

    def _write(self, versions: Collection[Version]) -> None:
        assert self.folder is not None
        token, checksum = os.urandom(8).hex(), 0
        path = self.folder / f".{token}.state.tmp"
        with as_record_error("write the state of clients to", self.folder):
            self.folder.mkdir(exist_ok=True)
            try:
                with path.open("xb") as opened:
                    for buffer in map(Version.read, versions):
                        checksum = zlib.crc32(buffer, checksum)
                        opened.write(buffer)
                    with suppress(AttributeError, OSError):  # Linux starts to write now, so a stop has less to sync.
                        os.posix_fadvise(opened.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            except OSError:
                path.unlink(missing_ok=True)
                raise
        name = f"{token}-{checksum:08x}.state"
        file = self._files[name] = StateFile(name, path, sum(each.size for each in versions))
        for version in versions:
            file.add(version, file.used)

    def _leave_file(self, version: Version) -> None:
        """Take a version out of its file. If that is then mostly unused, its other versions leave too."""
        if (file := version.file) is None:
            return
        file.versions.remove(version)
        file.used, version.file = file.used - version.size, None
        if 2 * file.used > file.size:
            return
        for other in file.versions:
            if other.pieces is None:
                self._wait(other)
            other.file = None
        del self._files[file.name]
        if file.is_temporary:
            file.path.unlink(missing_ok=True)
        if self._waiting_bytes >= SHARED_FILE_BYTES:
            self._write_waiting()


def byte_view(tensor: Tensor) -> memoryview:
    """Return the bytes of a tensor. They are its own memory if it is contiguous and on the CPU."""
    return tensor.detach().cpu().contiguous().reshape(-1).view(torch.uint8).numpy().data


def read_into(target: memoryview, path: Path, offset: int) -> None:
    """Fill a buffer from a place in a file, or raise RecordError."""
    with as_record_error("read", path, "is it there?"), path.open("rb") as file:
        file.seek(offset)
        if file.readinto(target) != len(target):
            raise OSError("it has become shorter")


def joined(pieces: Pieces) -> bytearray:
    """Return a copy of the bytes of a state."""
    data, end = bytearray(_size(pieces)), 0
    for each in pieces:
        start = end + -end % 8
        if not isinstance(each, Tensor):
            end = start + len(each)
            data[start:end] = each
        elif (end := start + each.nbytes) > start:
            torch.frombuffer(data, dtype=each.dtype, count=each.numel(), offset=start).view(each.shape).copy_(each)
    return data


def _size(pieces: Pieces) -> int:
    size = 0
    for each in pieces:
        size += -size % 8 + (each.nbytes if isinstance(each, Tensor) else len(each))
    return size


def _grouped(versions: Iterable[Version]) -> Iterator[list[Version]]:
    """Divide versions among files."""
    small, size = [], 0
    for version in versions:
        if version.size >= LARGE_BYTES:
            yield [version]
            continue
        small.append(version)
        if (size := size + version.size) >= SHARED_FILE_BYTES:
            yield small
            small, size = [], 0
    if small:
        yield small


def _unshared(tensor: Tensor) -> Tensor:
    """Return a tensor itself if it is like a new one and no other tensor or array uses its memory, or else a copy."""
    if tensor.nbytes >= LARGE_BYTES and is_sole_owner(tensor):
        return tensor.view(-1).view(tensor.shape)  # Dimensions of size 1 get the usual strides.
    return tensor.clone(memory_format=torch.contiguous_format)
