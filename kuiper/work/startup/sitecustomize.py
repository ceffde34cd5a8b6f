"""Make a job import its copy of the project, also where the project is installed with `pip install -e`.

The modules that it imports from elsewhere are logged, so that a study notices their edits. So are its crashes and the
files that it reads.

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
EVENTS, LEFTOVERS = "KUIPER_EVENTS_FILE", "KUIPER_LEFTOVERS_FILE"
CRASH, READ, LEFTOVER, REPLACED = "crash", "read", "leftover", "replaced"
"""The kinds of events, see `kuiper.script.events`."""
CRASH_MARK = b"\x1b[?9473;%dl"
"""An escape sequence with a process id, which terminals ignore. It marks the place of a crash in the output."""
PATIENCE = 60.0
"""The seconds for which a job waits until another has written a shared file."""
_COMPARED, _MOST_READS = 64 << 20, 2000
_INSTALLED = {"site-packages", "dist-packages"}
_SYSTEM = ("/proc/", "/sys/", "/dev/fd/", "/dev/std", "/etc/", "/usr/lib", "/usr/share/", sys.base_prefix + "/lib")
"""The files that are no inputs. Datasets also lie in /dev/shm, /run/media and /usr/src."""
_MOST_EVENT_BYTES = 1 << 20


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
        try:
            return self._call(*args, **options)
        except OSError as error:
            error.__traceback__ = None  # As for the built-in, the traceback ends in the caller.
            raise

    def __reduce__(self) -> str:
        return self.__name__


def allocator_peak() -> int:
    """Return the most MiB that PyTorch's allocator has held on one GPU in this process; 0 if it has not used CUDA."""
    cuda = sys.modules.get("torch.cuda")
    if cuda is None or not cuda.is_initialized():
        return 0
    return 1 + (int(max(map(cuda.max_memory_reserved, range(cuda.device_count())), default=0)) >> 20)


def log_allocator(path: str, peak: int, has_trained: bool = False) -> None:
    """Append a line to the file from which the agent learns the peak, even where the driver lists no processes."""
    try:
        if peak or has_trained:
            with _open(path, "a") as log:
                log.write("%d %d %d\n" % (os.getpid(), peak, has_trained))
    except OSError:  # The disk is full, or a container lacks the folder.
        return


def after_import(name: str, patch: "Any") -> None:
    """Call `patch` with a module once it is imported. Importing it now would hide a script's own modules."""
    if name in sys.modules:
        patch(sys.modules[name])
        return
    loader = sys.modules["_frozen_importlib_external"].SourceFileLoader
    initialize = loader.__init__

    def initialize_and_patch(self: "Any", *args: str, **kwargs: str) -> None:
        def execute(module: "Any") -> None:
            del self.exec_module
            self.exec_module(module)
            patch(module)

        initialize(self, *args, **kwargs)
        if self.name == name:
            self.exec_module = execute

    loader.__init__ = initialize_and_patch


def after_call(owner: "Any", name: str, follow: "Any") -> None:
    """Make a function or method, if it exists, call `follow` with its positional arguments before it returns."""

    def call(*args: "Any", **options: "Any") -> "Any":
        result = function(*args, **options)
        follow(*args)
        return result

    function = getattr(owner, name, None)
    if isinstance(function, type(call)):
        setattr(owner, name, __import__("functools").wraps(function)(call))
    elif function is not None:
        setattr(owner, name, _StandIn(owner.__name__, name, call))


def show_every_epoch(module: "Any") -> None:
    """Make Lightning's Rich bar leave one line per epoch. On a pipe it shows only its last state, in 80 columns."""

    def configure(bar: "Any", *_: "Any") -> None:
        bar._leave = True
        bar._console_kwargs = {**getattr(bar, "_console_kwargs", {}), "width": 400}

    after_call(module.RichProgressBar, "__init__", configure)


def log_event(log: str, kind: str, text: str) -> None:
    """Append a line to the events of the job."""
    try:
        with _open(log, "ab") as file:
            file.write(("%s %s\n" % (kind, text.replace("\n", " "))).encode("utf-8", "surrogateescape"))
    except (OSError, UnicodeError):  # The disk is full, or the job is over.
        return


class _Status(int):
    """The status of a child that has failed. A script that compares it knows of the failure, which is then no crash."""

    on_read = None  # type: Any
    __hash__ = int.__hash__

    def __reduce__(self) -> "Any":
        return int, (int(self),)

    def _comparison(name: "Any") -> "Any":
        def compare(self: "_Status", *other: object) -> "Any":
            self.on_read()
            return getattr(int, name)(self, *other)

        return compare

    __bool__, __eq__, __ne__ = map(_comparison, ("__bool__", "__eq__", "__ne__"))
    __lt__, __gt__ = map(_comparison, ("__lt__", "__gt__"))


class CrashLog:
    """Logs the exceptions that end this process or a thread, the tracebacks that it prints, and its killed children."""

    def __init__(self, log: str) -> None:
        self._log, self._waitpid, self._killed = log, os.waitpid, set()  # type: str, Any, set[int]
        self._exit_code = getattr(os, "waitstatus_to_exitcode", None)  # type: Any
        self._note_main_thread()

    def install(self) -> None:
        """Begin to observe this process."""
        # Importing `threading` now would load further modules. When the script does, it takes its hook from `_thread`.
        owner, name = ("threading", "excepthook") if "threading" in sys.modules else ("_thread", "_excepthook")
        after_call(sys.modules[owner], name, lambda crash: self._note_while_running(crash.exc_value))
        after_import("traceback", self._watch_printing)
        after_import("multiprocessing.popen_forkserver", lambda module: after_call(module.Popen, "poll", self._adopt))
        __import__("atexit").register(lambda: self._note(getattr(sys, "last_value", None)))
        for name in ("kill", "killpg"):
            after_call(os, name, self._note_kill)
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(after_in_child=self._note_main_thread)
        os.waitpid = _StandIn("os", "waitpid", self._wait)
        if self._exit_code:
            os.waitstatus_to_exitcode = _StandIn("os", "waitstatus_to_exitcode", self._code_of)

    def watch_exit(self) -> None:
        """Log an exit of this process with a code other than 0, which the shell that started it may ignore."""
        pid = os.getpid()

        def leave(code: "Any" = None) -> None:
            if code and os.getpid() == pid:
                self._announce(pid, "it called exit(%r)" % (code,))
            raise SystemExit(code)

        vars(sys)["exit"] = _StandIn("sys", "exit", leave)
        vars(__import__("builtins")).update(exit=sys.exit, quit=sys.exit)

    def _note_main_thread(self) -> None:
        self._main_thread = sys.modules["_thread"].get_ident()

    def _note_kill(self, pid: int, number: int) -> None:
        if number and pid != os.getpid():
            self._killed.add(abs(pid))

    def _watch_printing(self, traceback: "Any") -> None:
        def note(*args: "Any") -> None:
            given = (each for each in args if isinstance(each, BaseException))
            self._note_while_running(next(given, sys.exc_info()[1]))

        for name in ("print_exception", "format_exc"):  # `logging` and `multiprocessing` use the first.
            after_call(traceback, name, note)

    def _note_while_running(self, error: "Any") -> None:
        """Log an exception, unless the main thread runs exit handlers or the finalizers of `multiprocessing`."""
        frame, calls = sys._current_frames().get(self._main_thread), [""]
        while frame:
            calls.append(frame.f_code.co_name)
            frame = frame.f_back
        if (
            calls[-1] in ("<module>", "_run_module_as_main", "_bootstrap", "_shutdown")
            and "_run_finalizers" not in calls
        ):
            self._note(error)

    def _note(self, error: "Any") -> None:
        if isinstance(error, Exception):
            self._announce(os.getpid(), "%s: %s" % (type(error).__name__, str(error)[:200]))

    def _announce(self, pid: int, text: str) -> None:
        log_event(self._log, CRASH, "%d %s" % (pid, text))
        try:
            os.write(2, CRASH_MARK % pid)
        except OSError:  # The script has closed the stream.
            return

    def _wait(self, child: int, options: int) -> "tuple[int, int]":
        pid, status = self._waitpid(child, options)
        number = os.WTERMSIG(status) if os.WIFSIGNALED(status) else 0
        if number not in (0, 2, 13, 15) and pid not in self._killed:  # SIGINT, SIGPIPE and SIGTERM ask it to end.
            self._announce(pid, "a child was killed by signal %d" % number)
        return pid, self._watched(status, lambda: log_event(self._log, CRASH, str(pid))) if status else status

    def _adopt(self, child: "Any", *_: "Any") -> None:
        """Watch the status of a child that the fork server has waited for, which does not know who killed it."""
        if type(child.returncode) is int and child.returncode:
            child.returncode = self._watched(child.returncode, lambda: log_event(self._log, CRASH, str(child.pid)))
            if child.pid in self._killed:
                child.returncode.on_read()

    def _code_of(self, status: int) -> int:
        code = self._exit_code(status)  # type: int
        return self._watched(code, status.on_read) if isinstance(status, _Status) else code

    def _watched(self, number: int, on_read: "Any") -> int:
        status = _Status(number)
        status.on_read = on_read
        return status


class ReadLog:
    """Ends the process at a read of a leftover, and logs the files that it reads outside its work folder.

    Args:
        leftovers: a file at the top of the work folder, with a line `MTIME_NS PATH` for each leftover.
        call: the `open` to call.
    """

    def __init__(self, log: str, leftovers: str, call: "Any") -> None:
        self._log, self._call, self._is_full = log, call, False
        top = os.path.dirname(leftovers)
        self._known = (*_SYSTEM, top + "/", os.path.realpath(top) + "/")
        with _open(leftovers, "rb") as file:
            self._times = {os.fsdecode(path): int(at) for at, _, path in (line[:-1].partition(b" ") for line in file)}
        self._names = set(map(os.path.basename, self._times))
        self._appended, self._read = set(), set()  # type: tuple[set[str], set[str]]

    def open(self, file: "Any", mode: str = "r", *args: "Any", **options: "Any") -> "Any":
        """Stand in for the built-in `open`."""
        try:
            path = os.path.abspath(os.fsdecode(file))
            if os.path.basename(path) in self._names:
                self._check(os.path.realpath(path), mode)
            if not (self._is_full or path.startswith(self._known) or set(mode) & set("wax")):
                self._note_outside(path)
        except (OSError, TypeError, ValueError):  # The built-in reports what concerns the script.
            pass
        return self._call(file, mode, *args, **options)

    def _check(self, path: str, mode: str) -> None:
        if path not in self._times:
            return
        status = os.stat(path)
        is_old = status.st_mtime_ns == self._times[path]
        was_read = is_old and status.st_atime_ns > status.st_mtime_ns  # by a library that bypasses `open`
        has_old_content = (is_old or path in self._appended) and "w" not in mode
        if was_read or (has_old_content and ("a" not in mode or "+" in mode)):
            log_event(self._log, LEFTOVER, path)
            os._exit(1)  # The script could catch an exception.
        if has_old_content:
            self._appended.add(path)
        else:
            del self._times[path]
            log_event(self._log, REPLACED, path)

    def _note_outside(self, path: str) -> None:
        if path not in self._read and "/." not in path and _INSTALLED.isdisjoint(path.split("/")):
            self._read.add(path)
            self._is_full = os.path.getsize(self._log) > _MOST_EVENT_BYTES
            if not self._is_full:
                log_event(self._log, READ, path)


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
    path. Only the new versions of shared files matter.

    Args:
        began: the time at which the job began.
        shared: real paths that end with a slash.
    """

    def __init__(self, log: str, run: str, began: str, *shared: str) -> None:
        self._log, self._run, self._began, self._shared = log, run, float(began), shared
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
        if (path + "/").startswith(self._shared) and len(self._read) < _MOST_READS and os.path.isfile(path):
            version = path, os.path.getmtime(path)
            if version not in self._read and version[1] >= self._began:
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
        for _package in ("lightning.pytorch", "pytorch_lightning"):
            after_import(_package + ".callbacks.progress.rich_progress", show_every_epoch)
    _is_outermost = SIGNALS in os.environ
    if os.path.isdir(os.path.dirname(os.environ.get(SIGNALS, ""))):  # A container may lack the folder.
        log_signals(os.environ.pop(SIGNALS))
    if os.access(os.path.dirname(os.environ.get(IMPORTS, "")), os.W_OK):
        log_imports(os.environ[IMPORTS], os.environ[COPY])
    _allocator_log = os.environ.get(ALLOCATOR, "")
    if _allocator_log:
        __import__("atexit").register(lambda: log_allocator(_allocator_log, allocator_peak()))
    if os.path.exists(os.environ.get(LEFTOVERS, "")):
        _crashes = CrashLog(os.environ[EVENTS])
        _crashes.install()
        if _is_outermost:
            _crashes.watch_exit()
        _versioned = VersionLog(*os.environ[VERSIONS].split("\n")).open if os.environ.get(VERSIONS) else _open
        _log = ReadLog(os.environ[EVENTS], os.environ[LEFTOVERS], _versioned)
        vars(__import__("builtins"))["open"] = vars(__import__("io"))["open"] = _StandIn("io", "open", _log.open)
    _this = sys.modules.pop(__name__)
    try:
        __import__(__name__)  # the file of that name which this one hides
    except ImportError:
        sys.modules[__name__] = _this
