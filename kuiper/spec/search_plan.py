"""The cells of a search, grouped by method and candidate."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from kuiper.results.choice import runs_of
from kuiper.spec.study import Search, Study

Labels = Mapping[str, str]


@dataclass(frozen=True)
class Method:
    """The cells that share one choice of values.

    Attributes:
        cells: the cells of each candidate, which is named by its values. Candidates that differ only in keys which the
            method lacks count once.
        tuning: the cells that rank each candidate, by seed and attack. Empty if the method has no searched key.
    """

    cells: dict[str, list[str]]
    tuning: dict[str, dict[str, dict[str, str]]]

    @property
    def first(self) -> list[str]:
        """The cells of the first candidate."""
        return next(iter(self.cells.values()))

    def tuning_cells(self) -> list[str]:
        """Return the cells that rank any candidate."""
        return [*dict.fromkeys(runs_of(self.tuning))]


def methods_of(search: Search, axes: Mapping[str, Sequence[str]], cells: Mapping[str, Labels]) -> dict[str, Method]:
    """Return the methods by name, such as "median". The name is "" if the grid has only one method."""
    grouped: dict[str, dict[int, list[str]]] = {}
    matching: dict[tuple[tuple[str, str], ...], list[int]] = {}
    for cell, labels in cells.items():
        values = tuple((key, labels[key]) for key in search.space if key in labels)
        if values not in matching:
            indices = range(len(search.candidates))
            matching[values] = [index for index in indices if all(axes[key][index] == text for key, text in values)]
        for index in matching[values]:
            grouped.setdefault(search.method_of(labels), {}).setdefault(index, []).append(cell)
    methods = {}
    for method, by_index in grouped.items():
        named = {", ".join(values_of(search, some, cells).values()): some for _, some in sorted(by_index.items())}
        methods[method] = Method(named, {name: _by_seed(search, some, cells) for name, some in named.items() if name})
    return methods


def values_of(search: Search, names: Sequence[str], cells: Mapping[str, Labels]) -> dict[str, str]:
    """Return the labels of the searched keys in the cells of one candidate."""
    return {key: text for name in names for key, text in cells[name].items() if key in search.space}


def _by_seed(search: Search, names: Sequence[str], cells: Mapping[str, Labels]) -> dict[str, dict[str, str]]:
    """Group a candidate's cells within `tune_on`. A key of `tune_on` is ignored if it would leave no cell."""
    for key, values in search.tune_on.items():
        names = [name for name in names if cells[name][key] in values] or names
    seeds: dict[str, dict[str, str]] = {}
    for name in names:
        attacks = seeds.setdefault(", ".join(cells[name].get(key, "") for key in ("seed", *search.averaged)), {})
        attack = cells[name].get(search.worst_over or "", "")
        while attack in attacks:  # `together` may list an attack twice.
            attack += "'"
        attacks[attack] = name
    return seeds


def planned_methods(study: Study) -> dict[str, Method]:
    """Return the methods of a study that has a search."""
    assert study.search
    return methods_of(study.search, study.labels(), {cell.name: cell.labels for cell in study.cells})


def planned_runs(study: Study) -> tuple[int, int]:
    """Return the least and the most runs of a search."""
    assert study.search
    methods = planned_methods(study).values()
    least = sum(len(method.first) + len(method.cells) - 1 for method in methods)
    most = sum(len({*method.first, *method.tuning_cells()}) for method in methods)
    return least if study.search.race else most, most
