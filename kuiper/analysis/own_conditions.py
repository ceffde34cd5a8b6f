"""The footnote on the methods that had their own split or model, or were not tuned."""

from collections.abc import Callable, Iterator, Sequence
from statistics import mode

from kuiper._base.grouping import grouped
from kuiper.analysis.notes import Cell, MethodsNote, Part
from kuiper.analysis.runs import Run
from kuiper.identity.configuration import effective
from kuiper.results.conditions import SPLIT
from kuiper.results.display_names import METHOD, DisplayNames
from kuiper.results.notes import Note

OWN_CONDITIONS = "own conditions"
_OWN_SPLIT, _OWN_MODEL, _NOT_TUNED = _ORDER = "own split", "own model", "not tuned"


def own_condition_notes(runs: Sequence[Run], cell_of: Callable[[Run], Cell], names: DisplayNames) -> list[Note]:
    """Return one note on all named methods that did not share the conditions of the others, if there are any."""
    runs = [run for run in runs if METHOD in cell_of(run) and not run.is_foreign]
    found: dict[str, set[str]] = {cell_of(run)[METHOD]: set() for run in runs}
    columns = grouped(runs, lambda run: repr([item for item in cell_of(run).items() if item[0] != METHOD]))
    for run, label in [*_of_scripts(runs), *(pair for column in columns.values() for pair in _unusual(column))]:
        found[cell_of(run)[METHOD]].add(label)
    tuned = {cell_of(run)[METHOD] for run in runs if (run.conditions["candidates"] or 1) > 1}
    for method in found.keys() - tuned if tuned else ():
        found[method].add(_NOT_TUNED)
    parts = [
        Part({METHOD: method}, names.value(METHOD, method), ", ".join(sorted(labels, key=_ORDER.index)))
        for method, labels in found.items()
        if labels
    ]
    fact = MethodsNote.of(OWN_CONDITIONS, "Not all methods had the same conditions", parts).fact
    return [Note(OWN_CONDITIONS, fact, (run.folder for run in runs if found[cell_of(run)[METHOD]]))] if parts else []


def _of_scripts(runs: Sequence[Run]) -> Iterator[tuple[Run, str]]:
    """Beside kuiper's own training, a script builds its own model, and makes its own split unless it gets one."""
    if any(run.has_settings for run in runs):
        for run in (run for run in runs if not run.has_settings):
            yield run, _OWN_MODEL
            if SPLIT not in run.config["job"]:
                yield run, _OWN_SPLIT


def _unusual(column: Sequence[Run]) -> Iterator[tuple[Run, str]]:
    """Yield the runs whose split or model is not that of most methods, given those of one seed and setting."""
    if not (measured := [run for run in column if run.conditions["split"]]):
        return
    split, model = mode(map(_split, measured)), mode(map(_model, measured))
    yield from ((run, _OWN_SPLIT) for run in column if _split(run) not in (split, None))
    yield from ((run, _OWN_MODEL) for run in measured if _model(run) != model)


def _split(run: Run) -> str | None:
    digest: str | None = run.conditions["split"] or run.config["job"].get(SPLIT, {}).get("samples")
    return digest


def _model(run: Run) -> str:
    return repr(sorted(effective(run.config["conf"])["model"].items()))
