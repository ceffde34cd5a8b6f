"""Make a job import its copy of the project, also where the project is installed with `pip install -e`.

The modules that it imports from elsewhere are logged, so that a study notices their edits.

Every Python that a script starts runs this file, so it suits any Python 3 and imports nothing of kuiper.
"""

import os
import sys
import time
from _io import open as _open

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

ORIGINAL, COPY = "KUIPER_ORIGINAL_PROJECT", "KUIPER_PROJECT_COPY"
SIGNALS, IMPORTS = "KUIPER_SIGNALS_FILE", "KUIPER_IMPORTS_FILE"
VERSIONS, ALLOCATOR = "KUIPER_VERSION_LOG", "KUIPER_ALLOCATOR_LOG"
CRASHED = b"\x1b[?9473l"
"""An escape sequence that terminals ignore. Its place in the output shows which scores came before it."""
PATIENCE = 60.0
"""The seconds for which a job waits until another has written a shared file."""
_COMPARED, _MOST_READS = 64 << 20, 2000
_INSTALLED = {"site-packages", "dist-packages"}


def import_from_copy(original: str, copy: str) -> None:
    """Redirect the import paths that lie in the project, if the copy has them. Their order stays as it is."""
    project, environment = (os.path.join(os.path.realpath(path), "") for path in (original, sys.prefix))

    def in_copy(path: str) -> str:
        real = os.path.join(os.path.realpath(path), "")
        is_installed = real.startswith(environment) and not project.startswith(environment)
        if is_installed or not real.startswith(project):
            return path
        moved = os.path.normpath(os.path.join(copy, real[len(project) :]))
        return moved if os.path.exists(moved) or os.path.exists(moved + ".py") else path

    sys.path[:] = map(in_copy, sys.path)
    for name, finder in list(sys.modules.items()):
        if name.startswith("__editable___"):  # setuptools maps the packages of a flat layout to their folders.
            finder.MAPPING.update({package: in_copy(path) for package, path in finder.MAPPING.items()})
            for paths in getattr(finder, "NAMESPACES", {}).values():
                paths[:] = map(in_copy, paths)


def log_signals(path: str) -> None:
    """Make Python append the number of each signal that a handler takes to a file.

    A script may end its own helpers with SIGTERM, so this leaves out children, and the background commands of a shell,
    which ignore SIGINT.
    """
    signal = __import__("_signal")  # Importing `signal` now would hide a script's own module of that name.
    if signal.getsignal(signal.SIGINT) != signal.SIG_IGN and hasattr(os, "register_at_fork"):
        signal.set_wakeup_fd(os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NONBLOCK, 0o600))
        os.register_at_fork(after_in_child=lambda: signal.set_wakeup_fd(-1))


def log_imports(log: str, copy: str) -> None:
    """Append a line `TIME PATH` to a file for each module that is neither installed nor in the copy of the project.

    The time is that of the module's last change. An audit hook would see imports too, but it slows down `deepcopy`.
    """
    loaders = sys.modules["_frozen_importlib_external"]  # Importing `importlib` now would load further modules.
    known = tuple(os.path.join(os.path.realpath(folder), "") for folder in (os.path.dirname(os.__file__), copy))

    def log_paths(loader: type) -> None:
        initialize = loader.__init__  # type: ignore[misc]

        def initialize_and_log(self: object, *args: str, **kwargs: str) -> None:
            initialize(self, *args, **kwargs)
            path = vars(self)["path"]
            try:
                if _INSTALLED.isdisjoint(str(path).split("/")) and not os.path.realpath(path).startswith(known):
                    with open(log, "ab") as file:
                        file.write(os.fsencode("%r %s\n" % (os.path.getmtime(path), os.path.realpath(path))))
            except (OSError, TypeError):  # The script's own import must not fail here.
                pass

        loader.__init__ = initialize_and_log  # type: ignore[misc]

    open(log, "ab").close()  # An empty log shows that this file has run.
    log_paths(loaders.SourceFileLoader)
    log_paths(loaders.ExtensionFileLoader)


class _StandIn:
    """Replaces a built-in function. Like that, it is pickled by its name, and does not become a method of a class."""

    def __init__(self, module: str, name: str, call: "Any") -> None:
        self.__module__, self.__name__, self.__qualname__, self._call = module, name, name, call

    def __call__(self, *args: "Any", **options: "Any") -> "Any":
        return self._call(*args, **options)

    def __reduce__(self) -> str:
        return self.__name__


def allocator_peak() -> int:
    """Return the most MiB that PyTorch's allocator has held on one GPU in this process; 0 if it has not used CUDA."""
    cuda = sys.modules.get("torch.cuda")
    if cuda is None or not cuda.is_initialized():
        return 0
    return 1 + (int(max(map(cuda.max_memory_reserved, range(cuda.device_count())))) >> 20)


def log_allocator(path: str, peak: int, has_trained: bool = False) -> None:
    """Append a line to the file from which the agent learns the peak, even where the driver lists no processes."""
    try:
        if peak or has_trained:
            with _open(path, "a") as log:
                log.write("%d %d %d\n" % (os.getpid(), peak, has_trained))
    except OSError:  # The disk is full, or a container lacks the folder.
        return


def announce_crashes() -> None:
    """Write `CRASHED` to the error stream if an exception ends this process or a thread, or if a child crashes."""
    waitpid, write = os.waitpid, os.write

    def announce(has_crashed: bool) -> None:
        try:
            write(2, CRASHED * has_crashed)
        except OSError:  # The script has closed the stream.
            return

    def wait(pid: int, options: int) -> "tuple[int, int]":
        pid, status = waitpid(pid, options)
        announce(status == 1 << 8 or status & 127 not in (0, 15))  # Exit code 1, or a signal other than SIGTERM.
        return pid, status

    def report_thread(crash: "Any") -> None:
        report(crash)
        announce(issubclass(crash.exc_type, Exception))

    # Importing `threading` now would load further modules. When the script does, it takes its hook from `_thread`.
    owner, name = ("threading", "excepthook") if "threading" in sys.modules else ("_thread", "_excepthook")
    if hasattr(sys.modules[owner], name):
        report = getattr(sys.modules[owner], name)
        setattr(sys.modules[owner], name, report_thread)
    __import__("atexit").register(lambda: announce(isinstance(getattr(sys, "last_value", None), Exception)))
    os.waitpid = _StandIn("os", "waitpid", wait)


def checksum(path: str, size: int) -> int:
    """Return a checksum of the first bytes of a file."""
    with _open(path, "rb") as file:
        return int(__import__("zlib").crc32(file.read(size)))


def is_being_written(path: str) -> bool:
    """Return True for a file that has just changed. A size in whole blocks suggests a writer that pauses."""
    status = os.stat(path) if os.path.isfile(path) else None
    return status is not None and abs(time.time() - status.st_mtime) < (1 if status.st_size % 1024 else 10)


class VersionLog:
    """Logs the versions of files that a job reads or overwrites, for `kuiper.script.file_versions`.

    A line has the run, `w` for a process's first write and else `r`, a size, the checksum of so many bytes, and the
    path. Only the old files of the copy and the new versions of shared files matter.

    Args:
        began: the time at which the job began.
        copy, shared: real paths that end with a slash.
    """

    def __init__(self, log: str, run: str, began: str, copy: str, *shared: str) -> None:
        self._log, self._run, self._began, self._copy, self._shared = log, run, float(began), copy, shared
        self._read, self._written = set(), set()  # type: tuple[set[tuple[str, float]], set[str]]

    def open(self, file: "Any", mode: str = "r", *args: "Any", **options: "Any") -> "Any":
        """Stand in for the built-in `open`. An audit hook could not hold the lock until the file is open."""
        try:
            path = os.path.realpath(os.fsdecode(file))
            if "w" in mode and (path + "/").startswith(self._shared):
                return self._overwrite(path, lambda: _open(file, mode, *args, **options))
            if "r" in mode:
                self.note_read(path)
        except (OSError, TypeError, ValueError):  # The built-in reports what concerns the script.
            pass
        return _open(file, mode, *args, **options)

    def note_read(self, path: str) -> None:
        """Log the present version of a file, if it matters."""
        is_shared = (path + "/").startswith(self._shared)
        if (is_shared or path.startswith(self._copy)) and len(self._read) < _MOST_READS and os.path.isfile(path):
            version = path, os.path.getmtime(path)
            if version not in self._read and (version[1] >= self._began) == is_shared:
                self._read.add(version)
                with _open(self._log, "ab") as log:
                    log.write(self._line(path, "r", is_whole=False))

    def _overwrite(self, path: str, truncate: "Any") -> "Any":
        """Log the version that a write destroys. The first write of a process lets another job finish the file."""
        is_first, deadline = path not in self._written, time.time() + PATIENCE
        self._written.add(path)
        while True:
            with _open(self._log, "ab") as log:
                os.lockf(log.fileno(), os.F_LOCK, 0)
                is_whole = not is_being_written(path)
                if is_whole or not is_first or time.time() > deadline:
                    log.write(self._line(path, "w" if is_first else "r", is_whole))
                    return truncate()
            time.sleep(0.1)

    def _line(self, path: str, kind: str, is_whole: bool) -> bytes:
        size = os.path.isfile(path) and (_COMPARED if is_whole else min(os.path.getsize(path), _COMPARED))
        return os.fsencode("%s %s %d %d %s\n" % (self._run, kind, size, size and checksum(path, size), path))


if __name__ == "sitecustomize":
    __import__("kuiper_parsers").observe_parsers()
    sys.path[:] = [path for path in sys.path if path != os.path.dirname(__file__)]
    if ORIGINAL in os.environ:
        import_from_copy(os.environ[ORIGINAL], os.environ[COPY])
        announce_crashes()
    if os.path.isdir(os.path.dirname(os.environ.get(SIGNALS, ""))):  # A container may lack the folder.
        log_signals(os.environ.pop(SIGNALS))
    if os.access(os.path.dirname(os.environ.get(IMPORTS, "")), os.W_OK):
        log_imports(os.environ[IMPORTS], os.environ[COPY])
    _allocator_log = os.environ.get(ALLOCATOR, "")
    if _allocator_log:
        __import__("atexit").register(lambda: log_allocator(_allocator_log, allocator_peak()))
    if os.environ.get(VERSIONS):
        _log = VersionLog(*os.environ[VERSIONS].split("\n"))
        vars(__import__("builtins"))["open"] = vars(__import__("io"))["open"] = _StandIn("io", "open", _log.open)
    _this = sys.modules.pop(__name__)
    try:
        __import__(__name__)  # the file of that name which this one hides
    except ImportError:
        sys.modules[__name__] = _this
