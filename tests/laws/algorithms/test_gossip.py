"""Laws of gossip: graphs and their weights, agreement as the spectrum says, optima of nodes whose data differ."""

import math
import pkgutil
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import networkx
import numpy as np
import pytest
import torch
from torch import Tensor

from kuiper import registry
from kuiper.algorithms import gossip
from kuiper.algorithms.gossip.events import Events
from kuiper.cli.topology import topology as verb
from kuiper.compression import QSGD
from kuiper.devices.profiles import Profiles, uniform
from kuiper.errors import SpecError
from kuiper.link import Link
from kuiper.link.transport.wire import frame_bytes
from kuiper.optim import SGD
from kuiper.optim.schedules import constant
from kuiper.record.metrics import read_metrics
from kuiper.topology import Topology
from kuiper.topology.needs import missing, require
from kuiper.topology.spectrum import contraction, diameter, facts
from tests.support.stage import SEED, Staged, Watched, close

SIZES = {"social": 77, "file": 5, "torus": 12}


def graph(spec: Any, nodes: int, weights: str = "metropolis") -> Topology:
    return Topology(registry.function(registry.chosen("topology", spec)), nodes, SEED, weights)


def spec_of(name: str, folder: Any) -> Any:
    if name != "file":
        return name
    (folder / "edges.txt").write_text("0 1\n1 2 # a comment\n2 3\n3 4\n4 0\n")
    return {"file": {"path": str(folder / "edges.txt")}}


@pytest.mark.parametrize("weights", ["metropolis", "uniform", "lazy"])
@pytest.mark.parametrize("name", registry.table("topology"))
def test_a_node_never_takes_more_than_it_gives_up(name: str, weights: str, tmp_path: Any) -> None:
    """Rows of W sum to 1, columns too where a method asks for them, and columns of P always."""
    for n in {SIZES.get(name, 8), SIZES.get(name, 7)}:
        made = graph(spec_of(name, tmp_path), n, weights)
        assert missing(made, (), name) == ("", "")
        keeps_mean = not missing(made, ("mean",), name)[0]
        for step in made.steps_of_union():
            exchange, w, p = made.exchange(step), made.mixing(step), made.shares(step)
            assert (exchange.senders != exchange.receivers).all()
            assert (w.weights > 0).all() and (p.weights > 0).all()
            everyone = np.arange(n)
            assert (w.kept_by_receivers(everyone) > -1e-12).all() and (p.kept_by_senders(everyone) > -1e-12).all()
            np.testing.assert_allclose(w.matrix(n).sum(1), 1)
            if keeps_mean:
                np.testing.assert_allclose(w.matrix(n).sum(0), 1)


@pytest.mark.parametrize(("name", "weights", "expected"), [
    ("ring", "metropolis", (0.949, 0.997)), ("torus", "metropolis", (0.600, 0.883)),
    ("exponential", "uniform", (0.600, 0.714)), ({"exponential": {"directed": False}}, "metropolis", (0.500, 0.667)),
    ("one_peer_exponential", "uniform", (0.0, 0.0)), ("complete", "metropolis", (0.0, 0.0)),
], ids=str)
def test_the_spectrum_of_known_graphs(name: Any, weights: str, expected: tuple[float, float]) -> None:
    found = [contraction(graph(name, n, weights)) for n in (16, 64)]
    assert found == pytest.approx(expected, abs=6e-4)


@pytest.mark.parametrize(("name", "nodes", "needs", "says"), [
    ("exponential", 8, ("mutual",), "needs edges in both directions"),
    ("matchings", 8, ("fixed",), "needs edges that stay as they are"),
    ("ring", 8, ("tree",), "needs a graph without circles"),
    ("star", 8, ("above_minus_third",), ""), ("ring", 4, ("above_minus_third",), "the smallest is -1/3"),
    ("torus", 7, (), "make no torus"), ({"random_regular": {"degree": 3}}, 7, (), "there is no such graph of 7 nodes"),
    ({"in_turn": {"graphs": ["matchings"]}}, 6, (), ""),
    ({"erdos_renyi": {"probability": 0.01}}, 20, (), "no graph of 20 nodes"), ("social", 5, (), "has 77 connected nodes"),
    ({"in_turn": {"graphs": []}}, 6, (), "in_turn.graphs is empty"),
], ids=str)
def test_a_graph_that_lacks_something_is_refused_by_name(name: Any, nodes: int, needs: tuple[str, ...], says: str) -> None:
    if says:
        with pytest.raises(SpecError, match=says):
            require(graph(name, nodes), needs, "this")
    else:
        require(graph(name, nodes), needs, "this")


@pytest.mark.parametrize(("text", "says"), [
    ("0 1\n0,2\n", "edges.txt:2: has 1 values, '0,2'"), ("0 1 1 1", "edges.txt:1: has 4 values"), ("0 1 nan", "edges.txt:1: weight is 'nan'"),
    ("0 1 -0.5", "weight is '-0.5', but must be at least 0"), ("0 1 one", "weight is 'one'"), ("# none", "no edge"),
])  # fmt: skip
def test_a_file_that_holds_no_graph_is_refused(text: str, says: str, tmp_path: Path) -> None:
    (tmp_path / "edges.txt").write_text(text)
    with pytest.raises(SpecError, match=says):
        graph({"file": {"path": str(tmp_path / "edges.txt")}}, 2).exchange(1)


@pytest.mark.parametrize(("directed", "edges"), [(None, 5), (True, 5), (False, 10)])
def test_a_graphml_file_says_whether_its_edges_have_a_direction(directed: bool | None, edges: int, tmp_path: Path) -> None:
    networkx.write_graphml(networkx.cycle_graph(5, networkx.DiGraph), tmp_path / "ring.graphml")
    made = graph({"file": {"path": str(tmp_path / "ring.graphml"), "directed": directed}}, 5, "uniform")
    assert len(made.exchange(1).senders) == edges


def test_devices_that_take_no_time_take_turns() -> None:
    made = Events(uniform(5, 1, ms_per_sample=0.0), graph("ring", 5), SEED, 1, 0)
    for step in (1, 2, 3):
        turns = [turn for tick in made.of(step).ticks for turn in tick.turns.tolist()]
        assert turns == [step] * 5


class Quadratics(Watched):
    """Node i minimises a_i |x - b_i|^2 / 2: the data of all nodes differ, and gradients are exact."""

    def __init__(self, like: Watched, n: int) -> None:
        super().__init__(like.model, like.data, like.batches, like.engine)
        rng = torch.Generator().manual_seed(SEED)
        self.a = 0.5 + torch.rand(n, 1, generator=rng)
        self.b = torch.randn(n, self.size, generator=rng)

    @property
    def optimum(self) -> Tensor:
        return (self.a * self.b).sum(0) / self.a.sum()

    def gradients(self, thetas: Tensor, nodes: np.ndarray, batch: int) -> tuple[Tensor, np.ndarray]:
        thetas = thetas.expand(len(nodes), -1)
        return self.a[nodes] * (thetas - self.b[nodes]), np.ones(len(nodes))


def played(stage: Staged, method: type, topology: Topology, steps: int, schedule: Any, **more: Any) -> tuple[Any, list[Tensor]]:
    """The learner, and the models (n, d) at the end of each step that is evaluated."""
    n, parameters = topology.nodes, more.pop("parameters", {})
    made = stage(n, profiles=more.pop("profiles", None), changes={"steps": steps, "schedule": schedule, "optimizer": SGD(0.5), **more})
    learner = Quadratics(made.learner, n)
    object.__setattr__(made.job, "learner", learner)
    made.learner = learner
    models = made.play(partial(method, topology=topology, **parameters))[1:]
    return learner, [torch.stack(models[place : place + n]) for place in range(0, len(models), n + 1)]


def once(step: int, steps: int) -> float:
    """Nodes move apart in the first step, and then only exchange."""
    return float(step == 0)


AGREE = {
    "d_psgd": (gossip.DPSGD, ["ring", "torus", "one_peer_exponential", "star"]),
    "d_psgd_adapt_first": (partial(gossip.DPSGD, order="adapt_then_combine"), ["ring", "one_peer_exponential"]),
    "sgp": (gossip.SGP, ["exponential", "one_peer_exponential", "ring"]),
    "osgp": (gossip.OSGP, ["exponential"]),
    "choco": (gossip.Choco, ["ring"]),
    "deep_squeeze": (gossip.DeepSqueeze, ["ring"]),
    "quasi_global": (partial(gossip.QuasiGlobal, beta=0.0), ["ring"]),
    "power_gossip": (gossip.PowerGossip, ["complete"]),
    "elastic_gossip": (gossip.ElasticGossip, ["complete"]),
    "relay_sgd": (gossip.RelaySGD, ["tree", "chain"]),
    "ad_psgd": (gossip.ADPSGD, ["ring"]),
}
BIASED = ("relay_sgd",)
"""Those that keep the mean of what nodes sent, not of their models."""


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize(("name", "on"), [(name, on) for name, (_, graphs) in AGREE.items() for on in graphs])
def test_nodes_that_only_exchange_agree_on_their_mean(stage: Staged, name: str, on: str) -> None:
    steps = 120
    topology = graph(on, 8, "uniform" if "exponential" in on else "metropolis")
    _, models = played(stage, AGREE[name][0], topology, steps, once, eval_interval=steps)
    _, [first] = played(stage, gossip.NoComm, topology, 1, once)
    last = models[-1]
    assert (last - last.mean(0)).norm() < 1e-2 * (first - first.mean(0)).norm()
    if name not in BIASED:
        torch.testing.assert_close(last.mean(0), first.mean(0), atol=2e-5, rtol=1e-4)


@pytest.mark.parametrize(("on", "nodes"), [("ring", 16), ("torus", 16), ("dumbbell", 10), ("random_regular", 12)])
def test_agreement_is_as_fast_as_the_spectrum_says(stage: Staged, on: str, nodes: int) -> None:
    topology = graph(on, nodes)
    _, models = played(stage, gossip.DPSGD, topology, 18, once, eval_interval=6)
    away = [float((each - each.mean(0)).norm()) for each in models]
    measured = (away[2] / away[1]) ** (1 / 6)
    expected = contraction(topology)
    assert expected is not None
    assert 0.9 * expected < measured < 1.001 * expected


def test_the_exponential_graph_of_one_peer_is_exact_after_log_n(stage: Staged) -> None:
    _, models = played(stage, gossip.DPSGD, graph("one_peer_exponential", 16, "uniform"), 5, once)
    assert (models[3] - models[3].mean(0)).norm() > 0.1  # the first step moves after its exchange
    close(models[4], models[4].mean(0).expand_as(models[4]))


@pytest.mark.parametrize(("method", "on", "weights"), [
    (gossip.D2, "ring", "lazy"), (gossip.ExactDiffusion, "ring", "metropolis"),
    (gossip.GradientTracking, "ring", "metropolis"), (gossip.GradientTracking, "matchings", "metropolis"),
], ids=lambda each: getattr(each, "__name__", each))  # fmt: skip
def test_some_reach_the_optimum_of_nodes_that_differ_and_d_psgd_does_not(
    stage: Staged, method: type, on: str, weights: str
) -> None:
    learner, models = played(stage, method, graph(on, 6, weights), 400, lambda step, steps: 0.2, eval_interval=400)
    assert (models[-1] - learner.optimum).norm(dim=1).max() < 1e-3 * learner.optimum.norm()
    learner, models = played(stage, gossip.DPSGD, graph(on, 6, weights), 400, lambda step, steps: 0.2, eval_interval=400)
    assert (models[-1] - learner.optimum).norm(dim=1).min() > 1e-2 * learner.optimum.norm()


def test_choco_without_compression_is_d_psgd(stage: Staged) -> None:
    adapt_first = partial(gossip.DPSGD, order="adapt_then_combine")
    runs = [played(stage, method, graph("ring", 6), 8, constant)[1] for method in (gossip.Choco, adapt_first)]
    for choco, d_psgd in zip(*runs, strict=True):
        torch.testing.assert_close(choco, d_psgd, atol=1e-5, rtol=1e-5)


def test_elastic_gossip_on_pairs_is_the_mean_of_each(stage: Staged) -> None:
    """alpha = 1/2 on a matching, the weight of Metropolis for one neighbour."""
    topology = graph("matchings", 6)
    for step in range(1, 6):
        assert set(topology.mixing(step).weights) == {0.5}
    pair = Topology(topology._graph, 2, SEED)
    runs = [played(stage, method, pair, 4, constant)[1] for method in (gossip.ElasticGossip, gossip.DPSGD)]
    for elastic, averaged in zip(*runs, strict=True):
        close(elastic, averaged)


def test_relayed_sums_are_means_of_models_as_old_as_they_are_far(stage: Staged) -> None:
    """x_i(t) is the mean over j of x_j's model after its local step t - (hops - 1)."""
    topology = graph("chain", 5)
    _, models = played(stage, gossip.RelaySGD, topology, 12, once)
    hops = np.abs(np.subtract.outer(np.arange(5), np.arange(5)))
    for step in range(7, 12):  # after the first step models only travel: x before an exchange is x after the last
        for node in range(5):
            sent = [models[step - 1 - max(0, hops[node, other] - 1)][other] for other in range(5)]
            torch.testing.assert_close(models[step][node], torch.stack(sent).mean(0), atol=1e-5, rtol=1e-5)


def test_a_slow_node_holds_up_nobody_in_ad_psgd() -> None:
    speed = np.array([1.0, 1.0, 1.0, 10.0])
    events = Events(Profiles(speed, np.full(4, math.inf), np.zeros(4), math.inf), graph("ring", 4), SEED, 8, 100)
    turns = np.zeros(4, int)
    for step in range(1, 41):
        made = events.of(step)
        for tick in made.ticks:
            both = np.concatenate([tick.nodes, tick.partners])
            assert len(set(both.tolist())) == len(both)
            turns[tick.nodes] += 1
            assert (turns[tick.nodes] == tick.turns).all()
    assert turns.sum() == 160
    assert turns[0] == pytest.approx(10 * turns[3], rel=0.15)
    assert made.times[0] == pytest.approx(3 * 8e-3 * turns[0])


def test_the_facts_of_a_graph() -> None:
    found = facts(graph("ring", 8))
    assert (found["edges"], found["degree"], found["diameter"]) == (16, [2, 2], 4)
    assert diameter(graph("matchings", 8)) is None


def test_the_verb_draws_a_graph_and_prints_its_gap(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    verb("ring", nodes=16, output=tmp_path / "ring.png")
    said = capsys.readouterr().out
    assert f"spectral gap    {2 / 3 * (1 - math.cos(math.pi / 8)):.3g}:" in said and "not relay_sgd: it needs" in said
    assert (tmp_path / "ring.png").read_bytes().startswith(b"\x89PNG")


METHODS = {name: conf for name, conf in registry.table("algorithm").items() if registry.uses(conf, "topology")}


def method_of(name: str) -> type:
    return pkgutil.resolve_name(METHODS[name]["_target_"])


def watched(method: type, states: list[dict[str, Tensor]]) -> type:
    """The method, which appends the state of its nodes after each step, and has nothing evaluated."""

    class Keeping(method):
        def evaluates(self, step: int) -> bool:
            return False

        def introduce(self) -> None:
            pass

        async def report_step(self, *report: Any) -> None:
            states.append({name: each.clone() for name, each in report[-1].items()})
            await super().report_step(*report)

    return Keeping


@pytest.mark.parametrize("on", registry.table("topology"))
def test_every_method_brings_nodes_together_on_a_graph_or_is_refused_by_name(stage: Staged, on: str, tmp_path: Path) -> None:
    topology = graph(spec_of(on, tmp_path), SIZES.get(on, 6))

    def spread(method: type, **parameters: Any) -> float:
        played(stage, watched(method, states := []), topology, 2, once, parameters=parameters)
        return float(states[-1]["thetas"].var(0).sum())

    alone = spread(gossip.NoComm)
    for name, conf in METHODS.items():
        reason, remedy = missing(topology, conf.get("_graph_") or (), name)
        if reason:
            assert name in reason and remedy and name not in ("sgp", "osgp", "gossiping_sgd", "robust_gossip")
        else:
            assert spread(method_of(name), **({"scaled": True} if "scaled" in conf else {})) < alone, name


@pytest.mark.parametrize("policy", ["kept", "mixed", "reset"])
def test_momentum_is_kept_mixed_or_reset_in_an_exchange(stage: Staged, policy: str) -> None:
    ring, how = graph("ring", 5), {"optimizer": SGD(0.1, momentum=0.9), "parameters": {"momentum": policy, "period": 2}}
    learner, _ = played(stage, watched(gossip.DPSGD, states := []), ring, 2, constant, **how)
    [name] = (name for name, each in states[0].items() if name != "thetas" and each.shape == learner.b.shape)
    close(states[0][name], learner.a * (learner.evaluated[0] - learner.b))  # no exchange yet
    own = 0.9 * states[0][name] + learner.a * (states[0]["thetas"] - learner.b)
    close(states[1][name], {"kept": own, "mixed": (own.roll(1, 0) + own + own.roll(-1, 0)) / 3, "reset": 0 * own}[policy])


@pytest.mark.parametrize("name", ["d2", "exact_diffusion", "gradient_tracking", "ad_psgd"])
def test_rounded_rows_do_not_move_the_mean(stage: Staged, name: str) -> None:
    played(stage, watched(method_of(name), states := []), graph("ring", 5), 10, once, compressor=QSGD(4))
    torch.testing.assert_close(states[-1]["thetas"].mean(0), states[0]["thetas"].mean(0), atol=2e-5, rtol=0)


ONE_SLOW = Profiles(np.array([1.0, 1.0, 1.0, 1.0, 1.0, 4.0]), np.full(6, 1e3), np.full(6, 1e-3), math.inf)


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize(("deadline", "live"), [(0.02, 6), (None, 5), (0.02, 5)], ids=["late", "lost", "both"])
@pytest.mark.parametrize("method", [gossip.SGP, gossip.OSGP])
def test_push_sum_keeps_its_mass(
    stage: Staged, method: type, deadline: float | None, live: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Node 5 falls ever further behind, and node 0 is lost. What osgp has on its way counts too."""
    first, gather, topology = 6 - live, Link.gather, graph("exponential", 6)

    async def of_the_living(*given: Any, **more: Any) -> Any:
        got = await gather(*given, **more)
        return replace(got, gathered=got.gathered.only(got.gathered.nodes >= first))

    monkeypatch.setattr(Link, "lost", lambda link, nodes: nodes < first)
    monkeypatch.setattr(Link, "gather", of_the_living)
    learner, _ = played(stage, watched(method, states := []), topology, 30, once, deadline=deadline, profiles=ONE_SLOW)
    assert any(line.get("late") for line in read_metrics(tmp_path / "metrics.jsonl")) == (deadline is not None)
    theta, shares = learner.evaluated[0], topology.shares(1)
    mass = {"numerator": (theta - 0.5 * learner.a * (theta - learner.b))[first:].sum(0), "weight": torch.tensor(live)}
    away = torch.from_numpy(1 - shares.where(shares.exchange.receivers >= first).kept_by_senders(np.arange(first, 6)))
    for state in states:
        for name, expected in mass.items():
            on_its_way = away @ state[f"sent {name}"][first:].double() if method is gossip.OSGP else 0
            torch.testing.assert_close(state[name][first:].double().sum(0) + on_its_way, expected.double(), atol=2e-5, rtol=0)
    assert states[-1]["weight"][first:].min() > 0.1, "the slow node has collected the mass"
    assert states[-1]["thetas"][first:5].std(0).max() < 1e-2


@pytest.mark.parametrize("name", ["d_psgd", "osgp", "relay_sgd", "ad_psgd"])
def test_the_record_has_the_bytes_and_seconds_of_each_node(stage: Staged, name: str) -> None:
    here, make = stage(6, profiles=ONE_SLOW, changes={"eval_interval": 6}), partial(method_of(name), topology=graph("chain", 6))
    here.play(make)
    peers, steps = list(read_metrics(here.folder / "metrics.jsonl"))[-1]["peers"], here.steps()
    compute, wait, communicate = (np.array(peers["phases"][phase]) for phase in ("compute", "wait", "communicate"))
    assert compute + wait + communicate == pytest.approx(peers["clock"]) and communicate[4] > 0
    assert sum(peers["bytes_out"]) == sum(line["bytes_out"] for line in steps)
    gradients = compute / ONE_SLOW.compute(np.arange(6), 8)
    if name == "ad_psgd":
        assert gradients.sum() == pytest.approx(36) and not wait.any()
        assert gradients @ peers["staleness"] == pytest.approx(6 * sum(line["staleness"] for line in steps))
        assert max(line["most_staleness"] for line in steps) >= max(peers["staleness"]) > 0
    else:
        assert gradients == pytest.approx(6) and wait[4] > wait[5] == 0
        assert peers["bytes_out"] == [6 * edges * frame_bytes(make(here.job).channels[0], 1) for edges in (1, 2, 2, 2, 2, 1)]


def test_staleness_counts_the_exchanges_during_a_gradient() -> None:
    """Node 0 ends three gradients before the first of node 1, whose exchange falls into its fourth."""
    events = Events(Profiles(np.array([1.0, 3.4]), np.full(2, math.inf), np.zeros(2), math.inf), graph("chain", 2), SEED, 1, 0)
    assert [events.of(step).staleness.tolist() for step in (1, 2, 3)] == [[0, 0], [0, 3], [1, 0]]
    assert events.of(3).node_staleness.tolist() == [0.2, 3]
