"""Translate the absolute paths in a run's records after its project was moved or copied.

The records keep the paths of the place where the run was submitted, and readers translate them. Only `resume`
rewrites them (see restart/adopt.py).
"""

import os
import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from kuiper.cluster.files import read_json
from kuiper.cluster.paths import RunPaths, absolute, log_path_of
from kuiper.files.user_paths import expanded
from kuiper.spec.hostnames import LOCAL


@dataclass(frozen=True)
class Relocation:
    """The old and new locations of a run's log_path and project.

    Attributes:
        folders: pairs of an old and a new folder, the innermost first. Empty if the run has not moved.
        spec_text: the current text of the run's spec file.
    """

    folders: tuple[tuple[Path, Path], ...] = ()
    spec_text: str = ""

    @classmethod
    def of(cls, run_dir: Path) -> Relocation:
        """Compare where a run is with where its records say that it is."""
        run = RunPaths(absolute(run_dir))
        try:
            origin = origin_of(run.folder, read_json(run.job) or {})
        except KeyError, TypeError:  # The results of a run with a damaged job.json can still be read.
            origin = None
        if origin is None:
            return cls()
        old, new = log_path_of(origin), run.log_path
        spec = absolute(recorded_spec(run) or old)
        root = Path(os.path.commonpath([old.parent, spec.parent]))
        below = old.relative_to(root).parts
        if new.parts[-len(below) :] == below:
            new_root = new.parents[len(below) - 1]
            spec = new_root / spec.relative_to(root)
            if spec.parent.is_dir():
                text = spec.read_text(errors="replace") if spec.is_file() else ""
                return cls(((old, new), (root, new_root), *_moved_checkout(run, root, new_root)), text)
        return cls(((old, new),))  # Only the log_path has moved.

    def path(self, path: str) -> str:
        """Return the new location of an absolute path. Paths outside the project do not change."""
        for old, new in self.folders:
            if Path(path).is_relative_to(old):
                is_translated = new.is_relative_to(old) and Path(path).is_relative_to(new)
                return path if is_translated else str(new / Path(path).relative_to(old)) + "/" * path.endswith("/")
        return path

    def values(self, value: Any) -> Any:
        """Translate the paths in nested settings, except existing ones that the spec still names in full."""
        if not self.folders:
            return value
        if isinstance(value, Mapping):
            return {key: self.values(each) for key, each in value.items()}
        if isinstance(value, list):
            return [self.values(each) for each in value]
        if not isinstance(value, str) or not value.startswith(("/", "~/")):
            return value
        if self._is_named(value):
            return value
        return self.path(value) if value.startswith("/") else self._below_home(value)

    def work(self, work: Mapping[str, Any], folder: Path) -> dict[str, Any]:
        """Return `job.work` for the new folder of a spec. Its `data` may not exist yet, or lie outside the project."""
        from kuiper.spec.provision import portable

        data = {name: path if self._is_named(path) else portable(folder / name) for name, path in work["data"].items()}
        return {**work, "folder": portable(folder), "data": data}

    def _is_named(self, path: str) -> bool:
        return bool(re.search(re.escape(path) + r"(?![\w/.-])", self.spec_text)) and os.path.exists(expanded(path))

    def _below_home(self, path: str) -> str:
        """Translate `~/...`. The home folder may have been another user's, so each one above the project is tried."""
        from kuiper.spec.provision import portable

        for home in self.folders[-1][0].parents:
            old = str(home / path[2:])
            if (new := self.path(old)) != old and os.path.exists(new):
                return portable(Path(new))
        return path


def _moved_checkout(run: RunPaths, old: Path, new: Path) -> list[tuple[Path, Path]]:
    """Return the old and the new place of a job's checkout, if it has moved together with a folder in it."""
    top = Path((read_json(run.code) or {}).get("beside") or old)
    below = old.relative_to(top).parts if top in old.parents else ()
    return [(top, new.parents[len(below) - 1])] if below and new.parts[-len(below) :] == below else []


def origin_of(run_dir: Path, record: Mapping[str, Any]) -> Path | None:
    """Return the run directory that the content of a job.json names, or None if the run is still there."""
    # Releases up to 0.5.0 updated `run_dir` whenever they saved the record, but not the folder in `sites`.
    local = [site["run_dir"] for site in record.get("sites", ()) if site["address"]["host"] == LOCAL]
    for path in map(Path, [*local, record.get("run_dir", run_dir)]):
        if path.is_absolute() and path.name == record.get("run_id"):
            with suppress(OSError):
                if path == run_dir or path.samefile(run_dir):
                    return None
            return path
    return None


def recorded_spec(run: RunPaths) -> Path | None:
    """Return the untranslated path of a run's spec. Before release 0.4.0, at most its folder was recorded."""
    if isinstance(path := (read_json(run.setup) or {}).get("path"), str):
        return Path(path)
    beside = (read_json(run.code) or {}).get("beside")
    return Path(beside, run.spec.name) if beside else None


def relocated_config(run_dir: Path, config: dict[str, Any]) -> dict[str, Any]:
    """Return the resolved configuration of a run with the paths of the place where it is now.

    `job.first_paths` keeps the original spec path and settings, which the run's `spec_hash` covers.
    """
    relocation = Relocation.of(run_dir)
    if not relocation.folders:
        return config
    job, conf = relocation.values(config["job"]), relocation.values(config["conf"])
    spec = recorded_spec(RunPaths(run_dir))
    if spec and "work" in job:
        job["work"] = relocation.work(job["work"], Path(relocation.path(str(spec))).parent)
    first = config["job"].get("first_paths", {"spec": spec and str(spec), "conf": {}})
    changed = {key: value for key, value in config["conf"].items() if conf[key] != value}
    return {**config, "job": job | {"first_paths": first | {"conf": changed | first["conf"]}}, "conf": conf}
