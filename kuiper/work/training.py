"""The work folder of a training job with the user's code. Its processes on one host share it, across attempts."""

import os
import shutil
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from importlib.machinery import ModuleSpec
from importlib.util import cache_from_source
from pathlib import Path
from pkgutil import get_importer
from types import ModuleType
from typing import Any

from kuiper.agent import files, inputs
from kuiper.identity.code_digest import LAYOUT
from kuiper.identity.used_files import add_used_files
from kuiper.work.folder import WorkFolder, data_sources
from kuiper.work.lookups import Lookups
from kuiper.work.startup.sitecustomize import import_from_copy
from kuiper.work.trial_writes import TrialWrites

_USER, _CLEARING = ".works-in-copy", ".clears-copy"
"""Marks in the folder of a process that uses the work folder, and in the run directory while that is cleared."""
_CLEARING_SECONDS = 60.0
"""The age at which the second mark is that of a killed process."""


class TrainingFolder:
    """Moves one process into its job's work folder. The last process that leaves keeps only what the job wrote."""

    def __init__(self, config: Mapping[str, Any], run_dir: Path, rank: int) -> None:
        self._config, self._run_dir, self._pid = config, run_dir, os.getpid()
        processes = config["processes"]
        self._folders = [run_dir / each["name"] for each in processes if each["host"] == processes[rank]["host"]]
        self._mark = run_dir / processes[rank]["name"] / _USER
        self.work = WorkFolder(run_dir, _snapshot_of(config), config["job"]["work"])
        self.lookups = Lookups(self.work)
        self.trial_writes = TrialWrites(self.work.top, self._mark, [each / _USER for each in self._folders])

    @classmethod
    def of(cls, config: Mapping[str, Any], run_dir: Path, rank: int) -> TrainingFolder | None:
        """Return None for a job without the user's code, and for the code of a release before 0.11.0."""
        has_project = "work" in config["job"] and (_snapshot_of(config) / LAYOUT).exists()
        return cls(config, run_dir, rank) if has_project else None

    def enter(self) -> dict[str, Any]:
        """Complete the copy, and import and work there. Return the configuration with the copy as the spec's folder."""
        work = self.work
        self._mark.mkdir(parents=True, exist_ok=True)
        with suppress(FileNotFoundError):
            while time.time() - (self._run_dir / _CLEARING).stat().st_mtime < _CLEARING_SECONDS:
                time.sleep(0.05)
        work.fill(self._mark)
        for kept, compiled in self._bytecode():
            with suppress(OSError):
                if os.path.exists(kept):
                    os.makedirs(os.path.dirname(compiled), exist_ok=True)
                    os.link(kept, compiled)
        self._import_from_copy()
        os.chdir(self._in_copy(os.getcwd()))
        os.environ["PWD"] = os.getcwd()
        return {**self._config, "job": {**self._config["job"], "spec_folder": str(work.start)}}

    def _import_from_copy(self) -> None:
        """Redirect the entries of `sys.path` that lie in the snapshot or the project. Their order stays as it is."""
        for index, entry in enumerate(sys.path):
            if os.path.realpath(entry) == os.path.realpath(self.work.snapshot):
                sys.path[index] = entry = os.path.abspath(entry)
                sys.path_importer_cache[entry] = _MovedModules(entry, self.work.module_folders)
            else:
                sys.path[index] = self._in_copy(entry)
        import_from_copy(str(self.work.original_root), str(self.work.root))

    def _in_copy(self, path: str) -> str:
        """Translate a path of the snapshot, where `setup_commands` run. Any other path is their own choice."""
        name = os.path.relpath(os.path.realpath(path), os.path.realpath(self.work.snapshot))
        place = self.work.place_of(name)
        return place if name.partition("/")[0] != os.pardir and os.path.exists(place) else path

    def _bytecode(self) -> Iterator[tuple[str, str]]:
        """Yield the paths of each module's bytecode in the snapshot and in the copy. The jobs compile it only once."""
        for path, name in self.work.copies.items():
            if name.endswith(".py"):
                yield cache_from_source(os.path.join(self.work.snapshot, name)), cache_from_source(path)

    def leave(self) -> None:
        """Record what the job has read, and clear the folder unless another process still works there."""
        if os.getpid() != self._pid or not self._mark.exists():  # A fork inherits the exit handlers.
            return
        clearing = self._run_dir / _CLEARING
        with suppress(OSError):  # The job's result does not depend on this.
            self._record_reads()
            shutil.rmtree(self._mark, ignore_errors=True)
            clearing.touch()  # A process that starts now either sees this mark, or has made its own.
            try:
                if not any((each / _USER).exists() and not (each / "exit.json").exists() for each in self._folders):
                    self._clear()
            finally:
                clearing.unlink(missing_ok=True)

    def _record_reads(self) -> None:
        """Add the reads that Python does not announce, such as those of libraries in C."""
        paths = (path for path in self.work.files_read() or () if os.path.exists(path) and not path.endswith(".py"))
        add_used_files(self._mark.parent, list(filter(None, map(self.lookups.dependency, paths))))

    def _clear(self) -> None:
        first, sources = self._folders[0], data_sources(self._config)
        read = {key: inputs.fingerprint(sources[key], "") for key in (f"data.{name}" for name in self.work.data_read())}
        if read:
            earlier = files.read(str(first), inputs.RECORD) or {}  # A run on edited data must not pass for a new one.
            files.write(str(first / inputs.RECORD), read | earlier, sync=False)
        for kept, compiled in self._bytecode():
            with suppress(OSError):
                if os.path.exists(compiled):  # It has the time of its source, so no job takes that of an edited one.
                    os.makedirs(os.path.dirname(kept), exist_ok=True)
                    os.replace(compiled, kept)
        self.trial_writes.close()
        self.work.keep_written(first)


class _MovedModules:
    """The finder for the snapshot's entry of `sys.path`. It takes the user's modules from the work folder."""

    def __init__(self, snapshot: str, folders: Mapping[str, str]) -> None:
        self._default = get_importer(snapshot)
        self._moved = {name: get_importer(folder) for name, folder in folders.items()}

    def find_spec(self, name: str, target: ModuleType | None = None) -> ModuleSpec | None:
        finder = self._moved.get(name, self._default)
        return finder.find_spec(name, target) if finder else None


def _snapshot_of(config: Mapping[str, Any]) -> Path:
    return Path(config["job"]["spec_folder"]).parent
