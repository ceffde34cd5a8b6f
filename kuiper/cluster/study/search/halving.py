"""Successive halving (Jamieson and Talwalkar, 2016) as a pure function of the scores so far."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise

from kuiper.results.seeds import DIVERGED, FAILED, MISSING, Outcome, Result, over_seeds

PENDING = MISSING
"""The outcome of a run that may still get a score."""
Rung = int | None
"""The step at which candidates are compared; None for the end of the run."""


@dataclass(frozen=True)
class Standing:
    """The state of one method's search.

    Attributes:
        rankings: for each rung that was reached, the result of each candidate that was ranked there, best first.
        waiting: the runs whose scores the next decision needs, each with the rung that it must reach.
        counted: in a race, the number of runs that each candidate's result rests on.
    """

    rankings: list[dict[int, Result]]
    waiting: dict[str, Rung]
    counted: dict[int, int] = field(default_factory=dict)

    @property
    def chosen(self) -> int | None:
        """The winner; None while runs are awaited, or if every candidate has a run that diverged or failed."""
        if self.waiting:
            return None
        best, result = next(iter(self.rankings[-1].items()))
        return None if result.lost else best


def setbacks(standing: Standing, lower_is_better: bool) -> tuple[int, int]:
    """Return how often a candidate was worse at a rung than at the one before it, and how often one went on."""
    worse = [
        result.rank(lower_is_better) > before[index].rank(lower_is_better)
        for before, after in pairwise(standing.rankings)
        for index, result in after.items()
        if DIVERGED in result.lacking or FAILED not in result.lacking
    ]
    return sum(worse), len(worse)


def halve(
    candidates: Sequence[Mapping[str, Sequence[str]]],
    rungs: Sequence[int],
    factor: int,
    outcome_of: Callable[[str, Rung], Outcome],
    lower_is_better: bool,
    divergence_wins: bool = False,
) -> Standing:
    """Rank the candidates of one method at each rung, and keep the best `1 / factor` of them for the next.

    A candidate's score is the mean over seeds of each seed's worst run. Of equal scores, the earlier candidate wins.
    A candidate with a run that diverged or failed ranks last and is never kept. Unlike in the paper, its place at that
    rung goes to the best candidate that was pruned before it. Candidates are ranked only when all that entered a rung
    together have their scores, so the order in which runs end does not matter.

    Args:
        candidates: for each, the names of its runs by seed.
        outcome_of: returns the outcome of a run at a rung.
        divergence_wins: rank a candidate that diverged first instead.
    """
    ends = [*rungs, None]
    outcomes: list[dict[int, Result]] = [{} for _ in ends]

    def ranking(level: int) -> dict[int, Result]:
        return dict(sorted(outcomes[level].items(), key=lambda pair: (pair[1].rank(lower_is_better), pair[0])))

    def best_first(level: int) -> list[int]:
        return [index for index, result in ranking(level).items() if not result.lost]

    def enter(level: int, entering: Sequence[int]) -> dict[str, Rung]:
        """Record the results of candidates at a rung, or else return the runs that they wait for."""
        rung, new = ends[level], dict[int, Result]()
        waiting: dict[str, Rung] = {}
        for index in entering:
            found = {run: outcome_of(run, rung) for runs in candidates[index].values() for run in runs}
            seeds = {seed: [found[run] for run in runs] for seed, runs in candidates[index].items()}
            new[index] = over_seeds(seeds, lower_is_better, divergence_wins)
            if not new[index].lost:
                waiting |= {run: rung for run, outcome in found.items() if outcome == PENDING}
        outcomes[level] |= {} if waiting else new
        return waiting

    def fill(level: int, needed: int = 0) -> dict[str, Rung]:
        """Promote candidates to a rung until its places, and at least `needed`, have a score or none is left."""
        places = max(1, needed, len(candidates) // factor**level)
        while (missing := places - len(best_first(level))) > 0:
            if level and (waiting := fill(level - 1, len(outcomes[level]) + missing)):
                return waiting
            eligible = best_first(level - 1) if level else range(len(candidates))
            entering = [index for index in eligible if index not in outcomes[level]][:missing]
            if not entering:
                break
            if waiting := enter(level, entering):
                return waiting
        return {}

    waiting = fill(len(rungs))
    return Standing([ranking(level) for level, each in enumerate(outcomes) if each], waiting)
