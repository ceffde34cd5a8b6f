"""Atomic writes and locks, for small files that several commands use at the same time."""

import contextlib
import fcntl
import json
import signal
import threading
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path
from typing import Any

from kuiper.agent import files, processes
from kuiper.cluster.paths import state_folder
from kuiper.compat import formats
from kuiper.compat.formats import read_json as read_json
from kuiper.errors import ConflictError, KuiperError

WATCHER_MARKER = "KUIPER_WATCHER"
"""The environment variable that marks background watchers. Its value is their state folder."""
_REMEDY = "free space there, or choose a folder that this user may write to"


def write_new(path: Path, data: bytes) -> None:
    """Create a file.

    Raises:
        ConflictError: the file exists.
        KuiperError: the disk is full or the folder is read-only.
    """
    try:
        with open(path, "xb") as file:
            file.write(data)
    except FileExistsError:
        raise ConflictError(f"{path} exists", "give another path, or remove it first") from None
    except OSError as error:
        raise KuiperError(f"cannot write {path}: {error.strerror or error}", _REMEDY) from error


def write_bytes(path: Path, data: bytes, mode: int = 0o644) -> None:
    """Create or replace a file atomically: write a temporary file, sync, rename.

    Raises:
        KuiperError: the disk is full, or the folder is read-only or missing; an earlier file is unchanged.
    """
    try:
        files.write_bytes(str(path), data, mode)
    except OSError as error:
        raise KuiperError(f"cannot write {path}: {error.strerror or error}", _REMEDY) from error


def write_json(path: Path, value: Any) -> None:
    """Write indented JSON atomically."""
    write_bytes(path, (json.dumps(formats.stamped(path, value), indent=2) + "\n").encode())


def make_folder(path: Path) -> Path:
    """Make a folder and those above it.

    Raises:
        KuiperError: its parent is read-only, or a file has that name.
    """
    try:
        path.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise KuiperError(f"cannot make the folder {path}: {error.strerror or error}", _REMEDY) from error
    return path


@contextlib.contextmanager
def locked(path: Path) -> Iterator[None]:
    """Hold an exclusive lock on `path`; it ends with the block, or with this process."""
    make_folder(path.parent)
    try:
        file = open(path, "a")  # noqa: SIM115 - the lock is held while it is open
    except OSError as error:
        raise KuiperError(f"cannot lock {path}: {error.strerror or error}", _REMEDY) from error
    with file:
        try:
            _acquire(file.fileno())
        except OSError as error:
            raise KuiperError(
                f"cannot lock {path}: {error.strerror or error}",
                "its file system has no locks: set XDG_STATE_HOME to a folder on a local disk",
            ) from error
        yield


def _acquire(descriptor: int) -> None:
    """Wait for a lock. Suspended background watchers are continued meanwhile, since one of them may hold it."""
    with contextlib.suppress(BlockingIOError):
        return fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    acquired = threading.Event()

    def continue_watchers() -> None:
        while not acquired.wait(1.0):
            for who in processes.marked(**{WATCHER_MARKER: str(state_folder())}):
                if processes.suspended(who["pid"]):
                    processes.send(who, signal.SIGCONT)

    threading.Thread(target=continue_watchers, daemon=True).start()
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
    finally:
        acquired.set()


@contextmanager
def names_locked(names: Iterable[str]) -> Iterator[None]:
    """Lock job names, so that nobody else submits, resumes, moves or stops jobs of these names."""
    with ExitStack() as locks:
        for name in sorted(set(names)):  # sorted: two commands that share names cannot deadlock
            locks.enter_context(locked(state_folder() / "locks" / name))
        yield


def records_locked() -> AbstractContextManager[None]:
    """Lock the records of jobs: whoever saves what it saw of a job makes sure first that it was not moved."""
    return locked(state_folder() / "records.lock")
