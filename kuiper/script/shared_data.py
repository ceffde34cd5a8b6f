"""Notice when the files of `data` are rewritten while several jobs use them. Each job may then read another's."""

from __future__ import annotations

import fcntl
import os
import struct
import time
from collections.abc import Mapping
from contextlib import suppress

from kuiper.agent.files import expanded
from kuiper.agent.fingerprint import Late, input_files
from kuiper.results.caveats import DATA_REWRITTEN

_SHARE = 0.01
"""The largest share of the time that listing the files may take."""
_SECONDS = 1.0
"""Data that takes longer to list is not watched."""
_FLOCK = struct.Struct("hhqqi4x")


class SharedData:
    """Watches the shared paths of one job. A new file may grow, as a download does, without counting as rewritten.

    Args:
        paths: the path on this host of each entry of `data`.
    """

    def __init__(self, paths: Mapping[str, str]) -> None:
        self._paths = {name: expanded(path) for name, path in paths.items()}
        folders = {os.path.realpath(path if os.path.isdir(path) else f"{path}/..") for path in self._paths.values()}
        self._marks = [mark for mark in map(_mark_as_used, folders) if mark is not None]
        self._due = 0.0
        self._versions = self._list()
        self._old = set(self._versions)
        self._rewritten = ""
        self._has_company = False

    def update(self, is_last: bool = False) -> None:
        """Look for other jobs, and from time to time for rewritten files."""
        self._has_company = self._has_company or any(map(_is_used_by_another, self._marks))
        if self._rewritten or not (is_last or time.monotonic() >= self._due):
            return
        before, self._versions = self._versions, self._list()
        for name, (size, modified) in self._versions.items():
            old_size, old_modified = before.get(name, (size, modified))
            if old_size and modified != old_modified and (name in self._old or size <= old_size):
                self._rewritten = name

    def caveats(self) -> dict[str, str]:
        """Return the caveat, if there is one, once the script has ended."""
        self.update(is_last=True)
        text = (
            f"{self._rewritten} was rewritten while another job shared it, so this job may have read the other's; "
            "list under `data` only what the script does not write, or set `study.parallel: 1`, and submit again"
        )
        return {DATA_REWRITTEN: text} if self._rewritten and self._has_company else {}

    def _list(self) -> dict[str, tuple[int, int]]:
        began = time.monotonic()
        try:
            files = [file for name, path in self._paths.items() for file in input_files(path, name, began + _SECONDS)]
        except Late:
            self._paths, files = {}, []
        self._due = began + (time.monotonic() - began) / _SHARE
        return {file.name: (file.status.st_size, file.status.st_mtime_ns) for file in files}


def _mark_as_used(path: str) -> int | None:
    """Hold a read lock on a folder until this process ends. It blocks nobody, and other jobs can see it."""
    with suppress(OSError, AttributeError):  # Not every system has such locks.
        folder = os.open(path, os.O_RDONLY)
        fcntl.fcntl(folder, fcntl.F_OFD_SETLK, _FLOCK.pack(fcntl.F_RDLCK, 0, 0, 0, 0))
        return folder
    return None


def _is_used_by_another(folder: int) -> bool:
    conflict = fcntl.fcntl(folder, fcntl.F_OFD_GETLK, _FLOCK.pack(fcntl.F_WRLCK, 0, 0, 0, 0))
    return bool(_FLOCK.unpack(conflict)[0] != fcntl.F_UNLCK)
