"""Observe which files the user's code reads and writes, apart from imports, samples and cached functions."""

import os
import sys
import traceback
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import cache, partial
from pathlib import Path
from types import FrameType
from typing import Any, NamedTuple

from kuiper._base.user_code import is_own

_NATIVE_WRITERS = (
    ("torch.serialization", "_open_zipfile_writer", 0),
    ("safetensors.torch", "serialize_file", 1),
    ("safetensors.numpy", "serialize_file", 1),
)
"""Functions that write a file without an audit event, with the position of its path among their arguments."""
_REPLACING = {"os.remove": 1, "os.rename": 2, "shutil.rmtree": 1}
"""Audit events that remove or replace paths, with the number of those paths."""
_EVENTS = frozenset({"open", "sqlite3.connect", *_REPLACING})
_SAMPLE_READERS = "__getitem__", "__getitems__", "__iter__"


class FileUse(NamedTuple):
    """One use of a file, just before it happens. `line` is that of the user's code, such as "mine.py:12"."""

    path: str
    line: str
    reads: bool
    writes: bool
    appends: bool


_listeners: list[tuple[int, Callable[[FileUse], None]]] = []


@contextmanager
def observing_files(listener: Callable[[FileUse], None]) -> Iterator[None]:
    """Tell a listener of each use within a block. The uses of forked processes are left out."""
    _install_hook()
    with ExitStack() as stack:
        for module, name, position in _NATIVE_WRITERS:
            if writer := getattr(sys.modules.get(module), name, None):
                stack.callback(setattr, sys.modules[module], name, writer)
                if getattr(writer, "func", None) is not _write_natively:
                    setattr(sys.modules[module], name, partial(_write_natively, writer, position))
        _listeners.append(entry := (os.getpid(), listener))
        stack.callback(_listeners.remove, entry)
        yield


@cache  # An audit hook cannot be removed.
def _install_hook() -> None:
    sys.addaudithook(_audit)


def _write_natively(writer: Callable[..., Any], position: int, /, *args: Any, **kwargs: Any) -> Any:
    if len(args) > position and isinstance(args[position], str | os.PathLike):
        sys.audit("open", args[position], "w", os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
    return writer(*args, **kwargs)


def _audit(event: str, arguments: tuple[Any, ...]) -> None:
    if event not in _EVENTS or not _listeners or not (line := _users_line()):
        return
    if event not in _REPLACING:
        paths, flags = arguments[:1], arguments[2] if event == "open" else os.O_RDWR
    else:
        paths, flags = arguments[: _REPLACING[event]], os.O_WRONLY
        if any(each not in (None, -1) for each in arguments[len(paths) :]):  # They are relative to an open folder.
            return
    reads = flags & os.O_ACCMODE != os.O_WRONLY and not flags & os.O_TRUNC
    writes, appends = flags & os.O_ACCMODE != os.O_RDONLY, bool(flags & os.O_APPEND)
    for path in (each for each in paths if not isinstance(each, int)):
        for listener in [listener for pid, listener in _listeners if pid == os.getpid()]:
            with suppress(OSError, ValueError):  # The user's own call must not fail here.
                listener(FileUse(os.path.abspath(os.fsdecode(path)), line, reads, writes, appends))


def _users_line() -> str:
    """Return the innermost line of the user's code since kuiper called it; "" where uses are not observed."""
    found = ""
    for frame, line in traceback.walk_stack(sys._getframe()):
        module, code = str(frame.f_globals.get("__name__")), frame.f_code
        if module.startswith("importlib._bootstrap") or code.co_name in _SAMPLE_READERS:
            return ""
        if module != __name__ and module.startswith("kuiper."):
            break
        if _is_users(code.co_filename):
            if _is_cached(frame):
                return ""
            found = found or f"{os.path.basename(code.co_filename)}:{line}"
    return found


def _is_cached(frame: FrameType) -> bool:
    """Return True for a function under `functools.cache`. It runs only once, so its files must stay."""
    scope = frame.f_globals
    for name in frame.f_code.co_qualname.split("."):
        scope = getattr(scope.get(name), "__dict__", {})
    return "cache_parameters" in scope


@cache
def _is_users(file: str) -> bool:
    return os.path.isabs(file) and is_own(Path(file))
