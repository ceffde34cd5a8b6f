"""Import the user's code to ask it for its signatures.

A child process does that in a temporary copy of the spec's folder. So an import changes neither the project nor this
process, and torch is not loaded here.
"""

import builtins
import importlib
import inspect
import logging
import os
import pickle
import re
import shutil
import signal
import sys
import sysconfig
import tempfile
import threading
import warnings
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cache
from itertools import islice
from pathlib import Path
from types import FunctionType, ModuleType
from typing import Any

from kuiper._base.user_code import is_own, own_frames
from kuiper.config.definitions import Definition, of_object
from kuiper.config.instantiate import factory
from kuiper.errors import SpecError
from kuiper.spec import schema
from kuiper.spec.job import Spec
from kuiper.spec.provision import data_entries
from kuiper.work.startup.sitecustomize import import_from_copy

log = logging.getLogger(__name__)

SECONDS = 60
"""A longer import is reported. It is never cut off, since the job would take a file that it was writing for whole."""
_SLOW = 'importing your code has taken %d s so far; keep training under `if __name__ == "__main__":`'
_MAX_FILES, _MAX_BYTES = 1000, 50 << 20
_NOT_OWN = f"{sysconfig.get_path('stdlib')}/", f"{Path(__file__).parents[1]}/"
_DEFINED = FunctionType, type
_TARGET = re.compile(r"_target_': '([\w.]+)'")


@dataclass(frozen=True)
class Answer:
    """The result of importing a target.

    Attributes:
        definition: None if the import has failed.
        fault, remedy: the reason for that. It completes "is 'mine.f', ...".
        fails_here, fails_anywhere: True if the job would fail in the same way on this machine, or on any.
        imports: the modules that the user's files have imported.
        stamps: the size and time of those files, by path.
    """

    definition: Definition | None = None
    fault: str = ""
    remedy: str = ""
    fails_here: bool = False
    fails_anywhere: bool = False
    imports: frozenset[str] = frozenset()
    stamps: Mapping[str, tuple[int, int] | None] = field(default_factory=dict)


@dataclass
class OwnCode:
    """The code that the specs of one folder allow. `runs_here` is False if only its hosts need to import it."""

    spec: Spec
    allow: tuple[str, ...]
    runs_here: bool
    answers: dict[str, Answer] = field(default_factory=dict)
    import_path: list[str] = field(default_factory=lambda: sys.path[:])

    def ask(self, target: str) -> Answer:
        """Import a target. The spec's other targets come along, since importing torch takes seconds."""
        if target not in self.answers and self._is_loaded(target.rpartition(".")[0]):
            with suppress(SpecError):  # The child explains it.
                self.answers[target] = Answer(of_object(factory({"_target_": target}, self.allow).func))
        if target not in self.answers:
            named = _TARGET.findall(repr([self.spec.job_conf, self.spec.document.data]))
            others = [each for each in named if each.startswith(self.allow) and each not in self.answers]
            with tempfile.TemporaryDirectory(prefix="kuiper-check-", ignore_cleanup_errors=True) as scratch:
                self.answers |= self._in_child([target, *others], Path(scratch))
            if target not in self.answers:
                lost = Answer(fault="whose import has crashed")
                module = target.rpartition(".")[0]
                self.answers |= {each: lost for each in (target, *others) if each.rpartition(".")[0] == module}
        return self.answers[target]

    def _is_loaded(self, module: str) -> bool:
        """Return True for a module outside the spec's folder that this process has, so that no import is needed."""
        file = getattr(sys.modules.get(module), "__file__", None)
        return file is not None and not Path(file).is_relative_to(self.spec.path.parent)

    def _in_child(self, targets: Sequence[str], scratch: Path) -> dict[str, Answer]:
        answers: dict[str, Answer] = {}
        with open(scratch / "answers", "w+b", buffering=0) as file:
            with warnings.catch_warnings(action="ignore"):  # Python warns if there are other threads.
                child = os.fork()
            if not child:
                try:
                    _isolate()
                    _copy_project(self.spec, scratch / "project")
                    _enter(scratch / "project", self.spec.path.parent)
                    for answer in _answers(targets, self.allow, self.spec.path.parent):
                        pickle.dump(answer, file)
                finally:
                    os._exit(0)
            notice = threading.Timer(SECONDS, log.warning, [_SLOW, SECONDS])
            try:
                notice.start()
                os.waitpid(child, 0)
            finally:
                notice.cancel()
                with suppress(OSError):
                    os.killpg(child, signal.SIGKILL)
            file.seek(0)
            with suppress(EOFError, pickle.UnpicklingError):
                while True:
                    answers |= pickle.load(file)
        return answers


_permitted: dict[Path, OwnCode] = {}


def permit(spec: Spec, runs_here: bool) -> None:
    """Let checks import what a spec allows. An artifact's spec needs consent first.

    An import can take seconds, so the earlier definitions stay until one of their files changes.
    """
    earlier = _permitted.get(spec.path.parent) or OwnCode(spec, (), runs_here)
    stamp = cache(_stamp)
    kept = {
        target: answer
        for target, answer in (earlier.answers if earlier.import_path == sys.path else {}).items()
        if answer.stamps and all(stamp(path) == before for path, before in answer.stamps.items())
    }
    _permitted[spec.path.parent] = OwnCode(spec, tuple(dict.fromkeys([*spec.allow, *earlier.allow])), runs_here, kept)


def _stamp(path: str) -> tuple[int, int] | None:
    with suppress(OSError):
        status = os.stat(path)
        return status.st_size, status.st_mtime_ns
    return None


def _module_files() -> dict[str, str]:
    """Return the file of each imported module, except those of kuiper and of libraries."""
    modules = [(name, each) for name, each in sys.modules.copy().items() if issubclass(type(each), ModuleType)]
    files = ((name, str(object.__getattribute__(each, "__dict__").get("__file__"))) for name, each in modules)
    return {name: file for name, file in files if "-packages/" not in file and not file.startswith(_NOT_OWN)}


def permitted(folder: Path) -> OwnCode | None:
    """Return the code that may be imported for the specs of a folder."""
    return _permitted.get(folder)


def _isolate() -> None:
    os.setsid()
    sys.stdin = sys.stdout = sys.stderr = open(os.devnull, "r+")  # noqa: SIM115 - until the process ends
    for number in range(3):
        os.dup2(sys.stdout.fileno(), number)
    sys.dont_write_bytecode, sys.breakpointhook = True, lambda *_, **__: None
    os.environ["WANDB_MODE"] = "disabled"
    if torch := sys.modules.get("torch"):
        torch.set_num_threads(1)  # The parent's threads do not exist here.


def _copy_project(spec: Spec, copy: Path) -> None:
    """Copy the entries of the spec's folder that fit, the allowed modules first. The paths of `data` are links."""
    folder, data, files, size = spec.path.parent, data_entries(spec)[0], _MAX_FILES, _MAX_BYTES
    copy.mkdir()
    for name in data:
        with suppress(OSError):
            if (link := Path(os.path.normpath(copy / name))).is_relative_to(copy.parent):
                link.parent.mkdir(parents=True, exist_ok=True)
                link.symlink_to(folder / name)
    skipped = {(folder / name).resolve() for name in (spec.log_path, *data)}
    allowed = {prefix.partition(".")[0] for prefix in spec.allow}
    for entry in sorted(folder.iterdir(), key=lambda each: (each.stem not in allowed, each.is_dir(), each)):
        with suppress(OSError):
            paths = [*islice(_contents(entry, skipped), files + 1)]
            if len(paths) <= files and (needed := sum(path.stat().st_size for path in paths)) <= size:
                files, size = files - len(paths), size - needed
                for path in paths:
                    target = copy / path.relative_to(folder)
                    target.mkdir(exist_ok=True) if path.is_dir() else shutil.copy(path, target)


def _enter(copy: Path, folder: Path) -> None:
    """Work in a copy of a folder, and import from there what it has."""
    for name, file in _module_files().items():  # This process may have imported them before an edit.
        if name != "__main__" and file.startswith(f"{folder}/") and is_own(Path(file)):
            del sys.modules[name]
    sys.path[:] = map(os.path.abspath, sys.path)
    import_from_copy(str(folder), str(copy))
    sys.path += [str(copy), str(folder)]
    importlib.invalidate_caches()
    os.chdir(copy)


def _contents(path: Path, skipped: set[Path]) -> Iterator[Path]:
    is_folder = path.is_dir() and not path.name.startswith((".", "__pycache__"))
    if (is_folder or path.is_file()) and path.resolve() not in skipped:
        yield path
        for each in path.iterdir() if is_folder else ():
            yield from _contents(each, {*skipped, path.resolve()})


def _answers(targets: Sequence[str], allow: Sequence[str], folder: Path) -> Iterator[dict[str, Answer]]:
    """Yield the answer for each target, and for the other definitions of its module, which group files may name."""
    imports, load, copy = set(), builtins.__import__, os.getcwd()

    def load_and_note(name: str, globals: Any = None, locals: Any = None, fromlist: Any = (), level: int = 0) -> Any:
        if not level and name not in imports and is_own(Path((globals or {}).get("__file__") or "?")):
            imports.add(name)
        return load(name, globals, locals, fromlist, level)

    builtins.__import__ = load_and_note
    answered: set[str] = set()
    for target in (each for each in dict.fromkeys(targets) if each not in answered):
        try:
            found = factory({"_target_": target}, allow).func
        except Exception as error:
            yield {target: Answer(None, *_failure(target, error), imports=frozenset(imports))}
            continue
        module = target.rpartition(".")[0]
        defined = {name: each for name, each in vars(sys.modules[module]).items() if issubclass(type(each), _DEFINED)}
        named = {f"{module}.{name}": each for name, each in defined.items() if each.__module__ == module}
        originals = {file.replace(copy, str(folder), 1) for file in _module_files().values()}
        known = Answer(imports=frozenset(imports), stamps={file: _stamp(file) for file in originals})
        answered.update(named)
        yield {name: replace(known, definition=of_object(each)) for name, each in ({target: found} | named).items()}


def _failure(target: str, error: BaseException) -> tuple[str, str, bool, bool]:
    """Return the fields of `Answer` for a failed import. Other errors than these may be due to the copy or the fork."""
    module, _, name = target.rpartition(".")
    cause = error.__cause__ if isinstance(error, SpecError) else error
    if isinstance(cause, AttributeError) and cause.name == name and cause.obj is sys.modules.get(module):
        return f"and its module defines no {name!r}", schema.nearest(name, dir(cause.obj)), True, True
    if isinstance(cause, SyntaxError):
        place = f"{os.path.basename(cause.filename or '')}:{cause.lineno}"
        return f"and {place} is not Python: {cause.msg}", "correct that line", True, True
    if isinstance(error, SpecError) and not isinstance(cause, ImportError | AttributeError):
        return f"and {error.message.removeprefix('_target_: ')}", error.remedy, True, cause is None
    assert cause
    place = "".join(f"{each.filename}:{each.lineno} " for each in own_frames(cause)[:1]) or "its module "
    if isinstance(cause, ModuleNotFoundError):
        fault = f"{place}imports {cause.name!r}, which is neither installed here nor beside the spec"
        remedy = "install it, or correct the name; a job runs a copy of the spec's folder, so put others on PYTHONPATH"
        return f"which cannot be imported: {fault}", remedy, True, False
    fault = f"{place}raises {type(cause).__name__}: {re.sub(r' [(]/.*[)]$', '', str(cause))[:300]}"
    is_certain = isinstance(cause, ImportError | AttributeError | NameError)
    remedy = "correct that line"
    if isinstance(cause, ImportError) and cause.name_from and (source := sys.modules.get(cause.name or "")):
        remedy = schema.nearest(
            cause.name_from, [key for key, each in vars(source).items() if not inspect.ismodule(each)]
        )
    return f"which cannot be imported: {fault}", remedy, is_certain, False
