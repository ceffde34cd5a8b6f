"""Make a job import its copy of the project, also where the project is installed with `pip install -e`.

The modules that it imports from elsewhere are logged, so that a study notices their edits.

Every Python that a script starts runs this file, so it suits any Python 3 and imports nothing of kuiper.
"""

import os
import sys

ORIGINAL, COPY = "KUIPER_ORIGINAL_PROJECT", "KUIPER_PROJECT_COPY"
SIGNALS, IMPORTS = "KUIPER_SIGNALS_FILE", "KUIPER_IMPORTS_FILE"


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
                if "-packages/" not in str(path) and not os.path.realpath(path).startswith(known):
                    with open(log, "ab") as file:
                        file.write(os.fsencode("%r %s\n" % (os.path.getmtime(path), os.path.realpath(path))))
            except (OSError, TypeError):  # The script's own import must not fail here.
                pass

        loader.__init__ = initialize_and_log  # type: ignore[misc]

    open(log, "ab").close()  # An empty log shows that this file has run.
    log_paths(loaders.SourceFileLoader)
    log_paths(loaders.ExtensionFileLoader)


if __name__ == "sitecustomize":
    sys.path[:] = [path for path in sys.path if path != os.path.dirname(__file__)]
    if ORIGINAL in os.environ:
        import_from_copy(os.environ[ORIGINAL], os.environ[COPY])
    if os.path.isdir(os.path.dirname(os.environ.get(SIGNALS, ""))):  # A container may lack the folder.
        log_signals(os.environ.pop(SIGNALS))
    if os.access(os.path.dirname(os.environ.get(IMPORTS, "")), os.W_OK):
        log_imports(os.environ[IMPORTS], os.environ[COPY])
    _this = sys.modules.pop(__name__)
    try:
        __import__(__name__)  # the file of that name which this one hides
    except ImportError:
        sys.modules[__name__] = _this
