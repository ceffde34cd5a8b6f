"""Step 3: the number of each run, and the mean and spread of each entry."""

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field

from kuiper._base.grouping import grouped
from kuiper._base.score import Score
from kuiper._base.score.names import NODES
from kuiper.analysis.comparison.arrange import Arrangement, Position
from kuiper.analysis.comparison.request import Request
from kuiper.analysis.entries import Entry, axis_of, cost_named, entries, score_named
from kuiper.analysis.outcomes import COSTS, OwnTargets, Target
from kuiper.analysis.readout import Readout, read_at
from kuiper.analysis.runs import X
from kuiper.analysis.scored_models import mixes_models
from kuiper.analysis.study import Runs
from kuiper.analysis.targets import target_of
from kuiper.results.display_names import ABSENT
from kuiper.results.phases import PHASE_TIMES


@dataclass(frozen=True)
class Measurement:
    """The entries of a table before they are ranked.

    Attributes:
        score: the metric, or the cost such as time_to_target, that the entries hold.
        target: the target of that cost; None for a metric.
        readout: the evaluations that were read.
        x: the axis on which the cost or the budget is measured.
        unspent: for each entry, the largest part of the budget that one of its runs left; empty without a budget.
        targets: the target of each entry as text, if they differ.
    """

    entries: Mapping[Position, Entry]
    score: Score
    target: Target | None
    readout: Readout
    x: X
    unspent: Mapping[Position, float | None]
    targets: Mapping[Position, str] = field(default_factory=dict)

    @property
    def mixed_columns(self) -> set[str]:
        """The columns whose entries have different targets."""
        counts = Counter(column for column, _ in {(column, text) for (_, column), text in self.targets.items()})
        return {column for column, count in counts.items() if count > 1}


def measure(runs: Runs, arrangement: Arrangement, request: Request) -> Measurement:
    """Read each run's number, and average over the seeds.

    Raises:
        UsageError: no run has that metric, or the runs differ in an axis that the table does not show.
    """
    value = request.value_of(runs)
    target = (request.target or target_of(runs)) if value in COSTS else None
    score = cost_named(value, target, runs[0].unit) if target else _metric(runs, value)
    readout = read_at(runs, value, request.at)
    x = readout.budget.x if readout.budget else axis_of(value, runs)
    found = entries(readout.runs, arrangement.position, score, arrangement.worst_over, target, x)
    _count_untried(found)
    if readout.budget:
        measured = (run for run in runs if run.key in readout.unspent)
        groups = grouped(measured, lambda run: arrangement.position(runs.cell(run)))
        most = {position: max(readout.unspent[run.key] for run in group) for position, group in groups.items()}
        unspent = dict.fromkeys(found) | most
        return Measurement(found, score, target, readout, x, unspent)
    return Measurement(found, score, target, readout, x, {}, _targets(runs, arrangement, target))


def _targets(runs: Runs, arrangement: Arrangement, target: Target | None) -> dict[Position, str]:
    if not isinstance(target, OwnTargets):
        return {}
    groups = grouped(runs, lambda run: arrangement.position(runs.cell(run)))
    return {position: target.text(group) for position, group in groups.items()}


def _metric(runs: Runs, name: str) -> Score:
    if name in PHASE_TIMES:
        return Score(name, f"{PHASE_TIMES[name]} time per {runs[0].unit}", "s", lower_is_better=True)
    has_central_dp = any("noise_multiplier" in run.evaluations[-1] for run in runs if run.evaluations)
    is_mixed = (
        mixes_models(runs, name) and name != runs.score.name and not name.startswith(NODES)
    )  # A note names each model.
    return score_named(name, runs.score._per_model() if is_mixed else runs.score, has_central_dp)


def _count_untried(found: Mapping[Position, Entry]) -> None:
    tried = {value for entry in found.values() for value in entry.worst_of} - {ABSENT}  # as for a script
    for entry in found.values():
        if entry.worst_of:
            entry.untried = len(tried.difference(entry.worst_of))
