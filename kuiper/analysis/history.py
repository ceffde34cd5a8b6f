"""Notes on what happened before and after some runs: earlier runs of their name, and edits to their files."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from kuiper.analysis.runs import Run
from kuiper.cluster.prepare.used_code import stale_notes
from kuiper.cluster.runs import ledger
from kuiper.errors import KuiperError
from kuiper.identity.configuration import differing
from kuiper.results.notes import Note, changed_since, first_few


def edit_notes(runs: Sequence[Run]) -> list[Note]:
    """Return a note each if the code, the data or the artifact of some runs has been edited since."""
    notes = stale_notes(run.folder for run in runs)
    notes += changed_since("data changed", "Data", {run.folder: run._edited_data for run in runs})
    if edited := {run.folder: run._edited_artifact for run in runs if run._edited_artifact}:
        names = first_few(sorted(set().union(*edited.values())))
        fact = "Files of the artifact differ from its manifest:"
        notes.append(Note("artifact edited", fact, edited, advice=f"{names}."))
    return notes


def earlier_runs(job: ledger.Job, config: Mapping[str, Any]) -> dict[Path, list[str]]:
    """Return the keys in which earlier runs of a job's name differ from it; of equal runs, only for the newest."""
    found, seen = {}, {job.spec_hash}
    for folder in sorted(set(job.run_dir.parent.iterdir()) - {job.run_dir}, reverse=True):
        with suppress(KuiperError):  # A damaged earlier run must not hide this one.
            other = ledger.load(folder) if (folder / "ps" / "training_perf").exists() else None
            if other and not other.smoke and other.created < job.created and other.spec_hash not in seen:
                seen.add(other.spec_hash)
                if keys := differing(ledger.config_of(other), config):
                    found[folder] = keys
    return found


def earlier_notes(runs: Sequence[Run]) -> list[Note]:
    """Return a note if a name was asked for, and its earlier runs with other settings are not shown."""
    shown = {run.folder for run in runs}
    hidden = {folder: keys for run in runs for folder, keys in run._earlier.items() if folder not in shown}
    if not hidden:
        return []
    newest = [run for run in runs if run._earlier.keys() - shown]
    names = [*dict.fromkeys(run.config["job"].get("series") or run.config["job"]["job_name"] for run in newest)]
    keys = [*dict.fromkeys(key for each in hidden.values() for key in each)]
    ids = " ".join([folder.name for folder in hidden][:3])
    text = (
        f"Earlier runs of {first_few(names)} have other settings ({first_few(keys)}) and are not shown. "
        f"To include them, add the run ids {ids}{' and others' * (len(hidden) > 3)} to the command."
    )
    return [Note("earlier runs", text, (run.folder for run in newest))]
