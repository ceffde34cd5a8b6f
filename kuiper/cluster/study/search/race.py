"""The race, as a pure function of the finished runs. It saves on seeds and attacks, and never shortens a run."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence

from kuiper.cluster.study.search.halving import PENDING, Standing
from kuiper.results.seeds import DIVERGED, Outcome, over_seeds

Runs = Mapping[str, Mapping[str, str]]
"""The names of a candidate's runs, by seed and attack."""


class _Candidate:
    """The runs of one candidate that the race has counted so far.

    Attributes:
        outcomes: by seed and attack, for the seeds that it has begun.
        result: over these seeds, each with its worst attack so far.
        left: the number of its other runs.
    """

    def __init__(self, runs: Runs, lower_is_better: bool, divergence_wins: bool) -> None:
        self.runs, self._lower_is_better = runs, lower_is_better
        self.outcomes: dict[str, dict[str, Outcome]] = {}
        self.result = over_seeds({}, lower_is_better, divergence_wins)
        self.left = sum(map(len, runs.values()))

    def next_run(self) -> tuple[str, str]:
        """Return the seed and attack of its next run. Later seeds begin with the hardest attack of the first."""
        seed = next(seed for seed, runs in self.runs.items() if len(self.outcomes.get(seed, ())) < len(runs))
        attacks = [attack for attack in self.runs[seed] if attack not in self.outcomes.get(seed, ())]
        first, sign = next(iter(self.outcomes.values()), {}), -1 if self._lower_is_better else 1
        first = {attack: outcome for attack, outcome in first.items() if outcome != DIVERGED}
        return seed, min(
            attacks, key=lambda attack: (sign * float(first.get(attack, sign * math.inf)), attack == "none")
        )

    def advance(self, outcome_of: Callable[[str], Outcome]) -> str | None:
        """Count its next run. If that has no outcome yet, return its name instead."""
        seed, attack = self.next_run()
        if (outcome := outcome_of(self.runs[seed][attack])) == PENDING:
            return self.runs[seed][attack]
        self.outcomes.setdefault(seed, {})[attack] = outcome
        seeds = {seed: each.values() for seed, each in self.outcomes.items()}
        self.result = over_seeds(seeds, self._lower_is_better, self.result.divergence_wins)
        self.left -= 1
        return None

    def promise(self, margin: float, best_possible: float) -> tuple[int, float]:
        """Return the seeds that it may win by divergence, and its optimistic score, negated if lower is better."""
        won = self.result.won and self.result.won + len(self.runs) - len(self.outcomes)
        sign = -1 if self._lower_is_better else 1
        mean = sign * (self.result.mean or 0.0)
        room = sign * best_possible - mean
        gain = margin if room < 0 else min(margin, room)  # A user's `f1` may be in percent, and so beyond the bound.
        return won, mean + gain * (1 - len(self.outcomes) / len(self.runs))


def race(
    candidates: Sequence[Runs],
    outcome_of: Callable[[str], Outcome],
    lower_is_better: bool,
    best_possible: float | None = None,
    divergence_wins: bool = False,
) -> Standing:
    """Run each candidate of one method once, then give one run at a time to the most promising until it is complete.

    A candidate's promise is the mean over seeds of its worst attack so far. A seed that it has not begun counts as the
    mean of its other seeds plus a margin, which is the range over seeds of the best complete candidate. A candidate
    with a run that diverged or failed is out. Of equal promises, the earlier candidate is preferred.

    A run counts only once the race has asked for it, so neither the order in which runs end nor runs of earlier
    studies change the winner.

    Args:
        outcome_of: returns the outcome of a run at its end.
        best_possible: the bound of the metric, such as 100 for an accuracy; None if it has none.
        divergence_wins: a candidate that diverged is the most promising instead.
    """
    if best_possible is None:
        best_possible = -math.inf if lower_is_better else math.inf
    field = [_Candidate(runs, lower_is_better, divergence_wins) for runs in candidates]
    waiting = [run for one in field if (run := one.advance(outcome_of))]
    while not waiting and (racing := [one for one in field if not one.result.lost]):
        complete = [one.result for one in racing if not one.left]
        best = min(complete, key=lambda result: result.rank(lower_is_better), default=None)
        margin = max(best.values.values()) - min(best.values.values()) if best and best.values else 0.0
        leader = max(racing, key=lambda one: one.promise(margin, best_possible))
        if not leader.left:
            break
        waiting = [run] if (run := leader.advance(outcome_of)) else []
    order = sorted(enumerate(field), key=lambda pair: (pair[1].result.rank(lower_is_better), pair[1].left))
    counted = {index: sum(map(len, one.outcomes.values())) for index, one in order}
    return Standing([{index: one.result for index, one in order}], dict.fromkeys(waiting), counted)
