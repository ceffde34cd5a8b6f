"""The reader of `study.search`, and the edges of its ranges."""

import itertools

import numpy as np
import pytest

from kuiper.analysis.tuning_notes import edge_side
from kuiper.cluster.prepare.compose import composed
from kuiper.config.load import load
from kuiper.spec.schema import InvalidSpec
from kuiper.spec.study_search import propose

SPACE = {"optimizer.lr": {"log": [0.001, 1]}, "optimizer.momentum": [0, 0.9, 0.99]}
GRID = {"aggregator": ["median", "multi_krum"], "attack": ["alie", "ipm"], "seed": [1, 2, 3]}
CONF = {"algorithm": "parameter_server", "num_workers": 10, "num_byzantine": 2, "dataset": "digits", "model": "softmax",
        "optimizer": "sgd", "steps": 160, "validation": 0.1}


def spec(overrides=(), conf=(), study=(), **search):
    block = {"space": SPACE, "trials": 16, "by": "validation_top_1", "worst_over": "attack", **search}
    return load({"job_name": "s", "mode": "simulate", "study": {"grid": GRID, "search": block, **dict(study)},
                 "job_conf": {**CONF, **dict(conf)}}, overrides)


def test_every_method_tries_the_same_candidates():
    study = spec().study
    assert len(study.cells) == 192 and study.search.methods == ["aggregator"]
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
    ({"halving": {"factor": 4}}, "(?s)study.search.halving.*`race: true`"),
    ({"trials": 1000}, "12,000 jobs"),
    ({"study": {"tune": {"over": "aggregator"}}}, "exclude each other"),
])
def test_a_wrong_search_is_refused(given, said):
    with pytest.raises(InvalidSpec, match=said):
        composed(spec(["seed=1", "aggregator=median"] * ("trials" not in given and "study" not in given), **{"trials": 4, **given}), True)


@pytest.mark.parametrize(("value", "tried", "declared", "side"), [
    (0.03, [0.002, 0.03, 0.5], {"log": [0.001, 1]}, ""),
    (0.0015, [0.0012, 0.0015, 0.5], {"log": [0.001, 1]}, "below"),
    (0.3, [0.002, 0.03, 0.3], {"log": [0.001, 1]}, "above"),
    (0.9, [0, 0.9, 0.99], [0, 0.9, 0.99], ""),
    (0.99, [0, 0.9, 0.99], None, "above"),
    (1, [1, 1], None, ""),
])
def test_a_value_at_the_edge_is_named(value, tried, declared, side):
    assert edge_side(value, tried, declared) == side
