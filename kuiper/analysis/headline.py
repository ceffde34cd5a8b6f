"""Texts of a picture: title, subtitle, caption, and cautions about runs that do not compare."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from kuiper.analysis.curves import Curve
from kuiper.analysis.groups import code_notes
from kuiper.analysis.labels import differing_keys, is_other_data, show
from kuiper.analysis.panels import marks_note, start_note

SEPARATOR = "  ·  "


def headline(curves: Sequence[Curve], measured: str = "") -> tuple[str, str]:
    """Title and subtitle: what all runs share; what differs is in the labels.

    Args:
        measured: the numbers that are drawn, where they are several.
    """
    different = differing_keys([curve.config for curve in curves])
    conf = curves[0].config["conf"]

    def shared(group: str) -> str | None:
        return None if group in different or group not in conf else show(conf[group].get("_name_"))

    title = capitalised(measured or curves[0].measured)
    if any(is_other_data(key) for key in different):
        title += f" on different {_differing_data(different)}"
    elif shared("dataset"):
        title += f" on {shared('dataset')}"
    nodes, byzantine = (conf.get(key) for key in ("num_workers", "num_byzantine"))
    facts = [shared("algorithm"), shared("model")]
    facts += [
        shared(key) for key in ("train_step", "local_update", "server_update") if isinstance(conf.get(key), Mapping)
    ]
    if len(curves) == 1:
        facts.append(shared("aggregator"))
    if shared("partition") not in (None, "iid"):
        facts.append(_with_parameter(conf["partition"], "partition", different))
    if byzantine and not {"num_workers", "num_byzantine"} & different:
        title += f", {byzantine} of {nodes} nodes Byzantine"
        if shared("attack") not in (None, "none"):
            title += f" ({_with_parameter(conf['attack'], 'attack', different)})"
    elif nodes and "num_workers" not in different:
        facts.append(f"{nodes} nodes")
    counts = sorted({len(curve.runs) for curve in curves})
    if counts[-1] > 1:
        facts.append(f"mean of {' or '.join(map(str, counts))} seeds, band: its 95 % confidence interval")
    elif "seed" in conf and "seed" not in different:
        facts.append(f"seed {conf['seed']}")
    if any(curve.worst for curve in curves):
        side = "up" if curves[0].score.lower_is_better else "down"
        worst = "thin line: the worst" if counts[-1] > 1 else f"band: {side} to the worst"
        facts.append(f"line: mean over honest peers, {worst}")
    facts += [start_note(curves), marks_note(curves)]
    return title, SEPARATOR.join(fact for fact in facts if fact)


def capitalised(text: str) -> str:
    """Return a text with a capital first letter, the others as they are."""
    return text[:1].upper() + text[1:]


def caption(curves: Sequence[Curve], measured: str = "") -> str:
    """Title and subtitle in one, for below a picture that has neither."""
    title, subtitle = headline(curves, measured)
    return ". ".join([title, *subtitle.split(SEPARATOR)]) + "."


def cautions(curves: Sequence[Curve]) -> list[str]:
    """Sentences about runs whose numbers do not compare."""
    different = differing_keys([curve.config for curve in curves])
    said = []
    if any(is_other_data(key) for key in different):
        said.append(f"the runs have different {_differing_data(different)}: their scores do not compare")
    units = dict.fromkeys(curve.unit for curve in curves)
    if len(units) > 1:
        said.append(f"{' and '.join(f'{unit}s' for unit in units)} share an axis: a round has many local steps")
    if len({curve.virtual for curve in curves}) > 1:
        said.append("some clocks are virtual and others wall clocks: their times do not compare")
    return said + code_notes(run for curve in curves for run in curve.runs)


def _differing_data(different: set[str]) -> str:
    return "tasks" if "task" in different else "data sets" if "dataset" in different else "data"


def _with_parameter(group: dict[str, Any], key: str, different: set[str]) -> str:
    """`ipm, eps 10`: the choice and its first parameter, the one that matters, if all runs share it."""
    name = next((each for each in group if not each.startswith("_")), None)
    if name is None or group[name] is None or f"{key}.{name}" in different:
        return group["_name_"]
    return f"{group['_name_']}, {name} {show(group[name])}"
