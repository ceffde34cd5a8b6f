"""Undo what trial calls write to a job's work folder, which may hold the clients' state and the user's own logs.

Before a file first changes, a journal gets a copy of it, or a mark that it did not exist. The processes of a job share
the folder and the journal. Each holds a shared lock during its trial calls, and the files are put back under the
exclusive lock. If a process is killed in between, the next attempt puts them back.

All processes try the same client, and so would overwrite each other's files. They therefore take turns.
"""

import fcntl
import os
import shutil
import time
import zlib
from collections.abc import Collection, Iterator
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from typing import IO

from kuiper._base.file_use import FileUse, observing_files
from kuiper._base.scoped import assigned, pushed
from kuiper._base.user_code import write_guards

_JOURNAL = ".before-trial-calls"
_APPENDS = "appends"
"""Begins the mark of a file that a process really appends to. Undoing a trial's lines could remove its lines too."""
_PATIENCE = 30.0
"""The seconds that a process waits for its turns in all. Long trial calls then run at once, to start in time."""


class TrialWrites:
    """The part of one process.

    Args:
        top: the work folder.
        scratch: a folder of this process on the same file system.
        all_scratch: that folder of every process on this host.
    """

    def __init__(self, top: Path, scratch: Path, all_scratch: Collection[Path]) -> None:
        self._top, self._scratch, self._pid = top.resolve(), scratch, os.getpid()
        self._others = [each for each in all_scratch if each != scratch]
        self._journal = top.with_name(_JOURNAL)
        self._lock = self._journal.with_suffix(".lock")
        self._changed: dict[Path, bool] = {}  # True for a new file that stays.
        self._removes_new = False
        self._held: IO[bytes] | None = None  # the lock file, during trial calls
        self._has_turn, self._patience = False, _PATIENCE

    @contextmanager
    def guarding(self) -> Iterator[None]:
        """Undo the writes of all trial calls within a block."""
        for mark in self._scratch.glob(f"{_APPENDS}*"):
            mark.unlink()
        with pushed(write_guards, self._undoing), observing_files(self._note_real_call):
            yield

    @contextmanager
    def _undoing(self, removes_new: bool) -> Iterator[None]:
        """Put back the files that the user's code changes within a block. Blocks may be nested."""
        with (
            assigned(self, _removes_new=self._removes_new or removes_new),
            nullcontext() if self._held or os.getpid() != self._pid else self._journaling(),
        ):
            yield

    @contextmanager
    def _journaling(self) -> Iterator[None]:
        with open(self._lock, "a+b") as lock:
            _set_lock(lock, fcntl.LOCK_SH)
            self._held, self._has_turn = lock, False
            try:
                with observing_files(self._note_trial_call):
                    yield
            finally:
                self._held = None
                self._spare_files_in_use()
                if self._journal.exists():
                    if not self._has_turn:
                        _set_lock(lock, fcntl.LOCK_UN)
                        _set_lock(lock, fcntl.LOCK_EX)
                    self._put_back()

    def close(self) -> None:
        """Put back what a killed process has left. No other process may work in the folder."""
        self._put_back()
        self._lock.unlink(missing_ok=True)

    def _note_real_call(self, use: FileUse) -> None:
        if use.appends and self._others and not self._held:
            _append_mark(self._scratch, use.path).touch()

    def _note_trial_call(self, use: FileUse) -> None:
        if not use.writes or (use.appends and any(_append_mark(each, use.path).exists() for each in self._others)):
            return
        if (path := Path(use.path).resolve()).is_relative_to(self._top):  # Other jobs use what lies behind the links.
            if self._held and self._patience > 0 and not (use.appends or self._has_turn):
                self._wait_for_turn(self._held)
            for each in [*path.rglob("*")] if path.is_dir() else [path]:
                if not (each.is_symlink() or each.is_dir()):
                    self._changed.setdefault(each, not (self._removes_new or each.exists()))
                    self._save(each)

    def _wait_for_turn(self, lock: IO[bytes]) -> None:
        self._spare_files_in_use()
        _set_lock(lock, fcntl.LOCK_UN)
        while self._patience > 0:
            if _set_lock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB):
                self._has_turn = True
                return
            time.sleep(0.05)
            self._patience -= 0.05
        _set_lock(lock, fcntl.LOCK_SH)

    def _entry(self, path: Path) -> Path:
        return self._journal / path.relative_to(self._top)

    def _save(self, path: Path) -> None:
        """Add a file to the journal, unless another process has done so. A link there marks a new file."""
        entry, copy = self._entry(path), self._scratch / "saved"
        entry.parent.mkdir(parents=True, exist_ok=True)
        with suppress(FileExistsError):
            if not path.exists():
                entry.symlink_to("absent")
            elif path.is_file() and not os.path.lexists(entry):
                copy.unlink(missing_ok=True)
                _copy(path, copy)
                os.link(copy, entry)
        copy.unlink(missing_ok=True)

    def _spare_files_in_use(self) -> None:
        """Leave the files that are still open, such as a logger's, and the new ones that stay."""
        open_files = set()
        for number in os.listdir("/dev/fd") if self._changed else ():
            with suppress(OSError):
                open_files.add(_identity(os.fstat(int(number))))
        while self._changed:
            path, stays = self._changed.popitem()
            with suppress(OSError):
                if stays or _identity(path.stat()) in open_files:
                    self._entry(path).unlink()

    def _put_back(self) -> None:
        for entry in list(self._journal.rglob("*")):
            path = self._top / entry.relative_to(self._journal)
            if entry.is_symlink() and not path.is_dir():
                path.unlink(missing_ok=True)
            elif entry.is_file():
                path.parent.mkdir(parents=True, exist_ok=True)
                _copy(entry, path)
        shutil.rmtree(self._journal, ignore_errors=True)


def _append_mark(scratch: Path, path: str) -> Path:
    return scratch / f"{_APPENDS}-{zlib.crc32(os.fsencode(path)):08x}"


def _set_lock(file: IO[bytes], operation: int) -> bool:
    """Return False if another process is in the way. Some network file systems have no locks."""
    try:
        fcntl.lockf(file, operation)
    except OSError as error:
        return not isinstance(error, BlockingIOError | PermissionError)
    return True


def _identity(status: os.stat_result) -> tuple[int, int]:
    return status.st_dev, status.st_ino


def _copy(source: Path, target: Path) -> None:
    """Copy a file with its times, in such a way that the job does not count as having read it."""
    status = source.stat()
    with open(source, "r+b") as reader, open(target, "wb") as writer:
        shutil.copyfileobj(reader, writer)
    for path in (source, target):
        os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))
    os.chmod(target, status.st_mode)
