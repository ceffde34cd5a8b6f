"""Caveats: reasons to doubt the result of a run. Unlike a degraded run, a run with caveats counts in means."""

import json
from collections import Counter
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, TypedDict

from kuiper.results.corrections import POSSIBLY_WRONG, WRONG, release_faults

FILE = "caveats.json"
"""A process keeps {"caveats": {label: explanation}} there."""
MISSED, PARTLY_MISSED, NO_EFFECT = "attack missed", "attack partly missed", "attack had no effect"
UNCHECKED = "unchecked"
UNCHANGED = "model unchanged"
UNUSED, UNADAPTED, UNDEFENDED = "settings unused", "attack not adapted", "statistics undefended"
BYPASSED, MISJUDGED = "evaluate bypassed", "cohorts estimated"
WORK_ESTIMATED = "work estimated"
ATTRIBUTES_LOST, STATE_LOST = "attributes lost", "state lost"
EXCHANGE_MISSED = "exchange missed"
PERSONAL_DROPPED = "personal updates dropped"
FILE_MISSED = "file not copied"
OLD_COPY = "old copy"
OTHER_MODEL = "shared model scored"
NEGATIVE_VARIANCE = "negative variance"
LEAKED = "scored on trained samples"
NO_SCORES, DOUBTFUL_SCORES, THINNED = "no scores", "doubtful scores", "curve thinned"
PROCESSES_LEFT, DATA_REWRITTEN = "processes left", "data rewritten"
LABELS = (
    *(NO_SCORES, DOUBTFUL_SCORES, THINNED, PROCESSES_LEFT, DATA_REWRITTEN),
    *(LEAKED, OLD_COPY, STATE_LOST, NEGATIVE_VARIANCE),
    *(MISSED, PARTLY_MISSED, NO_EFFECT, UNCHECKED, WRONG, POSSIBLY_WRONG, UNCHANGED),
    *(UNUSED, UNADAPTED, UNDEFENDED, BYPASSED, MISJUDGED, WORK_ESTIMATED, ATTRIBUTES_LOST),
    *(EXCHANGE_MISSED, OTHER_MODEL, PERSONAL_DROPPED, FILE_MISSED),
)
"""The labels that a run can get. A stored run may have others, which are shown alike."""

Caveats = dict[str, str]
"""Explanations by label."""


class UnsavedChange(TypedDict):
    """An observed change to the user's objects, which the checkpoints from `step` on lack."""

    what: str
    step: int


class CaveatWarning(UserWarning):
    """A run that was loaded has a caveat."""


def joined(by_process: Iterable[Mapping[str, str]]) -> Caveats:
    """Join the caveats of processes. The first process with a label explains it."""
    found: Caveats = {}
    for own in by_process:
        found |= {label: text for label, text in own.items() if label not in found}
    return found


def recorded(folder: Path) -> Caveats:
    """Return the caveats in the folder of one process."""
    return dict(_read(folder / FILE).get("caveats", {}))


def caveats_in(run_dir: Path) -> Caveats:
    """Return the caveats of a run from its directory. job.json has those of processes on other hosts."""
    folders = sorted((path.parent for path in run_dir.glob(f"*/{FILE}")), key=lambda one: (one.name != "ps", one))
    final = _read(run_dir / "job.json").get("final") or {}
    return joined([*map(recorded, folders), final.get("caveats", {}), release_faults(run_dir)])


def lost_at(step: float, checks: Iterable[Mapping[str, Any]]) -> UnsavedChange | None:
    """Return a change that the checkpoint of a step lacks, given the resume_check.json of some processes."""
    changes = (check["change"] for check in checks if check.get("change"))
    return next((change for change in changes if step and change["step"] <= step), None)


def caveat_lines(caveats: Mapping[str, str]) -> list[str]:
    """Return "label: explanation" for each caveat."""
    return [f"{label}: {text}" for label, text in caveats.items()]


def counted_labels(by_run: Iterable[Iterable[str]], total: int) -> list[str]:
    """Return the labels that occur among `total` runs, as "unchecked" or "unchecked in 2 of 3"."""
    counts = Counter(label for labels in by_run for label in labels)
    return [label if count == total else f"{label} in {count} of {total}" for label, count in counts.items()]


def _read(path: Path) -> dict[str, Any]:
    try:
        content = json.loads(path.read_bytes())
    except OSError, ValueError:
        return {}
    return content if isinstance(content, dict) else {}
