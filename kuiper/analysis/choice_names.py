"""Readable names for the values of an axis that are choices with parameters: `alie (z = 1.5)` for `alie.1.5`."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from kuiper import registry
from kuiper.analysis.labels import show
from kuiper.results.display_names import DisplayNames, dotted_keys


def with_choices(names: DisplayNames, cells: Iterable[tuple[Mapping[str, str], Mapping[str, Any]]]) -> DisplayNames:
    """Spell out the parameters in the values of cells, which come with their resolved job_conf.

    The label of a choice holds for it with any parameters. These follow the label where the choice occurs with several.
    """
    uses: dict[tuple[str, str], list[Mapping[str, Any]]] = {}
    for cell, conf in cells:
        for axis, value in cell.items():
            if isinstance(choice := _single(conf.get(axis)), Mapping) and "_name_" in choice:
                uses.setdefault((axis, value), []).append(choice)
    choices = {key: each[-1] for key, each in uses.items()}
    counts = Counter((axis, choice["_name_"]) for (axis, _), choice in choices.items())
    labels, spelled = {}, {}
    for (axis, value), choice in choices.items():
        name, dotted = choice["_name_"], value.replace(" ", ".").removeprefix("_target_.")
        if value == name or not f"{dotted}.".startswith(f"{name}.") or names.value(axis, value) != value:
            continue
        rest, label = dotted[len(name) + 1 :], names.value(axis, name)
        parameters = _parameters(rest and f"{rest}.", _candidates(axis, choice))
        if parameters is None and choice.get("_inline_"):  # Nested arguments, such as argparse's, can be many.
            others = [each for key, each in uses.items() if key[0] == axis and each[0]["_name_"] == name]
            parameters = _differing(uses[axis, value], others) or (None if others[1:] else [])
        text = label if parameters == [] else f"{label} ({', '.join(parameters or [rest])})"
        if label == name:
            spelled[axis, value] = text
        else:
            labels[f"{axis}={value}"] = text if counts[axis, name] > 1 else label
    return DisplayNames({**names.labels, **labels}, spelled)


def _differing(own: Sequence[Mapping[str, Any]], every: Sequence[Sequence[Mapping[str, Any]]]) -> list[str]:
    """Return `name = value` for the nested arguments that tell one value of an axis from the others."""

    def fixed(choices: Sequence[Mapping[str, Any]]) -> dict[str, str]:
        first, *others = ({key: show(each) for key, each in dotted_keys(choice).items()} for choice in choices)
        return {key: text for key, text in first.items() if all(other.get(key) == text for other in others)}

    rivals = list(map(fixed, every))
    found = {key: text for key, text in fixed(own).items() if any(rival.get(key) != text for rival in rivals)}
    return [f"{key.rpartition('.')[2]} = {text}" for key, text in found.items()]


def _single(value: Any) -> Any:
    """Return the item of a list of one, as `pre_aggregator` usually is; otherwise the value."""
    return value[0] if isinstance(value, list) and len(value) == 1 else value


def _candidates(group: str, choice: Mapping[str, Any]) -> dict[str, str]:
    """Return the texts of the parameters, the likeliest first: those not at their defaults, then long ones."""
    defaults = registry.table(group).get(choice["_name_"], {})
    texts = {name: show(value) for name, value in choice.items() if not name.startswith("_")}
    return dict(sorted(texts.items(), key=lambda item: (choice[item[0]] == defaults.get(item[0]), -len(item[1]))))


def _parameters(rest: str, candidates: Mapping[str, str]) -> list[str] | None:
    """Return `name = value` for the parameters whose texts, each followed by a dot, make up `rest`; None if none do."""
    for name, text in candidates.items():
        for form in (f"{text}.", f"{name}.{text}.", f"{name}={text}."):
            others = {other: each for other, each in candidates.items() if other != name}
            if rest.startswith(form) and (later := _parameters(rest.removeprefix(form), others)) is not None:
                return [f"{name} = {text}", *later]
    return None if rest else []
