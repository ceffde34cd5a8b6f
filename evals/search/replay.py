"""Replay the race on recorded scores, against a full search: `python -m evals.search.replay`."""

from pathlib import Path
from typing import NamedTuple

import numpy as np

from kuiper._base.score import Score
from kuiper.cluster.study.search.race import race
from kuiper.results.choice import Rule
from kuiper.results.seeds import DIVERGED, Outcome

SCORES = Path(__file__).with_name("scores.npz")
TASKS = "ps", "fed"
DRAWS, CANDIDATES, SEEDS = 400, 16, 3
ACCURACY, CHANCE = Score("top_1", "accuracy", "%"), 10.0


class Replay(NamedTuple):
    """For each draw, the race's share of all runs, and the points of test accuracy that its choice loses."""

    shares: np.ndarray
    losses: np.ndarray


def replay(task: str, attacks: int = 2) -> Replay:
    """Race each draw: one aggregator, and some of the task's candidates, attacks and seeds in random order."""
    with np.load(SCORES) as stored:
        names, diverged = stored[f"{task}/attacks"], stored[f"{task}/diverged"]
        validation, test = (np.where(diverged, np.nan, stored[f"{task}/{key}"] / 100) for key in ("validation", "test"))
    random, found = np.random.default_rng(0), []
    for _ in range(DRAWS):
        counts = 1, CANDIDATES, attacks, SEEDS
        drawn = [random.permutation(size)[:count] for size, count in zip(diverged.shape, counts, strict=True)]
        found.append(_compare(validation[np.ix_(*drawn)][0], test[np.ix_(*drawn)][0], names[drawn[2]].tolist()))
    return Replay(*np.array(found).T)


def _compare(validation: np.ndarray, test: np.ndarray, attacks: list[str]) -> tuple[float, float]:
    """Return the share of runs and the loss of one race. Scores are (candidate, attack, seed), and NaN if diverged."""
    candidates = {
        str(index): {
            str(seed): {name: f"{index} {at} {seed}" for at, name in enumerate(attacks)} for seed in range(SEEDS)
        }
        for index in range(CANDIDATES)
    }
    asked: set[str] = set()

    def outcome(run: str) -> Outcome:
        asked.add(run)
        value = validation[tuple(map(int, run.split()))]
        return DIVERGED if np.isnan(value) else float(value)

    chosen = race(candidates, Rule(ACCURACY, outcome, ACCURACY, outcome, start=CHANCE)).chosen
    assert chosen
    best, scores = np.nanargmax(validation.min(axis=1).mean(axis=1)), test.min(axis=1).mean(axis=1)
    return len(asked) / validation.size, scores[best] - scores[int(chosen)]


def main() -> None:
    """Print the table of README.md."""
    print("| Task | Attacks | Runs, mean | Runs, most | Mean loss | 90th percentile | Largest | Losses over 0.3 |")
    print("|---|---|---|---|---|---|---|---|")
    for task, attacks in ((task, attacks) for attacks in (2, 1) for task in TASKS):
        shares, losses = replay(task, attacks)
        points = f"{losses.mean():.3f} | {np.quantile(losses, 0.9):.2f} | {losses.max():.2f}"
        runs = f"{shares.mean():.1%} | {shares.max():.0%}"
        print(f"| `{task}` | {attacks} | {runs} | {points} | {(losses > 0.3).mean():.1%} |")


if __name__ == "__main__":
    main()
