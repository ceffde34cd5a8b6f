"""Record which of the user's files a process executes or reads, in used.json in its folder.

`snapshot` lists files of the code snapshot by name. It also has a few files that the job has looked for in its work
folder, and the folders that it has listed there, with a final slash. `outside` has the path and the digests of every
other module that is not part of an installed release, of the small files that were read from its package, and of the
settings files that the user's code has read. A script's `stamps` have the size and time of its other outside files.
"""

import os
import sys
import traceback
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import Any, Protocol

from kuiper._base.user_code import is_own
from kuiper.agent.files import write
from kuiper.compat.formats import read_json
from kuiper.identity.code_digest import NOT_THE_USERS, file_digest, names_in, running, statements_digest

RECORD = "used.json"
MAX_BYTES = 1 << 20
"""Limit on the outside files that are tokenized, and on the outside data that is read. Further modules are hashed."""
MAX_SETTINGS = 32
"""Limit on the settings files, since a dataset may have one per sample."""
_SETTINGS = (".json", ".yaml", ".yml", ".toml", ".ini", ".cfg")
NOT_FOUND = "kuiper.not_found"
"""The audit event for a path that does not exist."""
_LISTINGS = ("os.listdir", "os.scandir")
_EVENTS = frozenset({"exec", "open", "import", NOT_FOUND, *_LISTINGS})
_KUIPER = f"{Path(__file__).parents[1]}/"
_active: list[_Recorder] = []


class Copy(Protocol):
    """A job's work folder, as `kuiper.work.lookups.Lookups` describes it."""

    top: Path

    def is_shared(self, path: str) -> bool: ...

    def dependency(self, path: str, is_listing: bool = False) -> str: ...


class _Recorder:
    def __init__(self, record: Path, snapshot: Mapping[str, str], copy: Copy | None) -> None:
        self._record, self._snapshot, self._copy = record, snapshot, copy
        self._copy_tops: tuple[str, ...] = (f"{copy.top}/", f"{copy.top.resolve()}/") if copy else ()
        self._seen: set[str] = set()
        self._packages: tuple[str, ...] = ()
        self._bytes_left, self._settings_left = MAX_BYTES, MAX_SETTINGS

    def note(self, path: str, is_executed: bool) -> None:
        """Record the first use of a file."""
        if path in self._seen:
            return
        if path in self._snapshot:
            self._seen.add(path)
            self.add("snapshot", self._snapshot[path])
        elif path.startswith(self._copy_tops):
            self.note_in_copy(path)
            if is_executed and not (real := os.path.realpath(path)).startswith(self._copy_tops):  # through a link
                self.note(real, is_executed)
        elif is_executed or self._is_package_data(path) or self._is_settings(path):
            self._seen.add(path)
            if is_own(Path(path)) and (is_executed or os.path.getsize(path) <= self._bytes_left):
                self._note_outside(Path(path))

    def note_in_copy(self, path: str, is_listing: bool = False) -> None:
        """Record a path of the work folder that is read, looked for or listed. `data` is compared as a whole."""
        top = next((top for top in self._copy_tops if path.startswith(top)), "")
        key = path + "/" * is_listing
        if not (self._copy and top) or key in self._seen:
            return
        place = self._copy_tops[0] + path.removeprefix(top)
        if not self._copy.is_shared(place) and (name := self._copy.dependency(place, is_listing)):
            self._seen.add(key)
            self.add("snapshot", name)

    def _is_package_data(self, path: str) -> bool:
        return path.startswith(self._packages) and ".py" not in os.path.basename(path)

    def _is_settings(self, path: str) -> bool:
        """Return True for the first few settings files that the user's code reads, outside hidden folders."""
        if not (self._settings_left and path.endswith(_SETTINGS)) or "/." in path:
            return False
        for frame, _ in traceback.walk_stack(sys._getframe()):
            file = frame.f_code.co_filename
            if file.startswith(_KUIPER) and file != __file__:
                return False
            if is_own(Path(file)):
                self._settings_left -= 1
                return True
        return False

    def _note_outside(self, path: Path) -> None:
        top = next((Path(package) for package in self._packages if path.is_relative_to(package)), path)
        while (top.parent / "__init__.py").exists() and top != top.parent:
            top = top.parent
        if top != path:
            self._packages = tuple({*self._packages, f"{top}/"})
        data = path.read_bytes()
        self._bytes_left -= len(data)
        statements = statements_digest(data) if path.suffix == ".py" and self._bytes_left > 0 else None
        name = path.relative_to(top.parent).as_posix()
        self.add("outside", {"name": name, "path": str(path), "digest": file_digest(data), "statements": statements})

    def add(self, key: str, *entries: Any) -> None:
        """Add to the record, which earlier attempts and child processes also write."""
        _add(self._record, key, entries)


def add_used_files(folder: Path, names: Collection[str]) -> None:
    """Add files of the snapshot to the record of a process."""
    _add(folder / RECORD, "snapshot", names)


def _add(path: Path, key: str, entries: Collection[Any]) -> None:
    record = read_json(path) or {"snapshot": [], "outside": []}
    record[key] += [entry for entry in entries if entry not in record[key]]
    write(str(path), record, sync=False)


def _audit(event: str, arguments: tuple[Any, ...]) -> None:
    if event not in _EVENTS or not _active:
        return
    with suppress(OSError, ValueError):  # The user's own call must not fail here.
        if event == "exec":
            _active[-1].note(os.path.abspath(getattr(arguments[0], "co_filename", "<unknown>")), is_executed=True)
        elif event == "import":
            if arguments[1]:  # Only a compiled extension is announced with its file.
                _active[-1].note(os.path.abspath(arguments[1]), is_executed=True)
        elif isinstance(arguments[0], int):
            pass
        elif event != "open":
            _active[-1].note_in_copy(os.path.abspath(os.fsdecode(arguments[0] or ".")), event in _LISTINGS)
        elif arguments[2] & os.O_ACCMODE == os.O_RDONLY:
            _active[-1].note(os.path.abspath(os.fsdecode(arguments[0])), is_executed=False)


@cache  # An audit hook cannot be removed.
def _install_hook() -> None:
    sys.addaudithook(_audit)


@contextmanager
def recording_used_files(
    folder: Path,
    job: Mapping[str, Any],
    files: Mapping[str, Path] | None = None,
    loaded: Collection[str] = (),
    copy: Copy | None = None,
) -> Iterator[None]:
    """Record the user's files that the block uses. Nothing is recorded for a job without modules of its own.

    Args:
        folder: of the process.
        job: that section of the resolved configuration.
        files: where this process finds the user's files, by their names in the snapshot; by default in the snapshot.
        loaded: top-level modules that count as used if they were imported before the block, as in a notebook.
        copy: the work folder, if the process runs in one.
    """
    if not job["allow"]:
        yield
        return
    if files is None:
        snapshot = Path(job["spec_folder"]).parent
        files = {name: snapshot / name for name in names_in(snapshot) if not name.startswith(NOT_THE_USERS)}
    running()  # Its first call reads the whole snapshot.
    names = {form(path): name for name, path in files.items() for form in (os.path.abspath, os.path.realpath)}
    recorder = _Recorder(folder / RECORD, names, copy)
    with suppress(OSError):
        recorder.add("snapshot")
        for name in [name for name in sys.modules if name.partition(".")[0] in loaded] if loaded else ():
            if path := getattr(sys.modules[name], "__file__", None):
                recorder.note(path, is_executed=True)
    _install_hook()
    _active.append(recorder)
    try:
        yield
    finally:
        _active.remove(recorder)
