"""Rules for the pure functions that choose among candidates."""

from kuiper._base.score import Score
from kuiper.results.choice import Rule


def rule_of(outcome_of, metric="top_1", **more) -> Rule:
    score = Score(metric, metric, lower_is_better=metric in ("loss", "rmse"))
    return Rule(score, outcome_of, score, outcome_of, **more)
