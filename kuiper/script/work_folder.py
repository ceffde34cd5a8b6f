"""A job's own copy of the project, below its run directory.

The copies' access times are dated back, which later tells the files that the job has read, in any language.
"""

from __future__ import annotations

import json
import os
import shutil
import stat
import zlib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import TypedDict

from kuiper.agent.inputs import expanded
from kuiper.identity.code_digest import LAYOUT
from kuiper.script.sources import matching_files

WORK, PROJECT = "work", "project"
WRITTEN = "written.json"
"""The file of a process that lists what the job has left in its work folder."""
IN_SNAPSHOT = "spec"
"""The folder of a snapshot that holds the project."""
LARGE_BYTES = 1 << 20
_DAY = 86_400 * 10**9


class Layout(TypedDict):
    """The project of a snapshot. Paths are relative to the project's folder."""

    start: str  # the spec's folder
    files: list[str]
    executables: list[str]
    folders: list[str]  # those without files
    specs: list[str]
    left_out: list[str]  # some of the files that stayed on the submitter


class WorkFolder:
    """The work folder of one run on one host.

    Args:
        data: the path of each shared file or folder on this host, by its path from the spec's folder.

    Attributes:
        root, start: the copies of the project's folder, and of the spec's folder.
    """

    def __init__(self, run_dir: Path, snapshot: Path, data: Mapping[str, str]) -> None:
        self.layout: Layout = json.loads((snapshot / LAYOUT).read_bytes())
        self._source, self._data, self._top = snapshot / IN_SNAPSHOT, data, run_dir / WORK
        levels = [Path(os.path.normpath(Path(self.layout["start"], name))).parts.count("..") for name in data]
        self.root = self._top.joinpath(*[PROJECT] * max([1, *levels]))  # `../data` stays in the run directory
        self.start = Path(os.path.normpath(self.root / self.layout["start"]))
        self.start_name = os.path.relpath(self.start, self._top)
        self._copies: dict[str, os.stat_result] = {}
        self._links: list[Path] = []
        self._records_access = False
        self.is_owner = False

    def create(self, attempt: str, read_for_scores: Sequence[str]) -> None:
        """Make a fresh copy, unless another process of this attempt does so.

        Args:
            read_for_scores: globs of the files to leave out, or the job would read an earlier run's scores.
        """
        claim = self._top.with_name(f".{WORK}-{attempt}")
        try:
            claim.mkdir()
        except FileExistsError:
            return
        self.is_owner = True
        for earlier in self._top.parent.glob(f".{WORK}-*"):
            if earlier != claim:
                shutil.rmtree(earlier, ignore_errors=True)
        if self._top.exists():  # An earlier attempt's files may be the script's own checkpoints.
            kept = (Path(f"{self._top}.{number}") for number in count(1))
            self._top.rename(next(each for each in kept if not each.exists()))
        names = self.layout["files"]
        for folder in {self.layout["start"], *self.layout["folders"], *map(os.path.dirname, names)}:
            (self.root / folder).mkdir(parents=True, exist_ok=True)
        executables = set(self.layout["executables"])
        for name in names:
            self._copies[name] = _copy(self._source / name, self.root / name, name in executables)
        for path in matching_files(self.start, read_for_scores):
            if self._copies.pop(os.path.relpath(path, self.root), None):
                os.unlink(path)
        for name, path in self._data.items():
            shared = Path(expanded(path))
            if not shared.exists():  # Scripts download into it.
                shared.mkdir(parents=True, exist_ok=True)
            self._link(shared, Path(os.path.normpath(self.start / name)))
        self._records_access = _records_access(claim / "probe", self._source.parent / LAYOUT)

    def _link(self, shared: Path, path: Path) -> None:
        """Link a shared path. A folder that holds copied modules gets a link to each of its other entries."""
        if path.is_dir() and not path.is_symlink():
            for entry in shared.iterdir():
                if entry.name != "__pycache__":
                    self._link(entry, path / entry.name)
        elif not os.path.lexists(path):
            path.parent.mkdir(parents=True, exist_ok=True)
            path.symlink_to(shared)
            self._links.append(path)

    def files_read(self) -> list[str]:
        """Return the names in the snapshot of the files that the job has read, or may have read."""

        def was_read(name: str, copied: os.stat_result) -> bool:
            if not self._records_access:
                return name not in self.layout["specs"]
            try:
                now = os.lstat(self.root / name)
            except OSError:
                return True
            return now.st_atime_ns != copied.st_atime_ns

        return [f"{IN_SNAPSHOT}/{name}" for name, copied in self._copies.items() if was_read(name, copied)]

    def keep_written(self) -> list[tuple[str, int, str]]:
        """Remove everything that the job has not written. No link is followed.

        Returns:
            The path below the work folder, the size and, if it is large, a checksum of each file that is left.
        """
        unchanged = {os.path.join(self.root, name): _version(copied) for name, copied in self._copies.items()}
        links, written = set(map(str, self._links)), []
        for path, status in _entries(str(self._top)):
            is_ours = unchanged.get(path) == _version(status) or (path in links and stat.S_ISLNK(status.st_mode))
            with suppress(OSError):  # A folder that is not empty stays.
                if stat.S_ISDIR(status.st_mode):
                    os.rmdir(path)
                elif is_ours or os.path.basename(os.path.dirname(path)) == "__pycache__":
                    os.unlink(path)
                elif stat.S_ISREG(status.st_mode):
                    written.append((os.path.relpath(path, self._top), status.st_size, _checksum(path, status.st_size)))
        with suppress(OSError):
            self._top.rmdir()
        for claim in self._top.parent.glob(f".{WORK}-*"):
            shutil.rmtree(claim, ignore_errors=True)
        return sorted(written)


def _copy(source: Path, path: Path, is_executable: bool) -> os.stat_result:
    """Copy a file with both times in the past: `relatime` then records the next read, and any write shows."""
    shutil.copyfile(source, path)
    if is_executable:
        path.chmod(path.stat().st_mode | 0o111)
    now = path.stat().st_mtime_ns
    os.utime(path, ns=(now - 3 * _DAY, now - _DAY))
    return path.stat()


def _records_access(probe: Path, content: Path) -> bool:
    """Return True if reading a file changes its access time on this file system."""
    before = _copy(content, probe, is_executable=False)
    probe.read_bytes()
    return probe.stat().st_atime_ns != before.st_atime_ns


def _version(status: os.stat_result) -> tuple[int, int]:
    return status.st_size, status.st_mtime_ns


def _entries(folder: str) -> Iterator[tuple[str, os.stat_result]]:
    """Yield everything below a folder, each subfolder after its content."""
    with suppress(OSError):
        for entry in list(os.scandir(folder)):
            status = entry.stat(follow_symlinks=False)
            if stat.S_ISDIR(status.st_mode):
                yield from _entries(entry.path)
            yield entry.path, status


def _checksum(path: str, size: int) -> str:
    """Return a checksum of both ends of a large file; "" for a small one."""
    if size < LARGE_BYTES:
        return ""
    with open(path, "rb") as file:
        head = file.read(LARGE_BYTES // 4)
        file.seek(-LARGE_BYTES // 4, os.SEEK_END)
        return f"{zlib.crc32(head + file.read()):08x}"
