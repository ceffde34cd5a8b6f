"""The race against a literal reference and on recorded scores, and what `check` says about a search."""

from fractions import Fraction
from statistics import mean

import numpy as np
import pytest

from evals.search.replay import TASKS, replay
from kuiper.cluster.prepare.compose import composed
from kuiper.cluster.study.search.race import race
from kuiper.config.load import load
from kuiper.display.search import cost_text
from kuiper.results.choice import PENDING, choose, runs_of
from kuiper.results.seeds import DIVERGED, FAILED
from kuiper.spec.schema import InvalidSpec
from kuiper.spec.study_search import propose
from tests.support.choosing import rule_of

GRID = {"aggregator": ["median", "multi_krum"], "attack": ["alie", "ipm"], "seed": [1, 2, 3]}
CONF = {"algorithm": "parameter_server", "num_workers": 10, "num_byzantine": 2, "dataset": "digits", "model": "softmax",
        "optimizer": "sgd", "steps": 160, "validation": 0.1}


def spec(grid=GRID, conf=(), **search):
    block = {"space": {"optimizer.lr": {"log": [0.001, 1]}}, "trials": 16, **search}
    return load({"job_name": "s", "mode": "simulate", "study": {"grid": grid, "search": block}, "job_conf": {**CONF, **dict(conf)}})


def reference(scores, first_attack, top):
    """The runs in the order of the rule, and the winner. Scores are (candidate, seed, attack); higher is better."""
    count, seeds, attacks = scores.shape
    runs = [(one, 0, first_attack) for one in range(count)]
    while True:
        seen = {one: [[scores[run] for run in runs if run[:2] == (one, seed)] for seed in range(seeds)] for one in range(count)}
        worst = {one: [Fraction(min(seed)) for seed in each if seed] for one, each in seen.items() if not np.isnan(sum(map(sum, each)))}
        if not worst:
            return runs, None
        complete = [one for one in worst if len(seen[one][-1]) == attacks]
        best = worst[max(complete, key=lambda one: mean(worst[one]))] if complete else [0]
        guess = {one: min(top, mean(each) + max(best) - min(best)) for one, each in worst.items()}
        leader = max(worst, key=lambda one: (sum(worst[one]) + guess[one] * (seeds - len(worst[one]))) / seeds)
        if leader in complete:
            return runs, leader
        seed = next(seed for seed in range(seeds) if len(seen[leader][seed]) < attacks)
        left = [attack for attack in range(attacks) if (leader, seed, attack) not in runs]
        runs.append((leader, seed, min(left, key=lambda attack: scores[leader, 0, attack] if seed else attack < first_attack)))


@pytest.mark.parametrize("seed", range(40))
def test_the_race_follows_its_rule_in_whatever_order_runs_end(seed):
    draw = np.random.default_rng(seed)
    count, seeds, attacks = draw.integers(1, 9), draw.integers(1, 5), ["none", "a", "b"][seed % 2 : draw.integers(2, 4)]
    scores = draw.uniform(70, 100, (count, seeds, len(attacks)))
    scores[draw.random(scores.shape) < draw.choice([0, 0.05, 0.5])] = np.nan
    sign = draw.choice([1, -1])
    candidates = {c: {s: {name: (c, s, a) for a, name in enumerate(attacks)} for s in range(seeds)} for c in range(count)}
    ended = []

    def outcome(run):
        return PENDING if run not in ended else [DIVERGED, FAILED][run[0] % 2] if np.isnan(scores[run]) else scores[run] if sign > 0 else 100 - scores[run]

    rule = rule_of(outcome, "top_1" if sign > 0 else "rmse")
    while (standing := race(candidates, rule, ignores_attacks=False)).waiting:
        assert standing.chosen is None and (len(ended) < count or len(standing.waiting) == 1)
        ended.append(list(standing.waiting)[draw.integers(len(standing.waiting))])
    runs, winner = reference(scores, attacks.index("a"), 100)
    assert sorted(ended[:count]) + ended[count:] == runs and sorted(runs_of(standing.counted)) == sorted(ended)
    assert standing.chosen == winner or (winner is None and all(result.lost for result in standing.tried.values()))
    ended = list(np.ndindex(scores.shape))  # Runs that an earlier study left change nothing.
    assert race(candidates, rule, ignores_attacks=False) == standing


def test_of_equal_candidates_the_earlier_wins_and_the_other_gets_no_more_runs():
    standing = race({name: {seed: {"a": "run"} for seed in "123"} for name in "xy"}, rule_of(lambda run: 0.1))
    assert (standing.chosen, [*map(len, standing.counted.values())]) == ("x", [3, 1])


def test_a_candidate_with_a_diverged_seed_keeps_the_mean_of_the_others_and_ranks_after_complete_ones():
    scores = [[DIVERGED] * 3, [80.0, 80.0, DIVERGED], [90.0, 90.0, DIVERGED], [50.0, 51.0, 52.0]]
    candidates = {index: {seed: {"": (index, seed)} for seed in range(3)} for index in range(4)}
    ranking = choose(candidates, rule_of(lambda run: scores[run[0]][run[1]])).tried
    assert [(index, one.mean, one.mark) for index, one in ranking.items()] == [
        (3, 51, ""), (2, 90, "1 of 3 diverged"), (1, 80, "1 of 3 diverged"), (0, None, "diverged")]


@pytest.mark.parametrize("task", TASKS)
def test_on_recorded_scores_the_race_needs_a_third_of_the_runs_and_loses_little(task):
    shares, losses = replay(task)
    assert len(shares) == 400 and shares.mean() <= 1 / 3 and losses.mean() <= 0.1 and np.quantile(losses, 0.9) <= 0.3


@pytest.mark.parametrize(("grid", "worst_over", "said"), [
    (GRID, "attack", "42 to 192 runs"), (GRID, None, "72 to 192 runs"), ({"attack": ["alie", "ipm"]}, None, "all 32 runs"),
])
def test_check_gives_the_least_and_the_most_runs(grid, worst_over, said):
    assert said in cost_text(spec(grid, race=True, worst_over=worst_over).study)


@pytest.mark.parametrize("defeated", [DIVERGED, 9.0])
@pytest.mark.parametrize("attacks", [["none", "strong"], ["weak", "strong", "none"], ["strong", "weak"]])
@pytest.mark.parametrize("draw", range(4))
def test_an_attack_under_which_no_candidate_learns_does_not_decide_a_race(attacks, defeated, draw):
    random = np.random.default_rng(draw)
    quality = random.permutation([11.0, 40.0, 60.0, 80.0, 90.0])
    noise = random.uniform(0, 3, (5, 3))
    candidates = {c: {s: {attack: (c, s, attack) for attack in attacks} for s in range(3)} for c in range(5)}
    ended = set()

    def outcome(run):
        c, s, attack = run
        if run not in ended:
            return PENDING
        return quality[c] + noise[c, s] if attack != "strong" else defeated if defeated == DIVERGED else defeated + noise[c, s]

    while (choice := race(candidates, rule_of(outcome, start=10.0))).waiting:
        ended.add(choice.waiting[random.integers(len(choice.waiting))])
    assert (choice.chosen, choice.ignored) == (quality.argmax(), ["strong"]) and len(ended) < 0.6 * len(runs_of(candidates))


REGRESSION = {"dataset": "synthetic_regression"}


@pytest.mark.parametrize(("conf", "by"), [
    ({}, "top_1"), (REGRESSION, "rmse"), ({**REGRESSION, "primary_metric": {"r2": "max"}}, "r2"),
    ({"dataset": "synthetic_text", "model": "bigram"}, "perplexity"),
])
def test_the_primary_metric_decides_by_default(conf, by):
    search = spec({}, conf, trials=1)
    assert search.study.search.by == f"validation_{by}" and composed(search, True)
    study = {"grid": {"optimizer.lr": [0.1, 1]}, "tune": {"over": "optimizer.lr"}}
    assert load({"job_name": "s", "mode": "simulate", "study": study, "job_conf": {**CONF, **conf}}).study.tune["by"] == f"validation_{by}"


@pytest.mark.parametrize(("given", "said"), [
    ({"conf": REGRESSION, "by": "validation_top_1"}, "known: validation_rmse"),
    ({"by": "validation_rmse"}, "neither the task nor"),
    *(({"space": {"optimizer.lr": {scale: ends}}}, "beyond the range of floating-point") for scale, ends in [
        ("uniform", [-1e308, 1e308]), ("log", [1, float("inf")]), ("int", [1, 10**400])]),
    ({"space": {"optimizer.lr": {"uniform": [float("nan"), 1]}}}, "needs two numbers"),
])
def test_a_search_that_cannot_work_is_refused_before_it_starts(given, said):
    with pytest.raises(InvalidSpec, match=said):
        composed(spec({}, trials=2, **given), True)


def test_the_candidates_are_those_that_optuna_gave_release_0_4():
    space = {"d": {"uniform": [-1, 1]}, "a": {"log": [0.001, 1]}, "b": [0, 0.9, 0.99], "c": {"int": [1, 100]}}
    assert [list(one.values()) for one in propose(space, 4, 1)] == [
        [0.00293, 0.9, 61, -0.515], [0.451, 0, 2, 0.201], [0.0448, 0.99, 85, -0.051], [0.00724, 0, 28, 0.74]]


def test_a_narrow_range_gives_all_its_values_and_says_so():
    narrow = spec({}, space={"optimizer.lr": {"uniform": [0.1, 0.9]}}, trials=1000, by="validation_loss")
    assert sorted(one["optimizer.lr"] for one in narrow.study.search.candidates) == [n / 1000 for n in range(100, 901)]
    assert narrow.notes == ["study.search.space gives 801 distinct candidates, not 1000"]
