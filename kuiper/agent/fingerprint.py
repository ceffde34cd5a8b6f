"""Fingerprints of data files: the one place that decides whether data is the same.

All of them rest on one walk of the file system. They differ in what they may read, and in what counts as a change:

    versions, block_hashes   Is a host's copy up to date? Stored in the copy's journal.
    input_digest             Has an input changed since an earlier run? Stored in inputs.json.
    cache_digests            Is a cache entry still valid? Stored as the entry's name.
    content_digest           Do hosts hold the same data set? Not stored.

A stored fingerprint must keep its value, or existing copies, results and caches are made again.
"""

from __future__ import annotations

import gzip
import hashlib
import json
import math
import os
import stat
import time
import unicodedata
import zipfile
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

BLOCK = 4 << 20
"""Bytes in one block of a copied file."""
OURS = ".kuiper-"
"""Prefix of kuiper's own files in a copy."""
NOT_COPIED = (".DS_Store", ".git", "__pycache__")
NOT_DATA = (
    "__MACOSX", "__pycache__", "@eaDir", "lost+found", "$RECYCLE.BIN", "System Volume Information", "Thumbs.db",
    "desktop.ini",
)  # fmt: skip
"""Entries that file managers and file systems leave in folders."""
MAX_FILES, MAX_BYTES, SMALL_BYTES = 1000, 1 << 30, 1 << 24
"""Limits on the files and bytes that one digest reads, and on the size of an input that is read but is no table."""
TABLES = (".csv", ".tsv", ".json", ".jsonl", ".parquet", ".pkl", ".txt")
GZIP = ".gz"


class Late(Exception):
    """The deadline passed before all files were seen."""


class File(NamedTuple):
    """A regular file. Its `name` does not depend on where the data lies."""

    name: str
    path: str
    status: os.stat_result


def is_data(name: str) -> bool:
    """Return True unless a folder's entry is hidden or was left by a tool."""
    return not name.startswith(".") and name not in NOT_DATA


def _walk(
    path: str,
    name: str,
    entries: Callable[[str], Iterable[str]],
    ignored: tuple[type[Exception], ...] = (),
    deadline: float = math.inf,
    above: tuple[tuple[int, int], ...] = (),
) -> Iterator[File]:
    """Yield a file, or the files below a folder in sorted order. Links are followed, except in cycles.

    Args:
        entries: returns the names to visit in a folder.
        ignored: errors that skip a path instead of ending the walk.
    """
    _check(deadline)
    try:
        status = os.stat(path)
        inode = status.st_dev, status.st_ino
        below = sorted(entries(path)) if stat.S_ISDIR(status.st_mode) and inode not in above else []
    except ignored:
        return
    if stat.S_ISREG(status.st_mode):
        yield File(name, path, status)
    for entry in below:
        yield from _walk(
            os.path.join(path, entry), os.path.join(name, entry), entries, ignored, deadline, (*above, inode)
        )


def _check(deadline: float) -> None:
    if time.monotonic() > deadline:
        raise Late


def _blocks(path: str, decompress: bool = False) -> Iterator[bytes]:
    with (gzip.open if decompress else open)(path, "rb") as file:
        yield from iter(lambda: file.read(BLOCK), b"")


def version_of(status: os.stat_result) -> list[int]:
    """Return the version of a file: its size, and its modification time in ns."""
    return [status.st_size, status.st_mtime_ns]


def versions(root: str, only: str = "") -> dict[str, list[int]]:
    """Return the version of each file that a copy of a folder has, by its relative path.

    Args:
        only: list just the entry of this name.
    """

    def entries(folder: str) -> list[str]:
        return [name for name in os.listdir(folder) if not name.startswith(OURS) and name not in NOT_COPIED]

    files = _walk(os.path.join(root, only), only, entries, (FileNotFoundError,))  # a dangling link, or no copy yet
    return {file.name: version_of(file.status) for file in files}


def versions_digest(files: Mapping[str, Sequence[int]]) -> str:
    """Return a digest of names and versions."""
    return hashlib.sha256(json.dumps(files, sort_keys=True).encode()).hexdigest()


def block_hashes(path: str) -> list[str]:
    """Return the hash of each block of a file; [] if it does not exist."""
    try:
        return [hashlib.sha256(block).hexdigest()[:32] for block in _blocks(path)]
    except FileNotFoundError:
        return []


def cache_digests(files: Iterable[tuple[str, os.stat_result]]) -> tuple[str, str]:
    """Return two digests of (path, status) pairs: of the sizes, and of the paths and versions."""
    sizes, state = hashlib.blake2b(digest_size=16), hashlib.blake2b(digest_size=16)
    for path, status in files:
        sizes.update(b"%d " % status.st_size)
        state.update(b"%b %d %d\0" % (os.fsencode(path), status.st_size, status.st_mtime_ns))
    return sizes.hexdigest(), state.hexdigest()


def input_files(path: str, name: str, deadline: float) -> list[File]:
    """List the readable files of an input. Each folder counts once, and kuiper's output below it does not count."""
    seen: set[str] = set()

    def entries(folder: str) -> Iterable[str]:
        names, real = os.listdir(folder), os.path.realpath(folder)
        is_output = ".code" in names or {"config.yaml", "ps"} <= set(names)  # a log_path or a run directory
        if real in seen or (seen and is_output):
            return ()
        seen.add(real)
        return filter(is_data, names)

    return list(_walk(path, name, entries, (OSError, ValueError), deadline))


def input_digest(files: Sequence[File]) -> str:
    """Return a digest of an input. Tables and then small files count by content, and the rest by version."""

    def is_table(file: File) -> bool:
        return len(files) <= 2 or os.path.splitext(file.path)[1].lower() in TABLES

    digest, files_left, bytes_left = hashlib.sha256(), MAX_FILES, MAX_BYTES
    for file in sorted(files, key=lambda file: (not is_table(file), file.name.count("/"), file.name)):
        version, size = str(file.status.st_mtime_ns), file.status.st_size
        if files_left and size <= bytes_left and (size <= SMALL_BYTES or is_table(file)):
            files_left, bytes_left = files_left - 1, bytes_left - size
            with suppress(OSError):
                content = hashlib.sha256()
                for block in _blocks(file.path):
                    content.update(block)
                version = content.hexdigest()
        digest.update(os.fsencode(f"{file.name}\0{size}\0{version}\0"))
    return digest.hexdigest()[:20]


def dataset_files(path: str, name: str, suffixes: Sequence[str], deadline: float) -> list[File]:
    """List the files that a data set reads at a path: all of them, or in folders those with one of `suffixes`.

    A folder counts once, however many links lead to it, as it does for the data set. A gzip file has the name of its
    content, and is left out if that is read beside it. Names are in Unicode's composed form, because file systems
    spell accents differently.

    Raises:
        OSError: one cannot be read.
    """
    seen: set[str] = set()

    def entries(folder: str) -> Iterable[str]:
        real = os.path.realpath(folder)
        if real in seen:
            return ()
        seen.add(real)
        folders, files = set(), set()
        with os.scandir(folder) as found:
            for entry in found:
                if os.path.isdir(entry) if entry.is_symlink() else entry.is_dir():
                    folders.add(entry.name)
                elif not suffixes or os.path.splitext(entry.name)[1].lower() in suffixes:
                    files.add(entry.name)
        return filter(is_data, folders | (files - {file + GZIP for file in files}))

    def plain(name: str) -> str:
        return unicodedata.normalize("NFC", name[: -len(GZIP)] if name.endswith(GZIP) else name)

    return [file._replace(name=plain(file.name)) for file in _walk(path, name, entries, deadline=deadline)]


def content_digest(files: Sequence[File], deadline: float) -> str:
    """Return a digest that ignores location, times and compression. Above MAX_BYTES, only names and sizes count."""
    digest, reads = hashlib.sha256(), sum(file.status.st_size for file in files) <= MAX_BYTES
    for name, path, status in sorted(files):
        digest.update(os.fsencode(name) + b"\0")
        for block in _content(path) if reads else [b"%d" % status.st_size]:
            _check(deadline)
            digest.update(block)
    return digest.hexdigest()[:12]


def _content(path: str) -> Iterable[bytes]:
    """Return the blocks of a file; for a zip archive such as .npz, the checksums of its members."""
    with suppress(zipfile.BadZipFile, NotImplementedError, ValueError), zipfile.ZipFile(path) as archive:
        members = sorted((one.filename, one.file_size, one.CRC) for one in archive.infolist())
        if members:  # other files may look like an empty archive by chance
            return [json.dumps(members).encode()]
    return _blocks(path, path.endswith(GZIP))
