"""Texts of a picture: title, subtitle and caption."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from kuiper.analysis.bands import BANDS, default_band
from kuiper.analysis.clocks import time_text
from kuiper.analysis.curves import Curve
from kuiper.analysis.labels import COMMAND, differing_keys, is_other_data, settings_of, show
from kuiper.analysis.mismatches import differing_data
from kuiper.analysis.panels import WHOLE, View, marks_note, start_note
from kuiper.results.display_names import DisplayNames

SEPARATOR = "  ·  "


def headline(curves: Sequence[Curve], measured: str = "", view: View = WHOLE) -> tuple[str, str]:
    """Title and subtitle: what all runs share; what differs is in the labels.

    Args:
        measured: the numbers that are drawn, where they are several.
    """
    different = differing_keys([curve.config for curve in curves])
    # A script or another program shares no model, data or nodes with other runs.
    outside = (curve for curve in curves if not curve.runs[0].has_settings)
    config = next(outside, curves[0]).config
    conf = config["conf"]
    names = curves[0].runs[0].display_names

    def shared(group: str) -> str | None:
        return None if group in different or group not in conf else names.value(group, show(conf[group].get("_name_")))

    title = capitalised(measured or curves[0].measured)
    if any(is_other_data(key) for key in different):
        title += f" on different {differing_data(different)}"
    elif shared("dataset"):
        title += f" on {shared('dataset')}"
    nodes, byzantine = (conf.get(key) for key in ("num_workers", "num_byzantine"))
    facts = [shared("algorithm"), shared("model")]
    if COMMAND not in different and (command := settings_of(config).get(COMMAND)):
        facts.append(names.value(COMMAND, command))
    facts += [
        shared(key)
        for key in ("train_step", "local_update", "server_update", "peer_update")
        if isinstance(conf.get(key), Mapping)
    ]
    if len(curves) == 1:
        facts.append(shared("aggregator"))
    if shared("partition") not in (None, "iid", "as_given"):
        facts.append(_with_parameter(conf["partition"], "partition", different, names))
    if byzantine and not {"num_workers", "num_byzantine"} & different:
        title += f", {byzantine} of {nodes} nodes Byzantine"
        if shared("attack") not in (None, "none"):
            title += f" ({_with_parameter(conf['attack'], 'attack', different, names)})"
    elif nodes and "num_workers" not in different:
        facts.append(f"{nodes} nodes")
    facts += _about_lines(curves, view, None if "seed" in different else conf.get("seed"))
    return title, SEPARATOR.join(fact for fact in facts if fact)


def _about_lines(curves: Sequence[Curve], view: View, shared_seed: int | None) -> Iterator[str]:
    """Yield the parts of a subtitle that explain the lines, bands and marks."""
    counts = sorted({len(curve.runs) for curve in curves})
    if counts[-1] > 1:
        yield f"mean of {' or '.join(map(str, counts))} seeds{BANDS[view.band or default_band(curves)]}"
    elif shared_seed is not None and not any(curve.runs[0].is_foreign for curve in curves):
        yield f"seed {shared_seed}"
    if any(curve.worst for curve in curves):
        side = "up" if curves[0].score.lower_is_better else "down"
        worst = "thin line: the worst" if counts[-1] > 1 or view.band == "none" else f"band: {side} to the worst"
        yield f"line: mean over honest peers, {worst}"
    runs = [run for curve in curves for run in curve.runs]
    if early := sum(run.has_ended_early for run in runs):
        yield f"{early} of {len(runs)} runs ended early" if len(runs) > 1 else "ended early"
    if view.target is not None:
        yield f"horizontal line: the target, {view.target:g} {curves[0].score.unit}".rstrip()
        yield "outlined markers: mean cost of reaching it"
    if view.time:
        yield time_text([curve.runs[0] for curve in curves], view.time)
    yield from (start_note(curves, view), marks_note(curves))


def capitalised(text: str) -> str:
    """Return a text with a capital first letter. A Greek letter is a symbol, and keeps its case."""
    return text[:1].upper() + text[1:] if text[:1].isascii() else text


def axis_title(axes: Sequence[str], names: DisplayNames) -> str:
    """Return the title of a figure's axis that shows these keys. A label stays as it was typed."""
    text = ", ".join(map(names.words, axes))
    return text if axes and names.key(axes[0]) != axes[0] else capitalised(text)


def caption(curves: Sequence[Curve], measured: str = "", view: View = WHOLE) -> str:
    """Title and subtitle in one, for below a picture that has neither."""
    title, subtitle = headline(curves, measured, view)
    return "; ".join(filter(None, [title, *subtitle.split(SEPARATOR)])) + "."


def _with_parameter(group: dict[str, Any], key: str, different: set[str], names: DisplayNames) -> str:
    """`ipm, eps 10`: the choice and its first parameter, the one that matters, if all runs share it."""
    name = next((each for each in group if not each.startswith("_")), None)
    choice, parameter = names.value(key, group["_name_"]), f"{key}.{name}"
    if name is None or group[name] is None or parameter in different:
        return choice
    return f"{choice}, {names.key(parameter).removeprefix(f'{key}.')} {names.value(parameter, show(group[name]))}"
