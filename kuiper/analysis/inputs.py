"""The versions of the datasets, traces and client maps that runs have read. A graph is part of the configuration."""

import hashlib
import json
from collections.abc import Mapping, Sequence
from itertools import combinations
from operator import ne
from pathlib import PurePath

from kuiper.analysis.runs import Run, read_json
from kuiper.results.notes import Note

INPUTS = "inputs"
"""The axis that tells runs with different versions apart."""
_GROUPS = ("devices", "availability", "partition")
_UNKNOWN = ("unknown", "missing")


def input_versions(run: Run) -> dict[str, tuple[str, ...]]:
    """Return the digests of each such file by its path, as far as the run has recorded it."""
    choices = {group: run.config["conf"].get(group) for group in _GROUPS}
    paths = {
        f"{group}.{name}": str(choice[name])
        for group, choice in choices.items()
        if isinstance(choice, Mapping)
        for name in choice.get("_files_", ())
    }
    recorded = read_json(run.folder / "ps" / "inputs.json") if paths else {}
    digests = {path: recorded.get(key, {}).get("digest", "unknown") for key, path in paths.items()}
    return {path: (digest,) for path, digest in digests.items() if digest not in _UNKNOWN} | _dataset_version(run)


def _dataset_version(run: Run) -> dict[str, tuple[str, ...]]:
    """Return the digests of a dataset's files and of its samples, under a path that stands for its settings.

    Neither alone shows an edit: large files are compared by their times, and a split may depend on the seed.
    The folders of a user's loader do not count, since it may write to them.
    """
    dataset = run.config["conf"].get("dataset") or {}
    is_built_in = str(dataset.get("_target_")).startswith("kuiper.")
    keys = [f"dataset.{name}" for name in sorted(dataset) if is_built_in or PurePath(str(dataset[name])).suffix]
    recorded = read_json(run.folder / "ps" / "inputs.json")
    files = [recorded[key]["digest"] for key in keys if key in recorded]
    samples = files and read_json(run.folder / "data.json").get("held", {}).get("ps")
    if not samples or any(digest in _UNKNOWN for digest in files):
        return {}
    return {f"{_digest(dataset)}/dataset": (_digest(files), _digest(samples))}


def _digest(value: object) -> str:
    return hashlib.sha256(json.dumps(value, sort_keys=True, default=str).encode()).hexdigest()


def changed_inputs(versions: Sequence[Mapping[str, tuple[str, ...]]]) -> list[str]:
    """Return the paths that occur in two versions that differ in every digest."""
    pairs = combinations({version for each in versions for version in each.items()}, 2)
    return sorted({path for (path, ours), (other, theirs) in pairs if path == other and all(map(ne, ours, theirs))})


def input_axes(runs: Sequence[Run]) -> list[dict[str, str]]:
    """Return for each run the versions that it has read, such as `devices.csv@1a2b3c4d`, if the runs differ in them."""
    versions = [input_versions(run) for run in runs]
    changed = changed_inputs(versions)
    texts = [[f"{PurePath(path).name}@{each[path][0][:8]}" for path in changed if path in each] for each in versions]
    return [{INPUTS: "+".join(text) or "none"} if changed else {} for text in texts]


def input_notes(runs: Sequence[Run]) -> list[Note]:
    """Return a sentence that names the files that were read in different versions, if there are any."""
    names = ", ".join(PurePath(path).name for path in changed_inputs([input_versions(run) for run in runs]))
    text = f"The runs read different versions of {names}, so they are not averaged together."
    return [Note("different inputs", text, (run.folder for run in runs))] if names else []
