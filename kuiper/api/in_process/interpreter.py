"""Save and restore the global state of an interpreter in which the user runs a job."""

import asyncio
import gc
import importlib
import os
import random
import sys
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import wraps
from importlib.machinery import ExtensionFileLoader
from pathlib import Path
from types import ModuleType

from kuiper._base.user_code import is_own
from kuiper.cluster.prepare.own_modules import imported_packages


@contextmanager
def borrowed(variables: Mapping[str, str]) -> Iterator[None]:
    """Set environment variables and suspend a running event loop; afterwards, undo what a job changes globally."""
    with ExitStack() as stack:
        stack.callback(_restore_environment, dict(os.environ))
        os.environ.update(variables)
        import numpy as np
        import torch  # after the variables are set

        from kuiper._base.kernel_settings import settings_restored
        from kuiper._base.start_method import CONTEXT

        stack.callback(CONTEXT.update, dict(CONTEXT))
        stack.enter_context(settings_restored())
        stack.callback(gc.unfreeze)
        stack.callback(random.setstate, random.getstate())
        stack.callback(np.random.set_state, np.random.get_state())
        stack.callback(torch.set_num_threads, torch.get_num_threads())
        stack.enter_context(torch.random.fork_rng(range(torch.cuda.device_count() * torch.cuda.is_initialized())))
        stack.enter_context(torch.autograd.set_multithreading_enabled(False))
        stack.enter_context(torch.enable_grad())
        # A notebook runs its cells inside an event loop. The job needs its own loop in the same thread, because only
        # that thread has the debugger and receives Ctrl-C. These are asyncio's hooks for implementers of loops.
        if loop := asyncio._get_running_loop():
            if task := asyncio.current_task():
                asyncio._leave_task(loop, task)
                stack.callback(asyncio._enter_task, loop, task)
            asyncio._set_running_loop(None)
            stack.callback(asyncio.set_event_loop, loop)
            stack.callback(asyncio._set_running_loop, loop)
        yield


@contextmanager
def gpus_hidden(from_libraries: bool) -> Iterator[None]:
    """Make torch report no GPU to the user's code. CUDA reads CUDA_VISIBLE_DEVICES once, so that could not be undone.

    Args:
        from_libraries: also to installed packages. They may cache the answer for the rest of the process.
    """
    import torch

    def hiding(query: Callable[[], int], answer: int) -> Callable[[], int]:
        @wraps(query)
        def ask() -> int:
            frame = sys._getframe(1)
            while frame.f_back and frame.f_globals.get("__name__") == "torch.accelerator":
                frame = frame.f_back
            is_hidden = from_libraries or is_own(Path(frame.f_code.co_filename))
            return answer if is_hidden and torch.cuda.is_available is not before[0] else query()

        return ask

    before = torch.cuda.is_available, torch.cuda.device_count
    vars(torch.cuda).update(is_available=hiding(before[0], False), device_count=hiding(before[1], 0))
    try:
        yield
    finally:
        torch.cuda.is_available, torch.cuda.device_count = before


def _restore_environment(before: Mapping[str, str]) -> None:
    for name in os.environ.keys() - before.keys():
        del os.environ[name]
    os.environ.update(before)


@contextmanager
def fresh_modules(folder: Path, names: Collection[str]) -> Iterator[None]:
    """Have the user's top-level modules `names` imported anew, with `folder` first on the path.

    A module that was imported earlier may have been edited since, or may come from another folder. The job must run the
    files that its snapshot records. The caller gets the earlier modules back. Packages with compiled extensions cannot
    be imported twice, and stay.
    """

    def take_out(names: Collection[str]) -> dict[str, ModuleType]:
        own = {name for name in names if _is_users_module(name) and not _has_extensions(name)}
        return {name: sys.modules.pop(name) for name in list(sys.modules) if name.partition(".")[0] in own}

    path, earlier = list(sys.path), take_out(_with_own_imports(names))
    kept = set(sys.modules)
    sys.path.insert(0, str(folder))
    importlib.invalidate_caches()
    try:
        yield
    finally:
        take_out({name for name in sys.modules.keys() - kept if "." not in name})
        sys.modules.update(earlier)
        sys.path[:] = path


def _with_own_imports(names: Collection[str]) -> set[str]:
    """Return top-level names, with those that the user's loaded modules among them import, directly or not."""
    found, unread = set(names), list(names)
    while unread:
        top = unread.pop()
        modules = [each for name, each in list(sys.modules.items()) if name.partition(".")[0] == top]
        files = [Path(getattr(each, "__file__", None) or "") for each in modules if _is_users_module(top)]
        new = imported_packages(each for each in files if each.suffix == ".py" and each.is_file()) - found
        found |= new
        unread += new
    return found


def _has_extensions(package: str) -> bool:
    modules = (module for name, module in list(sys.modules.items()) if name.partition(".")[0] == package)
    return any(isinstance(getattr(module, "__loader__", None), ExtensionFileLoader) for module in modules)


def _is_users_module(name: str) -> bool:
    module = sys.modules.get(name)
    location = getattr(module, "__file__", None) or next(iter(getattr(module, "__path__", ())), None)
    return name != "__main__" and location is not None and is_own(Path(location))
