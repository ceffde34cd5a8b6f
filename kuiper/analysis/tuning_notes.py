"""The notes on a choice of values. Each says one fact, for all the methods that it concerns."""

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import pairwise
from statistics import fmean
from typing import Any

from kuiper import registry
from kuiper._base.score.names import TIME_TO_TARGET, VALIDATION, has_direction, lower_is_better, named_metric
from kuiper.analysis.cells import CONDITIONS, SEED
from kuiper.analysis.notes import MethodsNote, Part, merged
from kuiper.cluster.study.search.tuning import STEPS_TO_TARGET, Tuning
from kuiper.errors import HostError, RecordError
from kuiper.results.choice import Rule, without
from kuiper.results.display_names import METHOD, DisplayNames
from kuiper.results.notes import Note, first_few
from kuiper.results.seeds import DIVERGED, FAILED
from kuiper.spec.attack_search import is_for_attacker, weakest_attack_warnings
from kuiper.spec.schema import VALUES
from kuiper.spec.study import short_keys

EDGE = 0.1
"""The fraction of a range, at each end, that counts as its edge."""
WIDE_RATIO, WIDE_SHARE = 4.0, 1 / 3
"""A gap between two candidates is wide above this ratio in a logarithmic range, and above this share of any other."""
FEW = 8
"""The most methods whose values a note lists, and the most candidates that need no second table."""

Bounds = Sequence[float | None]
Doubt = tuple[Note, str]
"""A statement, and its detail for one method."""


def tuning_notes(tuning: Tuning, names: DisplayNames) -> list[Note]:
    """Return the note on how values were chosen, and then the reasons to doubt them."""
    plan, metric = tuning.plan, tuning.metric.name
    by, written = named_metric(plan.by) or (metric, None)
    known = lower_is_better(metric, tuning.primary) if has_direction(metric, tuning.primary) else None
    is_chosen = any(choice.chosen for choice in tuning.choices.values())
    notes = [_how_chosen(tuning, names)] if is_chosen and len(plan.candidates) > 1 else []
    notes += weakest_attack_warnings(plan.space, by, written, known)
    if written is None and known is None:
        advice = f"If lower is better, write `by: {{{metric}: min}}`."
        notes.append(Note("tuning", f"The highest {metric} was chosen.", advice=advice))
    is_outdated = by == metric and is_for_attacker(plan.space, written, known) and not plan.for_attacker
    if is_outdated and DIVERGED in map(tuning.outcome, tuning.cells):
        text = "This search is from a release that left out attacks that diverged."
        notes.append(Note("weak attack", text, advice="Submit it again."))
    return [*notes, *doubts(tuning, names)]


def is_validated(tuning: Tuning) -> bool:
    """Return False if the test set decided for any method."""
    costs = {method: goal.metric for method, goal in tuning.goals.items() if tuning.choices[method].by == tuning.cost}
    return all(costs.get(method, tuning.metric).name.startswith(VALIDATION) for method in tuning.choices)


def criterion(tuning: Tuning) -> str:
    """Return the score that decides with its direction, such as `the highest validation accuracy`."""
    texts = []
    for by in dict.fromkeys(choice.by for choice in tuning.choices.values()):
        lowest = "fewest" if by.name == STEPS_TO_TARGET else "lowest"
        texts.append(f"the {lowest if by.lower_is_better else 'highest'} {by.label}")
    return " or ".join(["divergence"] * tuning.plan.for_attacker + texts)


def place_text(tuning: Tuning, method: str, names: DisplayNames) -> str:
    """Return the part of the grid that ranks a method's candidates, such as `, at attackers 3`; "" for all of it."""
    cells = [tuning.cells[cell] for cell in tuning.methods[method].tuning_cells()]
    values = {key: dict.fromkeys(names.value(key, cell[key]) for cell in cells) for key in tuning.plan.tune_on}
    places = [f"{names.words(key)} {' and '.join(texts)}" for key, texts in values.items() if texts]
    return f", at {' and '.join(places)}" if places else ""


def _how_chosen(tuning: Tuning, names: DisplayNames) -> Note:
    plan = tuning.plan
    keys = " and the ".join(map(names.words, plan.space))
    conditions = [names.words(axis) for axis in plan.methods if axis in CONDITIONS and len(tuning.axes[axis]) > 1]
    places = {method: place_text(tuning, method, names) for method in tuning.choices}
    shared = "".join(set(places.values())) if len(set(places.values())) == 1 else ""
    how = f"by {criterion(tuning)}{shared}" + ("" if SEED in plan.tune_on else ", on the reported seeds")
    if not is_validated(tuning):
        how = f"on the test set, {how}, so these scores are optimistic"
    text = f"The {keys} {'were' if len(plan.space) > 1 else 'was'} chosen"
    code = "tuning" if is_validated(tuning) else "tuned on test set"
    parts = [
        _part(tuning, method, names, _values_text(tuning, method, choice.chosen, names) + places[method] * (not shared))
        for method, choice in tuning.choices.items()
        if choice.chosen
    ]
    if len(parts) <= FEW:
        return MethodsNote.of(code, f"{text} {how}", parts)
    return Note(code, f"{text} for each {' and each '.join(['tuned method', *conditions])} {how}.")


def _part(tuning: Tuning, method: str, names: DisplayNames, detail: str) -> Part:
    return Part(tuning.labels(method), tuning.title(method, names), detail)


def _values_text(tuning: Tuning, method: str, candidate: str, names: DisplayNames) -> str:
    """Return the values of a candidate, such as `lr 0.1 and momentum 0.9`."""
    values = tuning.values(tuning.methods[method].cells[candidate])
    return " and ".join(f"{_short_key(tuning, key, names)} {names.value(key, text)}" for key, text in values.items())


def _short_key(tuning: Tuning, key: str, names: DisplayNames) -> str:
    return short_keys([*tuning.plan.space])[key] if names.key(key) == key else names.key(key)


def doubts(tuning: Tuning, names: DisplayNames) -> list[Note]:
    """Return the reasons to doubt the choices."""
    failed = (
        cell for method in tuning.methods.values() for cell in method.tuning_cells() if tuning.outcome(cell) == FAILED
    )
    run_id = next((tuning.config(cell).get("job", {}).get("run_id") for cell in failed), None)
    advice = f"See why: `kuiper logs {run_id or tuning.name} --errors`."
    return merged(
        MethodsNote.of(note.code, note.fact, [_part(tuning, method, names, detail)], note.advice)
        for method in tuning.choices
        for note, detail in _doubts_of(tuning, method, names, advice)
    )


def _doubts_of(tuning: Tuning, method: str, names: DisplayNames, on_failure: str) -> Iterator[Doubt]:
    choice, axis = tuning.choices[method], tuning.plan.worst_over or ""
    if choice.waiting:
        yield Note("tuning", "Tuning has not ended, because runs are missing"), ""
        return
    if failed := sum(bool(result.lacking.get(FAILED)) for result in choice.tried.values()):
        detail = f"{failed} of {len(choice.tried)}"
        yield Note("tuning", "Candidates with a failed run ranked last", advice=on_failure), detail
    if choice.ignored:
        detail = " and ".join(names.value(axis, value) for value in choice.ignored)
        yield Note("tuning", f"Tuning ignored each {names.words(axis)} under which no candidate learned"), detail
    if choice.is_outdated:
        fact = f"An earlier release chose by a worst {names.words(axis)} under which no candidate learned"
        yield Note("tuning", fact, advice="Submit the study again."), ""
    if choice.chosen is None:
        yield Note("tuning", "No values were chosen, because no candidate has a complete seed"), ""
    elif len(tuning.methods[method].tuning) == 1:
        is_in_footnote = METHOD in tuning.plan.methods and any(len(one.cells) > 1 for one in tuning.methods.values())
        if len(tuning.plan.candidates) > 1 and not (tuning.plan.for_attacker or is_in_footnote):
            yield Note("tuning", "Methods with only one candidate were not tuned"), ""
    elif not choice.tried[choice.chosen].won:
        yield from _on_target(tuning, method, choice.chosen, names)
        yield from [*_tie(tuning, method, choice.chosen, names)] or _on_range(tuning, method, choice.chosen, names)


def _on_target(tuning: Tuning, method: str, chosen: str, names: DisplayNames) -> Iterator[Doubt]:
    """Yield a doubt if no candidate reached the target, or if the one with the fewest steps is not the fastest."""
    choice, goal = tuning.choices[method], tuning.goals.get(method)
    if goal and choice.by == tuning.metric:
        yield Note("tuning", f"No candidate reached the target in every run, so the last {choice.by.label} decided"), ""
    elif goal and goal.cost == STEPS_TO_TARGET:
        time_of = partial(tuning.cost_to, goal._replace(cost=TIME_TO_TARGET))
        rule = Rule(choice.by, time_of, tuning.metric, tuning.outcome)
        ratios: dict[str, float] = {}
        candidates = without(tuning.methods[method].tuning, choice.ignored)
        with suppress(HostError, RecordError):  # The results do not depend on the records of other candidates.
            times = {name: rule.result(seeds) for name, seeds in candidates.items()}
            for name, result in times.items():
                if (seeds := result.values.keys() & times[chosen].values.keys()) and not result.lost:
                    own, winners = (fmean(map(each.values.__getitem__, seeds)) for each in (result, times[chosen]))
                    ratios |= {name: own / winners} if own < winners and not math.isclose(own, winners) else {}
        if fastest := min(ratios, key=ratios.__getitem__, default=None):
            fact = f"The fewest {tuning.unit}s decided, but another candidate reached the target sooner"
            detail = f"{_values_text(tuning, method, fastest, names)} in {100 * (1 - ratios[fastest]):.2g}% less time"
            yield Note("tuning range", fact, advice="To rank by time, write `by: time_to_target`."), detail


def _tie(tuning: Tuning, method: str, chosen: str, names: DisplayNames) -> Iterator[Doubt]:
    """Yield a doubt if other candidates have the chosen one's result. A tie shows no direction to go on in."""
    choice = tuning.choices[method]
    best = choice.tried[chosen]
    rivals = {
        name: one
        for name, one in choice.tried.items()
        if one.values.keys() == best.values.keys() and one.lost == best.lost
    }
    tied = [name for name, one in rivals.items() if math.isclose(one.mean or 0.0, best.mean or 0.0)]
    if len(tied) > 1:
        interval = tuning.conf(tuning.reported(method)).get("eval_interval") or 0
        advice = "Lower eval_interval to tell them apart." if choice.by == tuning.cost and interval > 1 else ""
        detail = first_few([_values_text(tuning, method, name, names) for name in tied])
        yield Note("tuning", "Of candidates that tie, the first was chosen", advice=advice), detail


def _on_range(tuning: Tuning, method: str, chosen: str, names: DisplayNames) -> Iterator[Doubt]:
    """Yield a doubt for each chosen number that is at an edge of its range, or far from the next candidate."""
    cells = tuning.methods[method].cells
    for key, text in tuning.values(cells[chosen]).items():
        try:
            value, tried = float(text), [float(tuning.values(own).get(key, text)) for own in cells.values()]
        except ValueError:  # The values are no numbers.
            continue
        conf = tuning.conf([cell for cell in cells[chosen] if key in tuning.cells[cell]])
        if side := edge_side(value, tried, tuning.plan.space[key], bounds_of(key, conf)):
            yield (
                Note("tuning range", "A better value may lie beyond the edge of the range"),
                f"{_short_key(tuning, key, names)} {side} {text}",
            )
        for low, high in wide_gaps(value, tried, tuning.plan.space[key]):
            note = Note(
                "tuning range", "A better value may lie in a wide gap", advice="Raise trials or narrow the range."
            )
            yield note, f"{_short_key(tuning, key, names)} between {low:g} and {high:g}"


def bounds_of(key: str, conf: Mapping[str, Any]) -> Bounds:
    """Return the lowest and the highest value that a dotted key can have in a job; None where none is declared."""
    *path, name = key.split(".")
    if key in VALUES:
        return VALUES[key].low, conf.get("num_workers") if key == "quorum" else VALUES[key].high
    choice = conf
    for part in path:  # A part may also be the name of the choice, as in optimizer.sgd.lr.
        if isinstance(choice.get(part), Mapping):
            choice = choice[part]
    group = key.partition(".")[0].replace("server_attack", "attack")
    choices = registry.table("aggregator") | registry.table(group)  # A nested choice is an aggregator.
    low, high = choices.get(choice.get("_name_", ""), {}).get("_bounds_", {}).get(name, (None, None))
    return low, conf.get("num_workers") if name == "clients_per_round" else high


def edge_side(value: float, tried: Sequence[float], declared: Any = None, bounds: Bounds = (None, None)) -> str:
    """Return "below" or "above" if a number is the lowest or highest one tried, or near an end of its range; else "".

    Args:
        declared: the range in `search.space`.
        bounds: of the key. An edge at a bound cannot be moved. Without a lower bound, an edge at 0 counts as one.
    """
    low, high, margin = min(tried), max(tried), 0.0
    if low == high:
        return ""
    along: Callable[[float], float] = float
    if isinstance(declared, dict):
        [(scale, ends)] = declared.items()
        along = math.log if scale == "log" else float
        width = EDGE * (along(ends[1]) - along(ends[0]))
        if any(abs(along(value) - along(end)) <= width for end in ends):
            (low, high), margin = ends, width
    if along(value) <= along(low) + margin:
        return "" if low == (bounds[0] or 0) else "below"
    return "above" if along(value) >= along(high) - margin and high != bounds[1] else ""


def wide_gaps(value: float, tried: Sequence[float], declared: Any) -> list[tuple[float, float]]:
    """Return the wide gaps between a number and the next ones tried. A list in `search.space` has none."""
    if not isinstance(declared, dict):
        return []
    [(scale, (start, end))] = declared.items()
    widest = max(WIDE_SHARE * (end - start), 1 if scale == "int" else 0)
    gaps = [gap for gap in pairwise(sorted(set(tried))) if value in gap]
    return [(low, high) for low, high in gaps if (high / low > WIDE_RATIO if scale == "log" else high - low > widest)]
