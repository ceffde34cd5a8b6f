"""Calls of the user's functions, and the report of an exception that one of them raises. Imports no torch."""

import os
import sys
import sysconfig
import traceback
from bdb import BdbQuit
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import Any

REMEDY = "check that the spec and your code agree; `kuiper run SPEC --pdb` opens a debugger at the exception"
_CALLED, _KEY = "kuiper called ", "kuiper_key"
_REMEDY = "kuiper_remedy"
_TRIAL = "in a trial call"
_LIBRARIES = Path(__file__).parents[1], Path(sysconfig.get_path("stdlib"))
_FRAMES, _ITEMS, _WIDTH = 5, 6, 500
"""Limits of a report: frames, items of a container, and characters of a line."""
write_guards: list[Callable[[bool], AbstractContextManager[None]]] = []
"""A process that runs in a work folder puts its context for `undoing_writes` here."""


def call_user[T](key: str, function: Callable[..., T], /, *args: Any, **kwargs: Any) -> T:
    """Call a function. If it raises, add a note with the shapes of its arguments to the exception and re-raise it.

    Args:
        key: the spec key that names the function, or "" if the caller does not know it.
    """
    try:
        return function(*args, **kwargs)
    except (Exception, SystemExit) as error:
        with suppress(Exception):  # An argument that cannot be described must not hide the user's error.
            if not failed_call(error):
                vars(error)[_KEY] = key
                call = _describe_call(function, args, kwargs)[:_WIDTH]
                error.add_note(_CALLED + (f"{key}: {call}" if key else call))
        raise


def is_debugger_quit(error: BaseException | None) -> bool:
    """Return True for the exception of pdb's `quit`. At a `breakpoint()`, that is a plain SystemExit."""
    frames = traceback.extract_tb(error.__traceback__) if isinstance(error, SystemExit) else []
    is_exit = [(Path(each.filename).name, each.name) for each in frames[-1:]] == [("pdb.py", "do_quit")]
    return is_exit or isinstance(error, BdbQuit)


def undoing_writes(removes_new: bool = False) -> AbstractContextManager[None]:
    """Return a context that puts back the files which the user's code changes in the job's work folder.

    Args:
        removes_new: True to remove new files too. That is wrong if a global variable goes on saying that they exist.
    """
    return write_guards[-1](removes_new) if write_guards else nullcontext()


@contextmanager
def trial_calls() -> Iterator[None]:
    """Skip `breakpoint()` and undo writes, while kuiper calls the user's code to learn about it or to warm it up."""
    hook, sys.breakpointhook = sys.breakpointhook, _skip_breakpoint
    try:
        with undoing_writes():
            yield
    except Exception as error:
        if failed_call(error) and _TRIAL not in error.__notes__:
            error.add_note(_TRIAL)
        raise
    finally:
        sys.breakpointhook = hook


def _skip_breakpoint(*args: Any, **kwargs: Any) -> None:
    pass


def is_trial_call() -> bool:
    """Return True within `trial_calls`."""
    return sys.breakpointhook is _skip_breakpoint


def running_keys() -> list[str]:
    """Return the spec keys of the calls of `call_user` that are in progress in this thread."""
    frames = traceback.walk_stack(sys._getframe())
    return [frame.f_locals["key"] for frame, _ in frames if frame.f_code is call_user.__code__]


def failed_call(error: BaseException) -> str:
    """Return the innermost `call_user` that an exception passed through, as "key: name(arguments)", or ""."""
    notes = getattr(error, "__notes__", ())
    return next((note.removeprefix(_CALLED) for note in notes if note.startswith(_CALLED)), "")


def failed_key(error: BaseException) -> str:
    """Return the spec key of that call, or ""."""
    return getattr(error, _KEY, "")


def suggest(error: BaseException, text: str) -> None:
    """Give an exception in the user's code a remedy for its likely cause."""
    vars(error)[_REMEDY] = text


def remedy(error: BaseException) -> str:
    """Return the remedy for an exception in the user's code."""
    owner = error.obj if isinstance(error, AttributeError) else None
    if type(owner) is dict and owner and not any(hasattr(each, "shape") for each in owner.values()):  # not a batch
        return (
            "a mapping of the spec arrives as a dict; to read it by attribute, "
            "add `_target_: argparse.Namespace` to that mapping"
        )
    return getattr(error, _REMEDY, REMEDY)


def _installed_on_pythonpath() -> Iterator[str]:
    """Yield the packages and modules that `pip install --target` has put on PYTHONPATH, each with a final slash."""
    for entry in map(os.path.abspath, filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))):
        for record in () if entry.endswith("-packages") else Path(entry).glob("*.dist-info/RECORD"):
            with suppress(OSError):
                names = {line.partition(",")[0].partition("/")[0] for line in record.read_text("latin-1").splitlines()}
                yield from (f"{entry}/{name}/" for name in names if name)


_INSTALLED = tuple(_installed_on_pythonpath())  # It is read at once, because audit hooks call `is_own`.


def is_own(path: Path) -> bool:
    """Return True for a file or folder that exists outside kuiper and installed libraries."""
    installed = {"site-packages", "dist-packages"} & set(path.parts) or any(map(path.is_relative_to, _LIBRARIES))
    return not (installed or f"{path}/".startswith(_INSTALLED)) and path.exists()


def own_frames(error: BaseException) -> list[traceback.FrameSummary]:
    """Return the frames outside kuiper and installed libraries, innermost first, with paths from their top package."""
    frames = []
    for frame, line in traceback.walk_tb(error.__traceback__):
        path = Path(frame.f_code.co_filename)
        if is_own(path):
            package = frame.f_globals.get("__package__")
            name = "/".join(path.parts[-2 - package.count(".") :]) if package else path.name
            source = traceback.FrameSummary(str(path), line, "").line
            frames.append(traceback.FrameSummary(name, line, frame.f_code.co_name, line=source))
    return frames[::-1]


def details(error: BaseException) -> str:
    """Return indented lines to append to an error message: the user's own frames, then the call that kuiper made."""
    lines = [f"at {each.filename}:{each.lineno} in {each.name}: {each.line}"[:_WIDTH] for each in own_frames(error)]
    lines = list(dict.fromkeys(lines))[:_FRAMES]
    if call := failed_call(error):
        lines.append(_CALLED + call + (f", {_TRIAL}" if _TRIAL in error.__notes__ else ""))
    return "".join(f"\n  {line}" for line in lines)


def _describe_call(function: Any, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> str:
    if isinstance(function, partial):
        return _describe_call(function.func, (*function.args, *args), {**function.keywords, **kwargs})
    if hasattr(function, "__qualname__"):
        name = f"{function.__module__}.{function.__qualname__}"
    else:  # A module's stand-in has the bound `forward` of the module itself.
        forward = getattr(function, "forward", None)
        kind = type(getattr(forward, "__self__", function))
        name = f"{kind.__module__}.{kind.__qualname__}.{'forward' if forward else '__call__'}"
    keywords = [f"{key}={_describe(each)}" for key, each in kwargs.items()]
    return f"{name}({', '.join([*map(_describe, args), *keywords])})"


def _describe(value: Any) -> str:
    """Describe a value by its structure. The contents of tensors and texts stay out of the log."""
    if value is None or isinstance(value, int | float):
        return str(value)
    if hasattr(value, "dtype") and hasattr(value, "shape"):
        device = str(getattr(value, "device", "cpu"))
        return f"{str(value.dtype).removeprefix('torch.')}{list(value.shape)}{'' if device == 'cpu' else f'@{device}'}"
    if isinstance(value, Mapping):
        brackets, items = "{}", [f"{key!r}: {_describe(value[key])}" for key in list(value)[:_ITEMS]]
    elif isinstance(value, tuple | list):
        brackets, items = "()" if isinstance(value, tuple) else "[]", [_describe(each) for each in value[:_ITEMS]]
    else:
        return type(value).__name__
    more = [f"... {len(value) - _ITEMS} more"] if len(value) > _ITEMS else []
    return brackets[0] + ", ".join(items + more) + brackets[1]
