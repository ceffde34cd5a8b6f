"""Keeps a forked worker from acting on anything outside itself, so that its work can be discarded and repeated."""

import ctypes
import fcntl
import gc
import logging
import os
import signal
import stat
import sys
import traceback
import warnings
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from functools import reduce
from pathlib import Path
from typing import Any, NoReturn

from kuiper._base.user_code import is_own
from kuiper.learner.pool.memory import memory_file
from kuiper.learner.pool.output import Output, file_handlers

_PR_SET_PDEATHSIG = 1
_WRITES, _CONNECTS, _STARTS = "writes a file", "uses the network", "starts a process"
EFFECTS = {
    **dict.fromkeys(("os.mkdir", "os.remove", "os.rename", "os.rmdir", "os.link", "os.symlink"), _WRITES),
    **dict.fromkeys(("os.truncate", "sqlite3.connect"), _WRITES),
    **dict.fromkeys(("socket.connect", "socket.sendto"), _CONNECTS),
    **dict.fromkeys(("os.fork", "os.posix_spawn", "os.system", "subprocess.Popen"), _STARTS),
}
"""By the name of the audit event that precedes them."""


class Isolation:
    """Prepares a new fork. It ends with its parent, however that ends, and ignores the signals that stop a job.

    Args:
        parent: its pid.
        kept: the file descriptors that stay as they are.
        threaded: see `Watch`.
        refuse: ends the worker, and tells the parent why it has to compute the tasks itself.
    """

    def __init__(
        self, parent: int, kept: Collection[int], threaded: Iterable[Any], refuse: Callable[[str], NoReturn]
    ) -> None:
        self._refuse = refuse
        self._output: Output = []
        if ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL):
            refuse("this system cannot end a process together with its parent")
        if os.getppid() != parent:
            os._exit(0)
        signal.set_wakeup_fd(-1)
        for number in (signal.SIGINT, signal.SIGTERM):  # The parent may need its workers to reach a checkpoint.
            signal.signal(number, signal.SIG_IGN)
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])  # It stays pending, so its sender can be read.
        # Forks share this lock. A worker that is ended while it draws a bar would block the parent for ever.
        for method in ("acquire", "release"):
            self._patch("tqdm.std", f"TqdmDefaultWriteLock.{method}", lambda *args, **kwargs: None)
        with suppress(OSError):  # If memory runs out, the job survives the loss of a worker.
            Path("/proc/self/oom_score_adj").write_text("1000")
        gc.freeze()
        self._separate_files(kept)
        self._intercept_effects(threaded)

    def printed(self) -> Output:
        """Return what was printed and logged since the last call."""
        self._collect()
        output, self._output = self._output, []
        return output

    def _emit(self, handler: logging.Handler, record: logging.LogRecord) -> None:
        self._collect()
        try:
            self._output.append((id(handler), handler.format(record)))
        except Exception:
            handler.handleError(record)

    def _collect(self) -> None:
        sys.stdout.flush()
        sys.stderr.flush()
        if (sent := signal.sigtimedwait([signal.SIGTERM], 0)) and sent.si_pid == os.getpid():
            self._refuse("a library refuses to run in a fork")  # Numba signals this, and skips its parallel loop.
        if os.fstat(self._others).st_size:
            self._refuse("a step writes to an open file")
        found = [(number, os.pread(number, size, 0)) for number in self._streams if (size := os.fstat(number).st_size)]
        for number, _ in found:
            os.ftruncate(number, 0)
            os.lseek(number, 0, os.SEEK_SET)
        self._output += found

    def _separate_files(self, kept: Collection[int]) -> None:
        """Give files that are open for reading a position of their own, and divert what is written to any other."""
        inherited = [number for number in map(int, os.listdir("/proc/self/fd")) if number > 2 and number not in kept]
        self._streams = [1] if os.path.sameopenfile(1, 2) else [1, 2]
        for number in self._streams:
            os.dup2(memory_file("printed"), number)
        os.dup2(self._streams[-1], 2)
        inherited = [number for number in inherited if _is_inherited(number)]
        self._others = memory_file("written")
        for number in inherited:
            mode, reads = os.fstat(number).st_mode, fcntl.fcntl(number, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDONLY
            if stat.S_ISDIR(mode) or stat.S_ISCHR(mode):
                continue
            source, access = (number, os.O_RDONLY) if stat.S_ISREG(mode) and reads else (self._others, os.O_WRONLY)
            own = os.open(f"/proc/self/fd/{source}", access)  # Reading a diverted file is an error.
            if stat.S_ISREG(mode):
                os.lseek(own, os.lseek(number, 0, os.SEEK_CUR), os.SEEK_SET)
            os.dup2(own, number)
            os.close(own)

    def _intercept_effects(self, threaded: Iterable[Any]) -> None:
        """Refuse before the first effect. Warnings count too, since each process would give its own first one."""

        def refusing(effect: str) -> Callable[..., NoReturn]:
            return lambda *args, **kwargs: self._refuse(f"{_culprit()} {effect}")

        def audit(event: str, arguments: tuple[Any, ...]) -> None:
            if event in EFFECTS and not (event == "os.truncate" and arguments[0] in self._streams):
                refusing(EFFECTS[event])()
            if event == "open" and arguments[2] & os.O_ACCMODE != os.O_RDONLY and arguments[0] != os.devnull:
                refusing(_WRITES)()
            if event == "open" and os.path.abspath(str(arguments[0])) in logs:
                refusing("reads a log file")()

        def make_record(name: str, level: int, path: str, *args: Any, **kwargs: Any) -> logging.LogRecord:
            if (level >= logging.WARNING or str(name).startswith("kuiper")) and not is_own(Path(path)):
                self._refuse(f"{name} logs a warning")
            return usual_record(name, level, path, *args, **kwargs)

        logs = {vars(handler).get("baseFilename") for handler in file_handlers().values()}
        for handler in file_handlers().values():
            handler.__class__ = _subclass(handler, emit=lambda handler, record: self._emit(handler, record))
        for each in threaded:
            each.__class__ = _subclass(each, __getattribute__=refusing("needs a background thread"))
        usual_record, sys.dont_write_bytecode = logging.getLogRecordFactory(), True
        logging.setLogRecordFactory(make_record)
        warnings.showwarning = refusing("gives a warning")
        self._patch("torch.serialization", "_open_zipfile_writer", refusing(_WRITES))  # It opens files in C++.
        self._patch("wandb.sdk.wandb_run", "Run.__getattribute__", refusing("calls wandb"))  # A fork lacks its threads.
        sys.addaudithook(audit)

    def _patch(self, module: str, path: str, replacement: Callable[..., Any]) -> None:
        """Replace a function of a library that has been imported. Refuse all work if the library no longer has it."""
        if (library := module.partition(".")[0]) not in sys.modules:
            return
        *owners, name = path.split(".")
        owner = reduce(lambda found, each: getattr(found, each, None), owners, sys.modules.get(module))
        if owner is None or not hasattr(owner, name):
            self._refuse(f"this version of {library} has no {module}.{path}")
        setattr(owner, name, replacement)


def _subclass(instance: Any, **methods: Callable[..., Any]) -> type:
    return type(type(instance).__name__, (type(instance),), methods)


def _is_inherited(number: int) -> bool:
    """Return False for the descriptor that listed the others, and for one that has taken its number."""
    with suppress(OSError):
        return not os.readlink(f"/proc/self/fd/{number}").startswith("/memfd:printed")
    return False


def _culprit() -> str:
    """Return the innermost line of the user's code that is running, such as "mine.py:12"."""
    for frame, line in traceback.walk_stack(None):
        if frame.f_code.co_name == "_serve":  # the frames that were inherited begin here
            break
        if is_own(path := Path(frame.f_code.co_filename)):
            return f"{path.name}:{line}"
    return "a task"
