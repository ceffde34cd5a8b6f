"""Finds the spec files, the data files and the files of an artifact that have been edited since a run."""

import json
import time
from collections.abc import Mapping
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any

from kuiper.agent.fingerprint import MAX_BYTES, MAX_FILES, SMALL_BYTES, File, Late, input_digest
from kuiper.agent.inputs import MISSING, RECORD, UNKNOWN, source_files, sources
from kuiper.cluster.runs import studies
from kuiper.cluster.runs.ledger import Job
from kuiper.compat.formats import read_json
from kuiper.config import artifact_manifest
from kuiper.errors import SpecError
from kuiper.files.user_paths import DEFAULT_ROOT
from kuiper.results import display_names
from kuiper.results.variables import REFERENCES
from kuiper.spec import source as spec_source
from kuiper.spec.hostnames import LOCAL

_GROUPS = ("dataset", "client_dataset", "partition", "devices", "availability")
_SECONDS = 2.0
"""A folder that takes longer to list is not compared."""


class Edits:
    """Compares runs with the files on this machine. Files that several runs share are read once."""

    def __init__(self) -> None:
        self._files, self._digest, self._artifact = cache(_list_files), cache(input_digest), cache(_check_artifact)

    def data(self, run_dir: Path, config: Mapping[str, Any]) -> list[str]:
        """Return the names of the inputs that are here, and differ from those that a run read."""
        recorded = read_json(run_dir / "ps" / RECORD) or {}
        # An artifact has a manifest, and may hold only a part of the data.
        if not recorded or artifact_manifest.artifact_of(run_dir):
            return []
        ran_here = "first_paths" not in config["job"] and config["processes"][0]["host"] == LOCAL
        changed = []
        for key, source in sources({group: config["conf"].get(group) for group in _GROUPS}).items():
            choice, before = config["conf"][key.partition(".")[0]], recorded.get(key, {})
            is_built_in = str(choice.get("_target_")).startswith("kuiper.")
            # Downloads do not change, and a user's loader may keep a cache in its folder.
            counts = "download" not in choice if is_built_in else Path(source["path"] or "").suffix
            is_known = before.get("digest", UNKNOWN) not in (MISSING, UNKNOWN)
            if counts and is_known and self._differs(self._files(json.dumps(source)), before, ran_here):
                changed.append(key if key in config["job"].get(REFERENCES, ()) else before.get("name", key))
        return changed

    def artifact(self, run_dir: Path) -> list[str]:
        """Return the files that differ from the manifest of the artifact that a run came with."""
        if not (project := artifact_manifest.artifact_of(run_dir)):
            return []
        listed, edited = self._artifact(project)
        name = run_dir.resolve().relative_to(project)
        return edited if str(name) in listed or f"{name}/job.json" in listed else []

    def _differs(self, files: tuple[File, ...], before: Mapping[str, Any], ran_here: bool) -> bool:
        sizes = [file.status.st_size for file in files]
        if not files:
            return False
        if sum(sizes) > SMALL_BYTES and max(file.status.st_mtime for file in files) == before.get("modified"):
            return False  # Every plot would otherwise read up to a gigabyte.
        by_content = (
            len(files) <= MAX_FILES and sum(sizes) <= MAX_BYTES and (len(files) <= 2 or max(sizes) <= SMALL_BYTES)
        )
        # Other digests include modification times, which a copy does not keep.
        return (by_content or ran_here) and self._digest(files) != before["digest"]


def edited_files(job: Job, with_labels: bool = True) -> list[str]:
    """Return the files of a run's spec whose settings, or else `labels`, have changed since it was submitted."""
    edited, setup = [], read_json(job.paths.setup) or {}
    for name, digest in setup.get("files", {}).items():
        with suppress(SpecError, AttributeError):  # It is gone, or is being edited.
            data = spec_source.load(job.project.folder / name).data
            unlabelled = {key: value for key, value in data.items() if key != "labels"}
            versions = [data] if with_labels else [data, unlabelled, data | {"labels": setup["spec"].get("labels")}]
            edited += [name] if digest not in map(spec_source.digest_of, versions) else []
    return edited


def unsubmitted_files(name: str, newest: Job, with_labels: bool = True) -> list[str]:
    """Return the spec files that were edited after the last submit of a name, which may have reused all runs."""
    folder = newest.paths.log_path / name
    times = [path.stat().st_mtime for path in folder.glob(display_names.FILE)]
    times += [newest.paths.config.stat().st_mtime] * newest.kind.prints_scores  # An edit of `scores` rewrites it.
    submitted = max(newest.created, studies.submitted(folder), *times)
    edited = edited_files(newest, with_labels)
    return [file for file in edited if (newest.project.folder / file).stat().st_mtime > submitted]


def _list_files(source: str) -> tuple[File, ...]:
    try:
        return tuple(source_files(json.loads(source), DEFAULT_ROOT, time.monotonic() + _SECONDS))
    except Late:
        return ()


def _check_artifact(project: Path) -> tuple[set[str], list[str]]:
    """Return the files of a manifest, and those that differ. Weights are large, and no table depends on them."""
    digests = artifact_manifest.listed_files(project)
    names = [name for name in digests if "/checkpoint/" not in name and not name.endswith(".safetensors")]
    return set(digests), artifact_manifest.differing(project, names, digests)
