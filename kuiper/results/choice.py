"""The choice among the candidates of one method, as a pure function of their finished runs."""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field

from kuiper._base.score import Score
from kuiper.results.seeds import DIVERGED, FAILED, MISSING, Outcome, Result, over_seeds

PENDING = "pending"
"""The outcome of a run that the choice has to wait for."""
LEARNED = 0.15
"""The fraction of the best gain over the initial model that counts as learning."""

Candidates = Mapping[str, Mapping[str, Mapping[str, str]]]
"""The names of runs, by candidate, seed and attack. An attack is any value of `worst_over`."""


@dataclass(frozen=True)
class Rule:
    """The ranking of one method's runs.

    Attributes:
        by, outcome_of: the metric or the cost that ranks, and its value in a run.
        metric, score_of: the same for the metric that shows whether a run has learned.
        start: that metric before training; None if it is unknown.
        for_attacker: an attack is tuned for the worst score, so divergence wins.
    """

    by: Score
    outcome_of: Callable[[str], Outcome]
    metric: Score
    score_of: Callable[[str], Outcome]
    start: float | None = None
    for_attacker: bool = False

    def result(self, seeds: Mapping[str, Mapping[str, str]]) -> Result:
        """Return the mean over seeds of each seed's worst run. A pending run counts as missing."""
        outcomes = {seed: map(self._so_far, runs.values()) for seed, runs in seeds.items()}
        return over_seeds(outcomes, self.by.lower_is_better, self.for_attacker)

    def _so_far(self, run: str) -> Outcome:
        return MISSING if (outcome := self.outcome_of(run)) == PENDING else outcome

    def gain(self, score: float | None) -> float:
        """Return the improvement of the metric over `start`. If that is unknown, any score counts as 1."""
        if score is None or self.start is None:
            return float(score is not None)
        return max(0.0, self.start - score if self.metric.lower_is_better else score - self.start)


@dataclass(frozen=True)
class Choice:
    """The result of tuning one method.

    Attributes:
        by: the metric or the cost that decided.
        tried: the result of each candidate, the best first. A candidate is named by its values, such as "0.1".
        chosen: the best one; None while runs are awaited, or if no candidate has a complete seed.
        counted: the runs that the results rest on.
        ignored: the attacks under which no candidate learned.
        waiting: the runs that the next decision needs.
        method: its value on each axis that is tuned separately.
        is_outdated: a stored search has counted an attack that would now be ignored.
    """

    by: Score
    tried: Mapping[str, Result] = field(default_factory=dict)
    chosen: str | None = None
    counted: Candidates = field(default_factory=dict)
    ignored: Sequence[str] = ()
    waiting: Sequence[str] = ()
    method: Mapping[str, str] = field(default_factory=dict)
    is_outdated: bool = False


def choose(candidates: Candidates, rule: Rule, ignored: Sequence[str] | None = None) -> Choice:
    """Choose the candidate with the fewest lost seeds, and then the best mean. Of equal ones, the first wins.

    Args:
        ignored: the attacks that do not count; by default, the `hopeless` ones.
    """
    if waiting := [run for run in runs_of(candidates) if rule.outcome_of(run) == PENDING]:
        return Choice(rule.by, waiting=waiting)
    ignored = hopeless(candidates, rule) if ignored is None else ignored
    counted = without(candidates, ignored)
    results = {name: rule.result(seeds) for name, seeds in counted.items()}
    tried = dict(sorted(results.items(), key=lambda pair: pair[1].rank(rule.by.lower_is_better)))
    chosen = next((name for name, result in tried.items() if result.values or result.won), None)
    return Choice(rule.by, tried, chosen, counted, ignored)


def hopeless(candidates: Candidates, rule: Rule) -> list[str]:
    """Return the attacks under which no candidate learns, if one learns under another. Their scores are noise."""
    outcomes: dict[tuple[str, str], dict[str, list[Outcome]]] = {}
    for name, seeds in candidates.items():
        for seed, runs in seeds.items():
            for attack, run in runs.items():
                outcomes.setdefault((attack, name), {})[seed] = [rule.score_of(run)]
    gains: dict[str, float] = {}
    unknown = set()
    for (attack, _), by_seed in outcomes.items():
        result = over_seeds(by_seed, rule.metric.lower_is_better)
        gains[attack] = max(gains.get(attack, 0.0), rule.gain(result.mean))
        if result.mean is None and result.lacking.keys() - {DIVERGED, FAILED}:
            unknown.add(attack)
    found = [attack for attack, gain in gains.items() if gain < LEARNED * max(gains.values())]
    return [] if rule.for_attacker else [attack for attack in found if attack not in unknown]


def without(candidates: Candidates, attacks: Collection[str]) -> Candidates:
    """Return the candidates without their runs under some attacks, and without the seeds that have no others."""
    kept: dict[str, dict[str, dict[str, str]]] = {}
    for name, seeds in candidates.items():
        for seed, runs in seeds.items():
            if others := {attack: run for attack, run in runs.items() if attack not in attacks}:
                kept.setdefault(name, {})[seed] = others
    return kept


def runs_of(candidates: Candidates) -> list[str]:
    """Return the names of all runs."""
    return [run for seeds in candidates.values() for runs in seeds.values() for run in runs.values()]
