"""Graphs that are drawn at each step, and graphs that a spec names inline."""

import copy
from collections import Counter

import numpy as np
import pytest
import torch
from scipy.stats import chisquare

from kuiper.errors import SpecError
from kuiper.runtime.build.algorithm import build_component
from kuiper.topology.random_neighbours import random_pull
from tests.laws import own_graphs
from tests.laws.own_jobs import configure, run, spec, weights
from tests.support import forked
from tests.support.building import PartBuilder
from tests.support.jobs import trajectory

ALLOW = {"allow": ["tests.laws.own_graphs", "networkx"]}
PUSH, PULL, REDRAWN = {"random_push": {"degree": 1}}, {"random_pull": {"degree": 2}}, {"random_regular": {"degree": 2, "redraw": True}}


def own(name, **arguments):
    return {"_target_": f"tests.laws.own_graphs.{name}", **arguments}


def job(topology, **changes):
    return {"algorithm": {"d_psgd": {"order": "adapt_then_combine"}}, "topology": topology, "num_workers": 5, "dataset": "digits",
            "model": "softmax", "engine": "sequential", "optimizer": {"sgd": {"lr": 0.5}}, "clock": "virtual"} | changes


def built(folder, topology, **changes):
    return PartBuilder(configure(folder, job(topology, **changes), **ALLOW))


def test_every_set_of_neighbours_is_equally_likely():
    counts = Counter(tuple(random_pull(6, 1, step, 2).senders_of(2)) for step in range(1000))
    assert len(counts) == 10 and chisquare(list(counts.values())).pvalue > 0.01


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("topology", [PUSH, PULL, REDRAWN, own("drawn"), own("shifting")], ids=str)
def test_d_psgd_equals_a_plain_loop(topology, tmp_path):
    builder = built(tmp_path, topology)
    learner, graph, seen = builder.learner(), build_component(builder.settings, "topology"), set()
    models = [copy.deepcopy(learner.model.module) for _ in range(5)]
    for step in range(1, 7):
        for model, index in zip(models, learner.batches.indices(np.arange(5), step)):
            model.zero_grad()
            torch.nn.functional.cross_entropy(model(learner.data.train_x[index]), learner.data.train_y[index]).backward()
            torch.optim.SGD(model.parameters(), 0.5).step()
        edges = np.eye(5)
        edges[graph.exchange(step).receivers, graph.exchange(step).senders] = 1
        seen.add(edges.tobytes())
        matrix = own_graphs.shifting(5, step) if topology == own("shifting") else edges / edges.sum(1, keepdims=True)
        sent = [copy.deepcopy(model.state_dict()) for model in models]
        for model, row in zip(models, matrix.tolist()):
            model.load_state_dict({name: sum(weight * each[name] for weight, each in zip(row, sent)) for name in sent[0]})
    mean = {name: sum(model.state_dict()[name] for model in models) / 5 for name in sent[0]}
    torch.testing.assert_close(weights(run(tmp_path, job(topology), **ALLOW)), mean)
    assert len(seen) > 2


@pytest.mark.parametrize("topology", [PUSH, own("drawn")], ids=["push", "inline"])
def test_processes_agree_on_the_graph(topology, tmp_path):
    conf = job(topology, num_workers=4)
    assert trajectory(forked.follow(spec(tmp_path, conf, 3, **ALLOW))) == trajectory(run(tmp_path, conf, **ALLOW))


@pytest.mark.parametrize("form", ["list", "torch", "sparse", "networkx"])
def test_every_form_gives_the_same_weights(form, tmp_path):
    graph = build_component(built(tmp_path, own("shifting", form=form)).settings, "topology")
    for mixing in (graph.mixing(2), graph.shares(2)):
        np.testing.assert_allclose(mixing.matrix(5).toarray(), own_graphs.shifting(5, 2), atol=1e-6)


@pytest.mark.parametrize("topology", [{"_target_": "networkx.path_graph"}, own("constant", value=[[0, 1, 0], [1, 0, 1], [0, 1, 0]], weights="metropolis")], ids=str)
def test_plain_edges_get_metropolis_weights(topology, tmp_path):
    graph = build_component(built(tmp_path, topology, num_workers=3, algorithm="relay_sgd").settings, "topology")
    np.testing.assert_allclose(3 * graph.mixing(1).matrix(3).toarray(), [[2, 1, 0], [1, 1, 1], [0, 1, 2]])


@pytest.mark.parametrize("algorithm, topology, says", [
    ("gradient_tracking", PUSH, "only on average"), ("quasi_global", PULL, "only on average"), ("choco", REDRAWN, "stay as they are"),
    ("d_psgd", {"star": {"weights": "uniform"}}, "columns"), ("d_psgd", {"in_turn": {"graphs": ["star"], "weights": "uniform"}}, "columns"),
    ("d_psgd", {"random_pull": {"degree": 5}}, "only 4 others"), ("d_psgd", own("unseeded"), "different graphs"),
    ("d_psgd", own("constant", value=[[1] * 5] * 5), "row 0 sums to 5"), ("d_psgd", own("constant", value=[[1]]), r"\[1, 1\] for 5"),
    ("d_psgd", own("constant", value=[[-1] * 5] * 5), "negative"), ("d_psgd", own("constant", value=None), "NoneType"),
    ("d_psgd", own("constant", value=np.eye(5).tolist()), "5 parts"), ("d_psgd", own("drawn", weights="equal"), "topology.weights"),
    ("exact_diffusion", own("shifting", step=2), "symmetric"),
], ids=lambda each: str(each)[-25:])
def test_refusals(algorithm, topology, says, tmp_path):
    with pytest.raises(SpecError, match=says):
        build_component(built(tmp_path, topology, algorithm=algorithm).settings, "topology")
