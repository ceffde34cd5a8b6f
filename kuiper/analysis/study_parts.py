"""Names of a part of a study, such as `STUDY/method=FedAvg` or `STUDY/method=[A,B],seed=1`."""

import re
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path

from kuiper.analysis.cells import SEED
from kuiper.analysis.labels import label_on
from kuiper.analysis.study import Runs
from kuiper.analysis.tuning import choose
from kuiper.cluster.commands.locate import as_name
from kuiper.cluster.runs import ledger
from kuiper.errors import UnknownJob, UsageError
from kuiper.spec.study import NamedMethod, short_keys

Wanted = Mapping[str, str]
"""The text after `=`, by the word before it."""


def split_name[Name: str | Path](name: Name) -> tuple[Name | str, Wanted]:
    """Return the study and the wanted values in a name. That of one job, and any other, is returned as it is."""
    if not (found := re.fullmatch(r"(.+?)/([\w.-]+=.*)", str(name))):
        return name, {}
    try:
        ledger.find(str(name))
    except UnknownJob:
        pairs = [pair.partition("=")[::2] for pair in re.split(r",(?=[\w.-]+=)", found[2])]
        if len(dict(pairs)) < len(pairs):
            raise UsageError(f"{name} names an axis twice", "list its values once: 'STUDY/method=[A,B]'") from None
        return as_name(found[1]), dict(pairs)
    return name, {}


def names_any(wanted: Wanted, axes: Collection[str], some: Collection[str]) -> bool:
    """Return True if a name selects by one of some axes of a study."""
    return any(_axis(word, axes) in some for word in wanted)


def selected(study: Runs, wanted: Wanted) -> Runs:
    """Return the runs with the wanted values. Leaving out seeds or attacks does not change what `tune` chooses.

    Raises:
        UsageError: the study has no such axis, value or run.
    """
    tune = study.tune or {}
    deciding = [SEED, tune.get("worst_over", ""), *tune.get("tune_on", ())]
    if names_any(wanted, study.axes, deciding) and not names_any(wanted, study.axes, [tune.get("over", "")]):
        study = choose(study)[0]
    values = {}
    for word, text in wanted.items():
        study.check_axis(axis := _axis(word, study.axes))
        values[axis] = _labels(axis, text, study.axes[axis])
    if not len(part := study.where(values)):
        shown = " and ".join(map("=".join, wanted.items()))
        raise UsageError(f"no run of {study.study_name} has {shown}", f"see `kuiper status {study.study_name}`")
    return part


def _axis(word: str, axes: Collection[str]) -> str:
    """Return the axis that a word stands for. Job names have `lr` for `optimizer.lr`."""
    return word if word in axes else {short: axis for axis, short in short_keys([*axes]).items()}.get(word, word)


def _labels(axis: str, text: str, labels: Sequence[str]) -> list[str]:
    """Read a value or a list of them. Each is spelled as in tables, or as in job names."""
    known = {NamedMethod(label, {}, {}).word: label for label in labels} | {label: label for label in labels}
    words = [text] if text in known else [each.strip() for each in text.removeprefix("[").removesuffix("]").split(",")]
    found = [known.get(word) or label_on(labels, word) for word in words]
    if unknown := [label for label in found if label not in labels]:
        raise UsageError(f"no run has {axis} {unknown[0]!r}", f"there are {', '.join(labels)}")
    return found
