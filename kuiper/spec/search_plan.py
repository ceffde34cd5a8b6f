"""The cells of a search, grouped by method and candidate."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from kuiper.spec.study import Search, Study

Labels = Mapping[str, str]


@dataclass(frozen=True)
class Method:
    """The cells that share one choice of values.

    Attributes:
        cells: the cells of each candidate, by its index. Candidates that differ only in keys which the method lacks
            count once.
        tuning: the cells that rank each candidate, in groups such as seeds. The score is the mean of each group's
            worst run. Empty if the method has no searched key.
    """

    cells: dict[int, list[str]]
    tuning: dict[int, dict[str, list[str]]]

    def tuning_cells(self) -> list[str]:
        """Return the cells that rank any candidate."""
        return [*dict.fromkeys(cell for groups in self.tuning.values() for group in groups.values() for cell in group)]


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
    for name, candidates in grouped.items():
        first = {tuple(candidates[index]): index for index in sorted(candidates, reverse=True)}
        distinct = {index: candidates[index] for index in sorted(first.values())}
        is_searched = any(key in cells[cell] for some in first for cell in some for key in search.space)
        tuning = {index: _tuning_groups(search, some, cells) for index, some in distinct.items() if is_searched}
        methods[name] = Method(distinct, tuning)
    return methods


def _tuning_groups(search: Search, names: Sequence[str], cells: Mapping[str, Labels]) -> dict[str, list[str]]:
    """Group a candidate's cells within `tune_on`. A key of `tune_on` is ignored if it would leave no cell."""
    for key, values in search.tune_on.items():
        names = [name for name in names if cells[name][key] in values] or names
    groups: dict[str, list[str]] = {}
    for name in names:
        groups.setdefault(", ".join(cells[name].get(key, "") for key in ("seed", *search.averaged)), []).append(name)
    return groups


def planned_methods(study: Study) -> dict[str, Method]:
    """Return the methods of a study that has a search."""
    assert study.search
    return methods_of(study.search, study.labels(), {cell.name: cell.labels for cell in study.cells})


def planned_runs(study: Study, pruning: bool = True) -> tuple[float, float]:
    """Return the least and the most runs of a search. A run that halving prunes counts as a fraction."""
    search, least, most = study.search, 0.0, 0.0
    assert search
    for method in planned_methods(study).values():
        tuning, winner = set(method.tuning_cells()), method.cells[min(method.cells)]
        most += len(set(winner) - tuning) + len(tuning) * (search.share(len(method.cells)) if pruning else 1)
        least += len(winner) + len(method.cells) - 1
    return least if search.race else most, most
