"""Successive halving against a brute-force reference, and the reader of `study.search`."""

import itertools
import random

import numpy as np
import pytest

from kuiper.cluster.prepare.compose import composed
from kuiper.cluster.study.search.advice import edge_warning
from kuiper.cluster.study.search.halving import PENDING, Standing, halve, setbacks
from kuiper.config.load import load
from kuiper.results.seeds import DIVERGED, FAILED, over_seeds
from kuiper.spec.schema import InvalidSpec
from kuiper.spec.study_search import propose, rung_steps

SPACE = {"optimizer.lr": {"log": [0.001, 1]}, "optimizer.momentum": [0, 0.9, 0.99]}
GRID = {"aggregator": ["median", "multi_krum"], "attack": ["alie", "ipm"], "seed": [1, 2, 3]}
CONF = {"algorithm": "parameter_server", "num_workers": 10, "num_byzantine": 2, "dataset": "digits", "model": "softmax",
        "optimizer": "sgd", "steps": 160, "validation": 0.1}


def spec(overrides=(), conf=(), study=(), **search):
    block = {"space": SPACE, "trials": 16, "halving": {"factor": 4}, "by": "validation_top_1", "worst_over": "attack", **search}
    return load({"job_name": "s", "mode": "simulate", "study": {"grid": GRID, "search": block, **dict(study)},
                 "job_conf": {**CONF, **dict(conf)}}, overrides)


def reference(scores, factor, lower):
    """The candidates in each rung and the winner, from all scores (rung, candidate, seed, attack); nan: no score."""
    merit = (-scores if lower else scores).min(axis=3).mean(axis=2)
    entered = [set(range(scores.shape[1])), *(set() for _ in merit[1:])]

    def scored(rung):
        return sorted((one for one in entered[rung] if not np.isnan(merit[rung, one])), key=lambda one: (-merit[rung, one], one))

    def promote(rung, count):
        """Let up to `count` more candidates enter a rung, from further down if the rung before it has too few."""
        while rung > 1 and (lacking := len(entered[rung]) + count - len(scored(rung - 1))) > 0 and promote(rung - 1, lacking):
            pass
        new = [one for one in scored(rung - 1) if one not in entered[rung]][:count]
        entered[rung].update(new)
        return bool(new)

    for rung in range(1, len(merit)):
        while len(scored(rung)) < scores.shape[1] // factor**rung and promote(rung, scores.shape[1] // factor**rung - len(scored(rung))):
            pass
    return entered, next(iter(scored(len(merit) - 1)), None)


@pytest.mark.parametrize("seed", range(60))
def test_halving_equals_brute_force_in_whatever_order_runs_end(seed):
    draw = random.Random(seed)
    trials, factor, lower = draw.randint(4, 20), draw.randint(2, 4), draw.random() < 0.5
    rungs = [*rung_steps(1000, 1, trials, factor), None]
    scores = np.random.default_rng(seed).integers(0, 4, (len(rungs), trials, 2, 2)).astype(float)  # many ties
    for _ in range(draw.choice([0, 3, 3 * trials])):
        scores[draw.randrange(len(rungs)) :, draw.randrange(trials), draw.randrange(2), draw.randrange(2)] = np.nan
    candidates = [{str(s): [f"{c} {s} {a}" for a in range(2)] for s in range(2)} for c in range(trials)]
    reached = set()

    def outcome(run, rung):
        value = scores[(rungs.index(rung), *map(int, run.split()))]
        return PENDING if (run, rung) not in reached else draw.choice([DIVERGED, FAILED]) if np.isnan(value) else value

    while (standing := halve(candidates, rungs[:-1], factor, outcome, lower)).waiting:
        assert standing.chosen is None
        reached |= set(draw.sample(list(standing.waiting.items()), (len(standing.waiting) + 1) // 2))
    entered, winner = reference(scores, factor, lower)
    assert standing.chosen == winner and (winner is None) == np.isnan(scores[-1]).any(axis=(1, 2)).all()
    assert [set(ranking) for ranking in standing.rankings] == [some for some in entered if some]
    assert all(int(run.split()[0]) in entered[rungs.index(rung)] for run, rung in reached)


@pytest.mark.parametrize(("lost_at", "entered", "chosen"), [
    ({}, [[0, 1, 2], [0]], 0),
    ({1: 3}, [[0, 2, 3, 1], [0]], 0),
    ({0: 9}, [[0, 1, 2], [1, 0]], 1),
    ({0: 9, 1: 9, 2: 9, 3: 3, 4: 1}, [[0, 1, 2, 5, 3], [5, 0, 1, 2]], 5),
    (dict.fromkeys(range(9), 9), [list(range(9))] * 2, None),
    (dict.fromkeys(range(9), 3), [list(range(9))], None),
])
@pytest.mark.parametrize("reason", [DIVERGED, FAILED])
def test_the_best_pruned_candidate_replaces_one_that_is_lost(lost_at, entered, chosen, reason):
    """Nine candidates, the first being the best, are compared at steps 1 and 3 and end at step 9."""
    def outcome(run, rung):
        return reason if lost_at.get(int(run), 10) <= (rung or 9) else -float(run)

    standing = halve([{"": [str(index)]} for index in range(9)], [1, 3], 3, outcome, False)
    assert ([list(ranking) for ranking in standing.rankings[1:]], standing.chosen) == (entered, chosen)


@pytest.mark.parametrize(("length", "interval", "trials", "factor", "steps"), [
    (1600, 100, 16, 4, [100, 400]), (150, 10, 16, 4, [10, 40]), (20, 10, 16, 4, [10]), (90, 1, 10, 3, [10, 30]), (100, 10, 3, 4, []),
])
def test_rungs_are_evaluation_steps(length, interval, trials, factor, steps):
    assert rung_steps(length, interval, trials, factor) == steps


def test_every_method_tries_the_same_candidates_at_a_known_cost():
    study = spec().study
    assert len(study.cells) == 192 and study.search.methods == ["aggregator"]
    assert study.search.stages(16) == [(16, 10), (4, 40), (1, 160)] and study.search.share(16) == (160 + 4 * 30 + 120) / (16 * 160)
    expected = {(*rest, *one.values()) for rest in itertools.product(*GRID.values()) for one in study.search.candidates}
    assert {tuple(cell.settings[key] for key in (*GRID, *SPACE)) for cell in study.cells} == expected


def test_proposals_depend_only_on_the_seed():
    first = propose(SPACE, 16, 1)
    assert first == propose(dict(reversed(SPACE.items())), 20, 1)[:16] != propose(SPACE, 16, 2)
    assert sorted(map(str, propose({"a": [[8], [8, 8]], "b": {"int": [1, 2]}}, 16, 1))) == sorted(
        str({"a": a, "b": b}) for a in ([8], [8, 8]) for b in (1, 2))
    assert len(propose({"a": {"uniform": [0.999, 0.9999]}}, 16, 1)) == 16


@pytest.mark.parametrize("seed", [0, 7, 2**32 - 1])
def test_proposals_cover_each_range_evenly(seed):
    found = propose({"a": {"log": [0.001, 1]}, "b": [0, 1, 2, 3], "c": [5]}, 16, seed)
    positions = sorted(16 * (1 + np.log10(one["a"]) / 3) for one in found)
    assert positions == pytest.approx(np.arange(16) + 0.5, abs=0.52)  # one in each sixteenth, up to rounding
    assert sorted(one["b"] for one in found) == sorted([0, 1, 2, 3] * 4)


def test_an_option_takes_a_key_out_of_the_search():
    search = spec(["optimizer.lr=0.1", "attack=alie"]).study.search
    assert (list(search.space), len(search.candidates), search.worst_over) == (["optimizer.momentum"], 3, None)


@pytest.mark.parametrize(("given", "said"), [
    ({"by": "top_1"}, "the test set must not decide"),
    ({"by": "validation_nothing"}, "neither the task nor"),
    ({"by": "validation_los"}, "did you mean .validation_loss"),
    ({"by": "validation_nothing"}, "known: validation_top_1"),
    ({"conf": {"validation": 0}}, "no training samples are held out"),
    ({"worst_over": "atack"}, "did you mean"),
    ({"space": {}}, "is empty"),
    ({"space": {"optimizer.lr": {"log": [0, 1]}}}, "must lie above 0"),
    ({"space": {"optimizer.lr": {"uniform": [1, 0]}}}, "the lower first"),
    ({"space": {"optimizer.lr": 0.1}}, "a list of values or a range"),
    ({"space": {"optimizer.rate": [1, 2]}}, "rate"),
    ({"space": {"attack": ["alie"]}}, "also a key of the grid"),
    ({"space": {"steps": [10, 20]}}, "cannot be searched"),
    ({"halving": {"factor": 1}}, "factor"),
    ({"trials": 1000}, "12,000 jobs"),
    ({"conf": {"steps": None, "epochs": 2}}, "needs `steps` or `rounds`"),
    ({"conf": {"eval_interval": 160}}, "lower eval_interval"),
    ({"study": {"grid": {**GRID, "steps": [80, 160]}}}, "the same budget"),
    ({"study": {"tune": {"over": "aggregator"}}}, "exclude each other"),
])
def test_a_wrong_search_is_refused(given, said):
    with pytest.raises(InvalidSpec, match=said):
        composed(spec(["seed=1", "aggregator=median"] * ("trials" not in given and "study" not in given), **{"trials": 4, **given}), True)


@pytest.mark.parametrize(("value", "tried", "declared", "side"), [
    (0.03, [0.002, 0.03, 0.5], {"log": [0.001, 1]}, ""),
    (0.0015, [0.0012, 0.0015, 0.5], {"log": [0.001, 1]}, "lower"),
    (0.3, [0.002, 0.03, 0.3], {"log": [0.001, 1]}, "upper"),
    (0.9, [0, 0.9, 0.99], [0, 0.9, 0.99], ""),
    (0.99, [0, 0.9, 0.99], None, "upper"),
    ("b", ["a", "b"], None, ""),
    (1, [1, 1], None, ""),
])
def test_a_value_at_the_edge_is_named(value, tried, declared, side):
    warning = edge_warning("lr", value, tried, declared)
    assert f"{side} edge" in warning if side else not warning


def test_a_search_without_halving_knows_its_length():
    search = spec(halving=None).study.search
    assert (search.rungs, search.length, search.share(16)) == ([], 160, 1)


@pytest.mark.parametrize(("lower", "worse"), [(False, 3), (True, 2)])
def test_setbacks_count_promoted_candidates_that_got_worse_or_diverged(lower, worse):
    rankings = [dict.fromkeys(range(6), 50.0), {0: 60.0, 1: 40.0, 2: 50.0, 3: DIVERGED, 4: FAILED}, {0: 55.0}]
    rankings = [{index: over_seeds({1: [outcome]}, lower) for index, outcome in each.items()} for each in rankings]
    assert setbacks(Standing(rankings, {}), lower) == (worse, 5)
