"""Compile each kernel once per machine, for all installations and snapshots that have the same source.

Numba's own cache belongs to one path and ignores the files that a kernel includes. It also numbers its entries, so
processes that compile at the same time can overwrite each other's. Here an entry is named by all that it depends on.
"""

import fcntl
import hashlib
import os
import pickle
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import numba
from numba.core import caching, ccallback, compiler, serialize, sigutils
from numba.core.runtime import rtsys

from kuiper.agent.files import write_bytes

_PATIENCE = 30.0
"""Seconds to wait for another process that compiles the same kernel. It may have been suspended."""


def njit(**options: Any) -> Callable[[Callable[..., Any]], Any]:
    """Return the decorator `numba.njit`, with this cache."""

    def decorate(function: Callable[..., Any]) -> Any:
        kernel = numba.njit(**options)(function)
        kernel._cache = _Cache(function)
        return kernel

    return decorate


def cfunc(function: Callable[..., Any], signature: Any, **options: Any) -> Any:
    """Compile a function as `numba.cfunc` does, with this cache."""
    kernel: Any = ccallback.CFunc(function, sigutils.normalize_signature(signature), {}, options)
    kernel._cache = _Cache(function)
    kernel.compile()
    return kernel


def _source_digest() -> str:
    sources = sorted(Path(__file__).parent.glob("[!.]*.py"))
    return hashlib.sha256(b"\0".join(map(Path.read_bytes, sources))).hexdigest()[:20]


def _cache_folder() -> Path:
    """Return the user's folder for kernels or, if it is not writable, one in this copy of the package."""
    cache = os.environ.get("NUMBA_CACHE_DIR") or os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
    shared = Path(cache, "kuiper", "kernels").absolute()
    with suppress(OSError):
        shared.mkdir(parents=True, exist_ok=True)
    return shared if os.access(shared, os.W_OK) else Path(__file__).with_name("__pycache__")


_FOLDER = _cache_folder() / _source_digest()


class _Cache(caching.NullCache):
    """The entries of one function. After a miss, Numba compiles and saves the entry, which is locked meanwhile."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self._name = f"{function.__module__.rpartition('.')[2]}.{function.__name__}"
        self._constants = [cell.cell_contents for cell in function.__closure__ or ()]
        self._locks = ExitStack()

    def load_overload(self, signature: Any, context: Any) -> Any:
        rtsys.initialize(context)  # Numba's cache calls `context.refresh`, which imports the whole compiler and SciPy.
        path = self._path(signature, context)
        with suppress(OSError, EOFError, pickle.UnpicklingError):
            if not path.exists():
                self._lock(path)
            entry = pickle.loads(path.read_bytes())
            self._locks.close()
            return compiler.CompileResult._rebuild(context, *entry)
        return None

    def save_overload(self, signature: Any, result: Any) -> None:
        with self._locks, suppress(OSError):  # the disk may be full
            was_edited = _source_digest() != _FOLDER.name
            if not (was_edited or result.library.has_dynamic_globals):  # these are addresses in this process
                write_bytes(str(self._path(signature, result.target_context)), serialize.dumps(result._reduce()))

    def _path(self, signature: Any, context: Any) -> Path:
        types = [each.name for each in sigutils.normalize_signature(signature)[0]]
        key = types, self._constants, context.codegen().magic_tuple(), numba.__version__, sys.implementation.cache_tag
        return _FOLDER / f"{self._name}-{hashlib.sha256(repr(key).encode()).hexdigest()[:20]}.nbc"

    def _lock(self, path: Path) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        lock = self._locks.enter_context(path.with_suffix(".lock").open("w"))
        deadline = time.monotonic() + _PATIENCE
        while time.monotonic() < deadline:
            with suppress(BlockingIOError):
                fcntl.lockf(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                return
            time.sleep(0.02)
