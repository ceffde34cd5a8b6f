"""The race, as a pure function of the finished runs. It saves on seeds and attacks, and never shortens a run."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import replace

from kuiper._base.score.names import best_possible
from kuiper.results.choice import LEARNED, PENDING, Candidates, Choice, Rule, choose, runs_of, without
from kuiper.results.seeds import FAILED


class _Candidate:
    """The runs of one candidate that the race has counted so far.

    Attributes:
        counted: by seed and attack, for the seeds that it has begun.
        result: over these seeds, each with its worst attack so far.
        left: the number of its other runs.
    """

    def __init__(self, runs: Mapping[str, Mapping[str, str]], rule: Rule) -> None:
        self.runs, self._rule, self._sign = runs, rule, -1 if rule.by.lower_is_better else 1
        self.counted: dict[str, dict[str, str]] = {}
        self.result = rule.result({})
        self.left = sum(map(len, runs.values()))

    def advance(self) -> list[str]:
        """Count its next run, or return it if it is pending. Later seeds begin with the hardest attack of the first."""
        seed = next(seed for seed, runs in self.runs.items() if len(self.counted.get(seed, ())) < len(runs))
        attacks = [attack for attack in self.runs[seed] if attack not in self.counted.get(seed, ())]
        first = {attack: self._rule.outcome_of(run) for attack, run in next(iter(self.counted.values()), {}).items()}
        ease = {attack: self._sign * score for attack, score in first.items() if not isinstance(score, str)}
        attack = min(attacks, key=lambda attack: (ease.get(attack, math.inf), attack == "none"))
        if self._rule.outcome_of(run := self.runs[seed][attack]) == PENDING:
            return [run]
        self.counted.setdefault(seed, {})[attack] = run
        self.result = self._rule.result(self.counted)
        self.left -= 1
        return []

    def promise(self, margin: float, bound: float | None) -> tuple[int, float]:
        """Return the seeds that it may win by divergence, and its optimistic score, negated if lower is better."""
        won = self.result.won and self.result.won + len(self.runs) - len(self.counted)
        mean = self._sign * (self.result.mean or 0.0)
        room = math.inf if bound is None else self._sign * bound - mean
        gain = margin if room < 0 else min(margin, room)  # A user's `f1` may be in percent, and so beyond the bound.
        return won, mean + gain * (1 - len(self.counted) / len(self.runs))


def race(candidates: Candidates, rule: Rule, ignores_attacks: bool = True) -> Choice:
    """Run each candidate of one method once, then give one run at a time to the most promising until it is complete.

    A candidate's promise is the mean over seeds of its worst attack so far. A seed that it has not begun counts as the
    mean of its other seeds plus a margin, which is the range over seeds of the best complete candidate. A candidate
    with a run that diverged or failed is out. Of equal promises, the earlier candidate is preferred.

    If even the most promising has not learned, all candidates finish their first seed. The race then begins again
    without the attacks under which none has learned.

    A run counts only once the race has asked for it, so neither the order in which runs end nor runs of earlier
    studies change the winner.
    """
    field = {name: _Candidate(runs, rule) for name, runs in candidates.items()}
    waiting = [run for one in field.values() for run in one.advance()]
    while not waiting:
        leader = _leader([one for one in field.values() if not one.result.lost], rule)
        if ignores_attacks and not rule.for_attacker and _is_defeated(leader, field, rule):
            first = choose({name: dict([next(iter(seeds.items()))]) for name, seeds in candidates.items()}, rule)
            if first.waiting:
                return first
            return replace(race(without(candidates, first.ignored), rule, False), ignored=first.ignored)
        if leader is None or not leader.left:
            break
        waiting = leader.advance()
    so_far = choose({name: one.counted for name, one in field.items()}, rule, ignored=())
    return replace(so_far, chosen=None, waiting=waiting) if waiting else so_far


def _leader(racing: Sequence[_Candidate], rule: Rule) -> _Candidate | None:
    complete = [one.result for one in racing if not one.left]
    best = min(complete, key=lambda result: result.rank(rule.by.lower_is_better), default=None)
    margin = max(best.values.values()) - min(best.values.values()) if best and best.values else 0.0
    bound = best_possible(rule.by)
    return max(racing, key=lambda one: one.promise(margin, bound), default=None)


def _is_defeated(leader: _Candidate | None, field: Mapping[str, _Candidate], rule: Rule) -> bool:
    """Return True if an attack may keep all candidates from learning. Crashes of all runs are no sign of that."""
    scores = [*map(rule.score_of, runs_of({name: one.counted for name, one in field.items()}))]
    if leader is None:
        return set(scores) != {FAILED}
    best = max(rule.gain(score) for score in (best_possible(rule.metric), *scores) if not isinstance(score, str))
    return rule.by == rule.metric and rule.gain(leader.result.mean) < LEARNED * best
