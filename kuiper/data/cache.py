"""A disk cache for the results of passes over a dataset: statistics, and decoded samples that are memory-mapped."""

import fcntl
import json
import logging
import os
import shutil
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from logging.handlers import BufferingHandler
from pathlib import Path
from typing import Any

import numpy as np

from kuiper._base.user_code import failed_call
from kuiper.agent.fingerprint import cache_digests
from kuiper.data.progress import Progress
from kuiper.data.source import digest_of
from kuiper.errors import SpecError
from kuiper.files.numerals import parse_bytes

log = logging.getLogger(__name__)

FORMAT = 4
"""Part of every entry's name. Raise it when the files of an entry, or the way that they are computed, change."""
LIMIT, DEFAULT_LIMIT = "KUIPER_CACHE_LIMIT", "50GB"
_INDEX = "entry.json"
_REMEDY = "set the environment variable KUIPER_CACHE to a writable folder with enough space"


class Entry:
    """Named arrays that grow block by block, and JSON values.

    Args:
        folder: holds the arrays; None keeps them in memory.
    """

    def __init__(self, folder: Path | None = None) -> None:
        self.values: dict[str, Any] = {}
        self._folder = folder
        self._blocks: dict[str, list[np.ndarray]] = {}
        self._layouts: dict[str, tuple[str, list[int]]] = {}  # dtype and shape

    def append(self, name: str, block: np.ndarray) -> None:
        """Extend an array along its first axis. Types are promoted as by `numpy.concatenate`."""
        dtype, shape = self._layouts.get(name, (block.dtype.str, [0, *block.shape[1:]]))
        if list(block.shape[1:]) != shape[1:]:
            raise ValueError(f"samples have the shapes {shape[1:]} and {list(block.shape[1:])}")
        common = np.promote_types(dtype, block.dtype)
        if self._folder is None:
            self._blocks.setdefault(name, []).append(block)
        else:
            parts = [block]
            if shape[0] and common != dtype:
                parts[:0] = np.array_split(self[name], 1 + (self[name].nbytes >> 24))
                (self._folder / name).unlink()
            with (self._folder / name).open("ab") as file:
                file.writelines(part.astype(common, copy=False).tobytes() for part in parts)
            self._blocks.pop(name, None)
        self._layouts[name] = common.str, [shape[0] + len(block), *shape[1:]]

    def __contains__(self, name: str) -> bool:
        return name in self._layouts

    def __getitem__(self, name: str) -> np.ndarray:
        """Return an array. Those on disk are mapped read-only, so that all processes share their pages."""
        dtype, shape = self._layouts[name]
        if 0 in shape:
            return np.empty(shape, dtype)
        if name not in self._blocks and self._folder is not None:
            with (self._folder / name).open("rb") as file:
                with suppress(OSError):  # the mapping keeps this lock, which tells `_evict` that the entry is in use
                    fcntl.flock(file, fcntl.LOCK_SH)
                self._blocks[name] = [np.asarray(np.memmap(file, dtype, "r", shape=tuple(shape)))]
        if len(self._blocks[name]) > 1:
            self._blocks[name] = [np.concatenate(self._blocks[name])]
        return self._blocks[name][0]

    def digest(self, name: str) -> str:
        """Return the digest of an array's whole contents."""
        digests = self.values.setdefault("digests", {})
        if name not in digests:
            digests[name] = array_digest(self[name])
        return str(digests[name])

    def save(self, folder: Path) -> None:
        """Flush the arrays and write the index that makes the folder a complete entry."""
        for name in self._layouts:
            self.digest(name)
            with (folder / name).open("ab") as file:
                os.fsync(file.fileno())
        (folder / _INDEX).write_text(json.dumps({"values": self.values, "layouts": self._layouts}))

    @classmethod
    def load(cls, folder: Path) -> Entry:
        """Map all arrays of a saved entry; they stay readable if the folder is removed later."""
        entry, index = cls(folder), json.loads((folder / _INDEX).read_text())
        entry.values, entry._layouts = index["values"], index["layouts"]
        entry._blocks = {name: [entry[name]] for name in entry._layouts}
        return entry


def cache_folder() -> Path:
    """Return $KUIPER_CACHE, or `kuiper/datasets` in the user's cache folder."""
    default = Path(os.environ.get("XDG_CACHE_HOME") or "~/.cache", "kuiper", "datasets")
    return Path(os.environ.get("KUIPER_CACHE") or default).expanduser()


def cached(settings: Sequence[object], state: str, build: Callable[[Entry], None]) -> Entry:
    """Return a cache entry. One process builds it while the others wait; its warnings are repeated on each use.

    Args:
        settings: the dataset's path and all parameters that the entry depends on.
        state: digest of the input files, from `file_state`. A new state replaces the entry of an old one.
        build: fills an empty entry.

    Raises:
        SpecError: the entry cannot be written, or the size limit is not a size.
    """
    limit = _limit()
    home = cache_folder() / f"v{FORMAT}-{digest_of(*map(str, settings))}"
    if entry := _reuse(home / state):
        return entry
    try:
        with _locked(home) as folder:
            entry = _reuse(folder / state) or _build(folder / state, build)
            _evict(home.parent, limit)
            return entry
    except OSError as error:
        if failed_call(error):
            raise
        raise SpecError(f"cannot write the cache in {home.parent}: {error}", _REMEDY, key="dataset") from error


def _limit() -> float:
    """Return the size limit of the cache in bytes."""
    text = os.environ.get(LIMIT) or DEFAULT_LIMIT
    limit = float("inf") if text == "none" else parse_bytes(text)
    if limit is None:
        raise SpecError(f"the environment variable {LIMIT} is {text!r}", "set it to a size such as 200GB, or to none")
    return limit


def _evict(cache: Path, limit: float) -> None:
    """Remove the least recently used entries until the cache is within its limit, except those that are in use."""
    folders = []
    for pattern in ("[0-9a-f]*", _partial_prefix() + "*"):
        for folder in cache.glob(f"v[0-9]*-*/{pattern}"):
            with suppress(OSError):  # removed meanwhile
                if (folder.parent / "lock").exists():
                    size = sum(file.stat().st_size for file in folder.iterdir())
                    folders.append((folder.stat().st_mtime, size, folder))
    total = sum(size for _, size, _ in folders)
    for _, size, folder in sorted(folders):
        if total <= limit:
            return
        with suppress(OSError), ExitStack() as locks:  # it is being built, is mapped, or belongs to another user
            for path in (folder.parent / "lock", *folder.iterdir()):
                fcntl.flock(locks.enter_context(path.open("r+b")), fcntl.LOCK_EX | fcntl.LOCK_NB)
            shutil.rmtree(folder)
            total -= size


def file_state(files: Sequence[str | Path]) -> tuple[str, str]:
    """Return two digests of files: of their sizes, and of their paths, sizes and modification times.

    Raises:
        SpecError: a file is missing.
    """
    return cache_digests(_statuses(files))


def _statuses(files: Sequence[str | Path]) -> Iterator[tuple[str, os.stat_result]]:
    progress = Progress("checking files", len(files))
    for file in files:
        try:
            yield str(file), os.stat(file)
        except OSError as error:
            raise SpecError(f"{file} cannot be read: {error.strerror}", "restore the file", key="dataset") from error
        progress.advance(1)


def array_digest(array: np.ndarray) -> str:
    """Return the digest of an array, which is read in blocks."""
    return digest_of(*np.array_split(array, 1 + (array.nbytes >> 24)))


def _reuse(folder: Path) -> Entry | None:
    try:
        entry = Entry.load(folder)
    except OSError, ValueError, KeyError:  # missing or damaged
        return None
    with suppress(OSError):  # the cache may be read-only
        os.utime(folder)
    for warning in entry.values["warnings"]:
        log.warning("%s", warning)
    return entry


def _build(folder: Path, build: Callable[[Entry], None]) -> Entry:
    warnings, package = BufferingHandler(1000), logging.getLogger("kuiper")
    warnings.setLevel(logging.WARNING)
    with tempfile.TemporaryDirectory(prefix=_partial_prefix(), dir=folder.parent) as partial:
        entry = Entry(Path(partial))
        package.addHandler(warnings)
        try:
            build(entry)
        finally:
            package.removeHandler(warnings)
        entry.values["warnings"] = [record.getMessage() for record in warnings.buffer]
        entry.save(Path(partial))
        entry = Entry.load(Path(partial))
        for outdated in folder.parent.glob("[0-9a-f]*"):
            if outdated != folder or not _reuse(folder):  # without locks, another process may have been first
                shutil.rmtree(outdated, ignore_errors=True)
        with suppress(OSError):
            os.rename(partial, folder)
    return entry


@contextmanager
def _locked(home: Path) -> Iterator[Path]:
    """Lock and yield a folder of the cache, or a temporary one if the cache is not writable."""
    try:
        home.mkdir(parents=True, exist_ok=True)
        lock = (home / "lock").open("a")
    except OSError as error:
        log.warning("dataset: nothing is cached in %s (%s); %s", home.parent, error.strerror, _REMEDY)
        with tempfile.TemporaryDirectory(prefix="kuiper-", ignore_cleanup_errors=True) as temporary:
            yield Path(temporary)
        return
    with lock:
        with suppress(OSError):  # on a file system without locks, each process builds the entry
            fcntl.flock(lock, fcntl.LOCK_EX)
            # Left by killed processes. Locks of some network file systems do not reach other hosts.
            for abandoned in home.glob(_partial_prefix() + "*"):
                shutil.rmtree(abandoned, ignore_errors=True)
        yield home


def _partial_prefix() -> str:
    return f"partial-{os.uname().nodename}+"
