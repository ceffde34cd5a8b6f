"""Successive halving (Jamieson and Talwalkar, 2016) as a pure function of the scores so far."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from statistics import fmean

DIVERGED, FAILED, PENDING = "diverged", "failed", "pending"
Outcome = float | str
"""A score, or the reason why there is none. A PENDING run may still get one."""
Rung = int | None
"""The step at which candidates are compared; None for the end of the run."""


@dataclass(frozen=True)
class Standing:
    """The state of one method's search.

    Attributes:
        rankings: for each rung that was reached, the outcome of each candidate that was ranked there, best first.
        waiting: the runs whose scores the next decision needs, each with the rung that it must reach.
    """

    rankings: list[dict[int, Outcome]]
    waiting: dict[str, Rung]

    @property
    def chosen(self) -> int | None:
        """The winner; None while runs are awaited, or if all candidates diverged or failed."""
        if self.waiting:
            return None
        best, outcome = next(iter(self.rankings[-1].items()))
        return None if isinstance(outcome, str) else best


def setbacks(standing: Standing, lower_is_better: bool) -> tuple[int, int]:
    """Return how often a candidate was worse at a rung than at the one before it, and how often one went on."""
    sign, worse = 1 if lower_is_better else -1, list[bool]()
    for before, after in pairwise(standing.rankings):
        for index, outcome in after.items():
            if outcome != FAILED:
                worse.append(isinstance(outcome, str) or sign * outcome > sign * float(before[index]))
    return sum(worse), len(worse)


def halve(
    candidates: Sequence[Mapping[str, Sequence[str]]],
    rungs: Sequence[int],
    factor: int,
    outcome_of: Callable[[str, Rung], Outcome],
    lower_is_better: bool,
) -> Standing:
    """Rank the candidates of one method at each rung, and keep the best `1 / factor` of them for the next.

    A candidate's score is the mean over seeds of each seed's worst run. Of equal scores, the earlier candidate wins.
    A candidate with a run that diverged or failed ranks last and is never kept. Unlike in the paper, its place at that
    rung goes to the best candidate that was pruned before it. Candidates are ranked only when all that entered a rung
    together have their scores, so the order in which runs end does not matter.

    Args:
        candidates: for each, the names of its runs by seed.
        outcome_of: returns the outcome of a run at a rung.
    """
    ends = [*rungs, None]
    outcomes: list[dict[int, Outcome]] = [{} for _ in ends]
    worst, sign = (max, 1) if lower_is_better else (min, -1)

    def best_first(level: int) -> list[int]:
        scores = {index: outcome for index, outcome in outcomes[level].items() if not isinstance(outcome, str)}
        return sorted(scores, key=lambda index: (sign * scores[index], index))

    def enter(level: int, entering: Sequence[int]) -> dict[str, Rung]:
        """Record the outcomes of candidates at a rung, or else return the runs that they wait for."""
        rung, new = ends[level], dict[int, Outcome]()
        waiting: dict[str, Rung] = {}
        for index in entering:
            found = {run: outcome_of(run, rung) for runs in candidates[index].values() for run in runs}
            if lost := [reason for reason in (DIVERGED, FAILED) if reason in found.values()]:
                new[index] = lost[0]
            elif PENDING in found.values():
                waiting |= {run: rung for run, outcome in found.items() if outcome == PENDING}
            else:
                new[index] = fmean(worst(float(found[run]) for run in runs) for runs in candidates[index].values())
        outcomes[level] |= {} if waiting else new
        return waiting

    def fill(level: int, needed: int = 0) -> dict[str, Rung]:
        """Promote candidates to a rung until its places, and at least `needed`, have a score or none is left."""
        places = max(needed, len(candidates) // factor**level)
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
    rankings = [
        {index: each[index] for index in best_first(level)} | each for level, each in enumerate(outcomes) if each
    ]
    return Standing(rankings, waiting)
