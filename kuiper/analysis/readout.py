"""The evaluations from which a table takes each run's score: the option `at`."""

import math
import re
from collections.abc import Hashable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import repeat
from typing import Any

from kuiper._base.score import CLIENT_MEANS, Score
from kuiper._base.score.names import TRAINING_LOSS, VALIDATION
from kuiper.analysis.budget import Budget, budget_clock
from kuiper.analysis.measures import names
from kuiper.analysis.notes import unowned_validation
from kuiper.analysis.outcomes import is_counted
from kuiper.analysis.runs import Run, X
from kuiper.analysis.study import Runs, step_events
from kuiper.errors import UsageError
from kuiper.files.numerals import parse_bytes
from kuiper.results.notes import Note, first_few
from kuiper.results.seeds import UNMEASURED
from kuiper.spec.validation import seconds

LAST, BEST_VALIDATION, BEST = "last", "best_validation", "best"
LONG_WINDOW = 0.25  # of a run


@dataclass(frozen=True)
class Readout:
    """Runs whose final value of a metric is the one that `at` selects.

    Attributes:
        text: a sentence for the caption.
        unspent: how far before the budget each score was measured, by `Run.key`.
    """

    runs: Runs
    text: str
    notes: Sequence[Note | str] = ()
    budget: Budget | None = None
    unspent: Mapping[Hashable, float] = field(default_factory=dict)


def read_at(runs: Runs, metric: str, at: str | Budget) -> Readout:
    """Read a metric at the evaluations that `at` selects. Incomplete runs stay incomplete, whatever they scored before.

    Raises:
        UsageError: `at` is unknown, the runs lack the metric or the validation score, or a run has too few evaluations.
    """
    at = at if isinstance(at, Budget) else _parse(at, runs)
    known = names([run.evaluations[-1] for run in runs if run.evaluations], ())
    if at in (LAST, f"{LAST}:1") or not (
        known or any(run.prints_scores and metric in run._last_values for run in runs)
    ):
        return Readout(runs, "")
    known += sorted(
        {TRAINING_LOSS, *(name for run in runs for name in (*run.step_numbers, *run._last_values))} - {*known}
    )
    if metric not in known:
        raise UsageError(
            f"at is {at}, and {metric} is no score of the evaluations", f"tabulate one of {', '.join(known)}"
        )
    if isinstance(at, Budget):
        return _within(runs, metric, at)
    measured = [(run, curve) for run in runs if is_counted(curve := _curve(run, metric))]
    complete, curves, notes = [run for run, _ in measured], [curve for _, curve in measured], list[Note | str]()
    if at == BEST:
        chosen = [_best(run, run.score, curve) for run, curve in measured]
        text = (
            f"Scores are from each run's evaluation with the best {runs.score.label}, "
            "which is chosen on the test set and therefore optimistic."
        )
    elif at == BEST_VALIDATION:
        criteria = [_validation_score(run) for run in complete]
        chosen = [*map(_best, complete, criteria, curves)]
        labels = " or ".join(dict.fromkeys(each.label for each in criteria))
        text = f"Scores are from each run's evaluation with the best {labels}."
        notes += unowned_validation(complete)
    else:
        count = int(at.partition(":")[2])
        chosen = [_last(curve, count) for curve in curves]
        windows = {(run.rounds[own[0]], run.rounds[own[-1]]) for run, own in zip(curves, chosen, strict=True)}
        text, notes = _describe_windows(sorted(windows), count, runs[0].unit)
    read = {run.key: run for run in map(_with_mean, complete, repeat(metric), curves, chosen)}
    return Readout(runs.having([read.get(run.key, run) for run in runs], runs.gaps), text, notes)


def _parse(at: str, runs: Runs) -> str | Budget:
    if isinstance(at, str) and re.fullmatch(rf"{LAST}(:[1-9][0-9]{{0,8}})?|{BEST_VALIDATION}|{BEST}", at):
        return at
    kind, _, text = str(at).partition(":")
    if kind == "time" and (amount := seconds(text.replace("min", "m"))):
        return Budget(budget_clock(runs), amount)
    if kind == "bytes" and (amount := parse_bytes(text) or parse_bytes(f"{text}B")):
        return Budget(X.BYTES, amount)
    raise UsageError(
        f"at is {at!r}",
        f"choose {LAST}, {LAST}:K with K of at least 1, {BEST_VALIDATION}, {BEST}, "
        "or a positive budget such as time:300, time:2h or bytes:15MB",
    )


def _within(runs: Runs, metric: str, budget: Budget) -> Readout:
    complete = [run for run in runs if is_counted(run)]
    unspent = {run.key: budget.unspent(run) for run in complete if budget.select(run)}
    read = []
    for run in runs:
        if run.has_ended_early and max(run.along(budget.x), default=0) >= budget.amount:
            run = replace(run, early_end=None)  # It used the whole budget, so it can be ranked.
        curve = _curve(run, metric)
        read.append(_with_mean(run, metric, curve, budget.select(curve)) if is_counted(curve) else run)
    text = f"Scores are from each run's last evaluation within {budget}."
    return Readout(runs.having(read, runs.gaps), text, budget.notes(complete), budget, unspent)


def _describe_windows(windows: Sequence[tuple[int, int]], count: int, unit: str) -> tuple[str, list[Note | str]]:
    """Return the caption's sentence and the notes for `last:K`, given the first and last steps that were averaged."""
    spans, notes = first_few([f"{first} to {last}" for first, last in windows]), list[Note | str]()
    share = max(((last - first) / last for first, last in windows), default=0.0)
    if share > LONG_WINDOW:
        notes.append(
            f"The last {count} evaluations cover up to {share:.0%} of a run, so their mean is not a final score."
        )
    if windows[1:]:
        notes.append(f"The runs were averaged over different {unit}s.")
    return f"Scores are means of each run's last {count} evaluations ({unit}s {spans}).", notes


def _curve(run: Run, name: str) -> Run:
    """Return the run at the rounds that have a score. A script may print each score in other rounds."""
    if not (run.prints_scores and name in run._last_values) or (name == run.score.name and run.is_primary):
        return run
    run = run.measuring(name, run._primary)
    return replace(run, evaluations=tuple({name: value} for value in run.values))


def _last(run: Run, count: int) -> list[int]:
    trained = [index for index in run._own if run.rounds[index] > 0]
    if len(trained) < count:
        raise UsageError(
            f"at is {LAST}:{count}, and {run.name} has only {len(trained)} evaluations after its start",
            "average fewer evaluations" + ", or run it again with a lower eval_interval" * run.has_settings,
        )
    return trained[-count:]


def _best(run: Run, by: Score, curve: Run) -> list[int]:
    """Return the index of the first round of `curve` with the best value of a score; no index if it is never defined.

    A curve of one round, such as a script's final test, leaves no choice. It counts only if no other round is better.
    """
    run = _curve(run, by.name)
    values = {run.rounds[index]: run.evaluations[index].get(by.name, math.nan) for index in run._own}
    best = by.best(values.get(step, math.nan) for step in (curve.rounds if curve.rounds[1:] else values))
    return [index for index, step in enumerate(curve.rounds) if values.get(step, math.nan) == best][:1]


def _validation_score(run: Run) -> Score:
    """Return the primary metric on the validation set. For a mean over clients, it is the metric that they average."""
    last, primary = run.evaluations[-1] if run.evaluations else {}, run.score
    metric = primary._per_model()
    name, label = VALIDATION + metric.name, metric.label
    if metric.name in CLIENT_MEANS and "task" in run.config["conf"]:  # a run before 0.10.0
        from kuiper.config.bounds.metrics import primary_name

        name = VALIDATION + primary_name(run.config["conf"])
    if any(name in each for each in (*run.evaluations, run._last_values)):
        return replace(primary, name=name, label=f"validation {label}")
    if f"{VALIDATION}loss" in last:  # The task is the user's, and only the job knew its metric.
        return Score(f"{VALIDATION}loss", "validation loss", lower_is_better=True)
    remedy = f"add a pattern with {{{name}}} to script.scores" if run.prints_scores else "run it with `validation: 0.1`"
    raise UsageError(
        f"at is {BEST_VALIDATION}, and {run.name} has no {name}",
        f"{remedy}, or choose {LAST}:K",
    )


def _with_mean(run: Run, metric: str, curve: Run, indices: Sequence[int]) -> Run:
    if any(metric in each for each in curve.evaluations):
        values = [curve.evaluations[index].get(metric, math.nan) for index in indices]
    else:
        name = "loss" if metric == TRAINING_LOSS else metric
        by_step = {each["step"]: each[name] for each in step_events(run) if isinstance(each.get(name), int | float)}
        values = [by_step.get(run.rounds[index], math.nan) for index in indices]
    mean = math.fsum(values) / len(values) if values and all(map(math.isfinite, values)) else UNMEASURED
    value: dict[str, Any] = {metric: mean}
    last = [each | value for each in run.evaluations[-1:]]
    return replace(run, evaluations=(*run.evaluations[:-1], *last), _last_values={} if last else value)
