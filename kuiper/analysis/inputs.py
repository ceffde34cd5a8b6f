"""The versions of the traces and client maps that runs have read. A graph's edges are part of the configuration."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import PurePath

from kuiper.analysis.runs import Run, read_json

INPUTS = "inputs"
"""The axis that tells runs with different versions apart."""
_GROUPS = ("devices", "availability", "partition")


def input_versions(run: Run) -> dict[str, str]:
    """Return the digest of each such file by its path, as far as the run has recorded it."""
    choices = {group: run.config["conf"].get(group) for group in _GROUPS}
    paths = {
        f"{group}.{name}": str(choice[name])
        for group, choice in choices.items()
        if isinstance(choice, Mapping)
        for name in choice.get("_files_", ())
    }
    recorded = read_json(run.folder / "ps" / "inputs.json") if paths else {}
    digests = {path: recorded.get(key, {}).get("digest", "unknown") for key, path in paths.items()}
    return {path: digest for path, digest in digests.items() if digest not in ("unknown", "missing")}


def changed_inputs(versions: Sequence[Mapping[str, str]]) -> list[str]:
    """Return the paths that occur with several digests."""
    pairs = {pair for each in versions for pair in each.items()}
    paths = [path for path, _ in pairs]
    return sorted({path for path in paths if paths.count(path) > 1})


def input_axes(runs: Sequence[Run]) -> list[dict[str, str]]:
    """Return for each run the versions that it has read, such as `devices.csv@1a2b3c4d`, if the runs differ in them."""
    versions = [input_versions(run) for run in runs]
    changed = changed_inputs(versions)
    texts = [[f"{PurePath(path).name}@{each[path][:8]}" for path in changed if path in each] for each in versions]
    return [{INPUTS: "+".join(text) or "none"} if changed else {} for text in texts]


def input_notes(runs: Sequence[Run]) -> list[str]:
    """Return a sentence that names the files that were read in different versions, if there are any."""
    names = ", ".join(PurePath(path).name for path in changed_inputs([input_versions(run) for run in runs]))
    return [f"The runs read different versions of {names}, which share no mean."] if names else []
