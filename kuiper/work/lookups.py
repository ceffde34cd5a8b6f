"""The paths that a training job's code looks for in its work folder, and those that it misses there.

Research code often loads a file if it exists, and otherwise makes its own, or reads whatever a folder holds. Its result
then depends on files that it has never opened.
"""

import os
import sys
import sysconfig
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import wraps
from itertools import islice
from pathlib import Path
from typing import Any

from kuiper._base.user_code import is_own
from kuiper.identity.used_files import NOT_FOUND
from kuiper.work.folder import DOCUMENTS, IN_SNAPSHOT, WorkFolder

_MOST = 64
"""A job depends on so many absent files and listed folders at most, since it may download and read thousands."""
_STANDARD_LIBRARY = sysconfig.get_path("stdlib")
_KUIPER = str(Path(__file__).parents[1])


class Lookups:
    """Says on which names of a snapshot a job depends, given the paths that it uses."""

    def __init__(self, work: WorkFolder) -> None:
        self._work, self.top, self._pid = work, work.top, os.getpid()
        self._left = _MOST
        entries = {Path(path.removesuffix(name)) for name, path in work.layout.get("on_path", {}).items()}
        self._tops = sorted(entry for entry in entries if entry.name == os.pardir)  # Code by hand would start there.
        self._miss = ""
        self._tell: Callable[[str], None] = lambda text: None

    def on_miss(self, tell: Callable[[str], None]) -> None:
        """Have a function explain the first file that the code misses and would find by hand, also an earlier one."""
        self._tell = tell
        if self._miss:
            tell(self._miss)

    def is_shared(self, path: str) -> bool:
        return self._work.is_shared(path)

    def dependency(self, path: str, is_listing: bool = False) -> str:
        """Return the name on which a job depends if it reads or looks for a path now, or "".

        The name of a listed folder ends with a slash. A copy that the job has overwritten is no dependency.
        """
        work = self._work
        if path in work.copies:
            return work.copies[path] if work.is_unchanged(path) else ""
        if not self._left and not is_listing and os.path.lexists(path):
            return ""
        caller, is_listing = _caller(), is_listing or _is_in_glob()
        is_by_user = os.path.isabs(caller) and is_own(Path(caller))
        if is_by_user and (is_listing or not os.path.lexists(path)):
            self._report_miss(path, is_listing)
        # Python and its libraries also list the folders of `sys.path`, and look for source files under odd names.
        is_for_user = os.path.lexists(path) and path not in sys.path and not caller.startswith(("<", _KUIPER))
        counts = is_by_user or is_for_user
        name = IN_SNAPSHOT + f"{path}/".removeprefix(str(work.root))
        if not (counts and self._left and Path(path).is_relative_to(work.root)):
            return ""
        self._left -= 1
        return name if is_listing else name.removesuffix("/")

    def _report_miss(self, path: str, is_listing: bool) -> None:
        name, left_out = Path(os.path.relpath(path, self._work.start)), self._work.layout["left_out"]
        original = Path(os.path.normpath(self._work.original / name))
        if is_listing:
            is_absent = not os.path.lexists(path) and os.path.isdir(original) and any(original.iterdir())
            is_missed = is_absent or any(Path(each).is_relative_to(name) for each in left_out)
        else:  # Another host lacks the original.
            is_missed = not path.endswith(DOCUMENTS) and (os.path.isfile(original) or str(name) in left_out)
        if is_missed:
            self._note_miss(
                f"your code looked {'into' if is_listing else 'for'} {name}, and the job's copy of the project lacks "
                f"{'files there' if is_listing else 'it'}; to read the original, "
                f"add `data: [{_entry(name)}]` to the spec"
            )
        elif not (is_listing or path.endswith(DOCUMENTS)):
            for meant in (top / name for top in self._tops if os.path.isfile(self._work.original / top / name)):
                self._note_miss(
                    f"your code looked for {name}, and a job starts in the spec's folder; move the spec to the top of "
                    f"the project, or write {meant} and add `data: [{_entry(meant)}]` to the spec"
                )

    def _note_miss(self, text: str) -> None:
        if not self._miss and os.getpid() == self._pid:
            self._miss = text
            self._tell(text)


def _entry(name: Path) -> Path:
    """Return the first file or folder of a relative path."""
    return Path(*name.parts[: name.parts.count(os.pardir) + 1])


def _caller() -> str:
    """Return the file of the code that uses a path, skipping the standard library and the audit hook."""
    for frame, _ in traceback.walk_stack(sys._getframe()):
        file = frame.f_code.co_filename
        is_standard = file.startswith(_STANDARD_LIBRARY) and "site-packages" not in file
        is_frozen = file.startswith("<frozen") and "importlib" not in file
        if not (is_standard or is_frozen or file.endswith(("work/lookups.py", "identity/used_files.py"))):
            return file
    return "<unknown>"


def _is_in_glob() -> bool:
    """Return True within `Path.glob`, which looks for its folder before it lists it."""
    frames = islice(traceback.walk_stack(sys._getframe()), 12)
    return any(frame.f_code.co_name in ("glob", "rglob") for frame, _ in frames)


@contextmanager
def announcing_absent_files() -> Iterator[None]:
    """Raise an audit event whenever `os.stat` finds no file, as in `os.path.exists`. Python itself raises none."""
    stat = os.stat

    @wraps(stat)
    def announcing(path: Any, *args: Any, **options: Any) -> os.stat_result:
        try:
            return stat(path, *args, **options)
        except FileNotFoundError:
            if options.get("dir_fd") is None:
                sys.audit(NOT_FOUND, path)
            raise

    for functions in (os.supports_fd, os.supports_dir_fd, os.supports_follow_symlinks):
        if stat in functions:
            functions.add(announcing)
    os.stat = announcing
    try:
        yield
    finally:
        os.stat = stat
