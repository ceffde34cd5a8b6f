"""One table of attacks: known answers, and the laws that all obey."""

import inspect
import math
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch

from kuiper import aggregation, attacks, registry
from kuiper.aggregation.split import SplitRule
from kuiper.algorithms.gossip import DPSGD
from kuiper.attacks import (
    alie,
    corrupt_inputs,
    cut,
    dissensus,
    drop,
    fang_krum,
    fang_trimmed_mean,
    inf,
    ipm,
    label_flip,
    label_permutation,
    mimic,
    min_max,
    min_sum,
    nan,
    random_row,
    reverse,
    sign_flip,
    spoof,
    zero,
)
from kuiper.attacks._moments import mean_and_deviation
from kuiper.attacks.adversary import Adversary
from kuiper.attacks.alie import largest_hidden_z
from kuiper.attacks.line import Line
from kuiper.attacks.optimal import maximum
from kuiper.errors import JobFailed, SpecError
from kuiper.topology import Exchange, Topology
from kuiper.topology.graphs import dumbbell, ring
from kuiper.topology.spectrum import halves
from tests.support.attacks import ATTACKS, SENDING, Row
from tests.support.stage import Stage


def normal(seed: int, *shape: int, dtype: torch.dtype = torch.float64) -> torch.Tensor:
    return torch.randn(*shape, dtype=torch.float64, generator=torch.Generator().manual_seed(seed)).to(dtype)


@pytest.mark.quick
@pytest.mark.parametrize("row", SENDING, ids=lambda row: row.name)
@pytest.mark.parametrize("dtype", [torch.float16, torch.bfloat16, torch.float32, torch.float64], ids=str)
def test_every_attack_that_sends(row: Row, dtype: torch.dtype) -> None:
    """Shape, dtype, honest rows untouched; the same again for the same step; from any memory layout."""
    honest, own = normal(0, 7, 1001, dtype=dtype), normal(1, 4, 1001, dtype=dtype)
    kept = honest.clone(), own.clone()
    sent = row.make(11, 4)(honest, own, step=3)
    assert sent.shape == (4, 1001) and sent.dtype == dtype
    assert torch.equal(honest, kept[0]) and torch.equal(own, kept[1])
    again = row.make(11, 4)(honest.T.contiguous().T, own, step=3)
    assert torch.equal(again.nan_to_num(), sent.nan_to_num())


def test_draws_are_of_the_node_and_the_step() -> None:
    rows, nodes = torch.ones(4, 50), np.arange(4)
    adversary = Adversary(np.array([1, 2, 3]), "rows", drop, seed=5)
    together = adversary.leaving(nodes, rows, 7)
    assert torch.equal(adversary.leaving(nodes[2:], rows[2:], 7), together[2:])
    assert torch.equal(together[0], rows[0]) and not torch.equal(together[1], together[2])
    assert not torch.equal(adversary.leaving(nodes, rows, 8), together)


ANCHORS = [(17, 8, 1.22064), (25, 5, 0.25335), (25, 11, 1.06757), (17, 4, 0.29338)]


@pytest.mark.parametrize(("n", "f", "z"), ANCHORS)
def test_alie_takes_z_from_n_and_f(n: int, f: int, z: float) -> None:
    assert largest_hidden_z(n, f) == pytest.approx(z, abs=5e-6)
    honest = normal(n, n - f, 30)
    expected = honest.mean(0) - largest_hidden_z(n, f) * honest.std(0, correction=1)
    torch.testing.assert_close(alie(honest, f, z=None), expected.expand(f, -1))


def test_the_defaults_are_those_of_byzfl_and_of_the_authors_of_min_max() -> None:
    honest = normal(0, 8, 30) + 1
    mean = honest.mean(0)
    torch.testing.assert_close(alie(honest, 1)[0], mean + 1.5 * honest.std(0, correction=1))
    for attack in (min_max, min_sum):
        assert float(torch.cosine_similarity(attack(honest, 1)[0] - mean, mean, dim=0)) == pytest.approx(-1)


@pytest.mark.quick
def test_alie_known_answers() -> None:
    honest = torch.tensor([[1.0, 0.0], [3.0, 0.0]])
    assert alie(honest, 1, z=2.0)[0].tolist() == pytest.approx([2 - 2 * 2**0.5, 0])
    assert torch.equal(alie(honest[:1], 3, z=2.0), honest[:1].expand(3, -1))  # one honest row: sigma = 0
    with pytest.warns(UserWarning, match="z = 0 <= 0 at n = 20, f = 2"):
        assert largest_hidden_z(20, 2) == 0
    for n, f in ((2, 1), (1, 0), (4, 3)):
        with pytest.raises(SpecError, match=f"n = {n}, f = {f}"):
            largest_hidden_z(n, f)


@pytest.mark.quick
def test_own_attacks_known_answers() -> None:
    rows = torch.tensor([[1.0, -2.0], [3.0, 4.0]])
    assert ipm(rows, 2, eps=10).tolist() == [[-20.0, -10.0]] * 2
    assert sign_flip(rows).tolist() == [[-1.0, 2.0], [-3.0, -4.0]]
    assert reverse(rows, c=3).tolist() == [[-3.0, 6.0], [-9.0, -12.0]]
    assert label_flip(torch.tensor([[0, 9], [3, 4]]), 10).tolist() == [[9, 0], [6, 5]]
    assert all(value.isnan().all() for value in nan(rows)) and zero(rows).tolist() == [[0, 0]] * 2
    assert (inf(rows) == math.inf).all()
    dropped = drop(torch.ones(1, 10_000), p=0.3)
    assert dropped.unique().tolist() == [0, 1] and dropped.mean() == pytest.approx(0.7, abs=0.02)
    assert random_row(dropped).min() >= 0 and random_row(dropped).mean() == pytest.approx(0.5, abs=0.02)
    noise = random_row(dropped, distribution="gaussian", scale=3.0)
    assert (noise.mean(), noise.std()) == (pytest.approx(0, abs=0.1), pytest.approx(3, abs=0.1))


def test_what_byzantine_servers_publish() -> None:
    """The attackers' own rows are the models that they would publish."""
    models, own = normal(0, 5, 100), normal(1, 2, 100)
    assert torch.equal(attacks.make("reverse", 7, 2)(models, own), -100 * own)
    dropped = attacks.make("drop", 7, 2)(models, own)
    assert torch.equal(dropped, own * (dropped != 0)) and 20 < (dropped == 0).sum() < 100
    noise = attacks.make("random", 7, 2)(models, own)
    assert noise.min() >= 0 and noise.max() < 1 and not torch.equal(noise[0], noise[1])


def test_corrupt_inputs_leaves_the_samples_of_each_node_in_another_order() -> None:
    inputs = torch.arange(24.0).view(2, 6, 2)
    corrupted = corrupt_inputs(inputs) / -1e12
    assert not torch.equal(corrupted, inputs)
    torch.testing.assert_close(corrupted.sort(1).values, inputs)


def test_mimic_finds_the_row_that_sticks_out() -> None:
    assert torch.equal(mimic(torch.eye(3), 2, target=4), torch.eye(3)[[1, 1]])
    state: dict[str, torch.Tensor] = {}
    for step in range(6):
        rows = 0.1 * normal(step, 8, 20)
        rows[5, 3] += 4
        sent = mimic(rows, 1, warm_up=4, state=state)
    assert torch.equal(sent[0], rows[5]) and state["calls"] == 4


@pytest.mark.parametrize("direction", ["std", "unit", "sign"])
def test_min_max_and_min_sum_go_to_the_edge(direction: str) -> None:
    honest = normal(0, 9, 30) + 1
    squared = (honest[:, None] - honest).square().sum(2)
    far = (min_max(honest, 1, direction=direction)[0] - honest).square().sum(1)
    assert far.max() == pytest.approx(float(squared.max()))
    total = (min_sum(honest, 1, direction=direction)[0] - honest).square().sum(1)
    assert total.sum() == pytest.approx(float(squared.sum(1).max()))


@pytest.mark.parametrize("spec", ["krum", "multi_krum", "mda", "medoid"])
@pytest.mark.parametrize("changed", ["one", "all"])
def test_small_perturbation_goes_to_the_edge_of_what_the_rule_selects(spec: str, changed: str) -> None:
    """The rule on the full rows gives it weight, and a hundredth further none."""
    n, f = 15, 3
    honest, rule = normal(1, n - f, 60) + 0.5, aggregation.make(spec, f=f)
    sent = attacks.make({"small_perturbation": {"changed": changed}}, n, f, rule)(honest)[0]
    away = sent - honest.mean(0)
    assert (away.abs() > 1e-9).sum() == (1 if changed == "one" else 60)
    assert changed == "all" or int(away.argmax()) == int(honest.std(0).argmax())

    def influence(row: torch.Tensor) -> float:
        other = rule.copy()
        other(torch.cat([honest, row.expand(f, -1)]))
        return other.influence(range(n - f, n))

    assert away.max() > 0 and influence(sent) > 0 and influence(sent + 0.01 * away) == 0
    if changed == "one":
        chosen = attacks.make({"small_perturbation": {"coordinate": 7}}, n, f, rule)(honest)[0] - honest.mean(0)
        assert chosen.abs().argmax() == 7
        with pytest.raises(SpecError, match="coordinate = 60 of 60"):
            attacks.make({"small_perturbation": {"coordinate": 60}}, n, f, rule)(honest)


def test_fang_krum_is_the_first_halved_lambda_that_krum_selects() -> None:
    """By the paper's bound and halving, on the rows themselves."""
    for seed, (n, f) in enumerate([(10, 2), (15, 5), (25, 8)]):
        honest = normal(seed, n - f, 40) + 0.2
        sign, d = honest.mean(0).sign(), 40
        squared = (honest[:, None] - honest).square().sum(2)
        nearest = squared.sort(1).values[:, 1 : n - f - 1].sum(1).min()
        scale = math.sqrt(nearest / ((n - 2 * f - 1) * d)) + float(honest.norm(dim=1).max()) / math.sqrt(d)
        krum = aggregation.make("krum", f=f)
        while not torch.equal(krum(torch.cat([honest, (-scale * sign).expand(f, -1)])), -scale * sign):
            scale /= 2
        torch.testing.assert_close(fang_krum(honest, f), (-scale * sign).expand(f, -1))
    assert fang_krum(1e6 * torch.eye(9), 1, threshold=1e6).abs().max() < 1e6  # nothing selected: the last one tried


def test_fang_trimmed_mean_is_beyond_the_honest_values() -> None:
    honest = torch.tensor([[4.0, -2.0, 3.0, -8.0], [2.0, 1.0, -5.0, -1.0], [6.0, 4.0, 1.0, -3.0]])
    sent = fang_trimmed_mean(honest, 500)  # means 4, 1, -1/3, -4
    for column, (low, high) in enumerate([(1, 2), (-4, -2), (3, 6), (-1, -0.5)]):
        values = sent[:, column]
        assert low <= values.min() < low + 0.1 * (high - low) and high - 0.1 * (high - low) < values.max() <= high
    first, second = (attacks.make("fang_trimmed_mean", 5, 2)(honest, step=step) for step in (1, 2))
    assert torch.equal(attacks.make("fang_trimmed_mean", 5, 2)(honest, step=1), first) and not torch.equal(first, second)


def test_label_permutation_is_one_for_all_attackers_and_leaves_no_label() -> None:
    adversary = Adversary(np.array([1, 2]), "labels", label_permutation, seed=3)
    labels = torch.arange(10).expand(3, 10)
    seen = adversary.labels(np.arange(3), labels, 10)
    assert torch.equal(seen[0], labels[0]) and torch.equal(seen[1], seen[2])
    assert torch.equal(seen[1].sort().values, labels[0]) and not (seen[1] == labels[1]).any()
    assert torch.equal(adversary.labels(np.array([2]), labels[:1], 10)[0], seen[1])
    other = Adversary(np.array([1]), "labels", label_permutation, seed=4).labels(np.array([1]), labels[:1], 10)
    assert not torch.equal(other[0], seen[1])
    assert label_permutation(torch.tensor([0, 1]), 2).tolist() == [1, 0]


def test_a_line_gives_what_the_rule_gives() -> None:
    """Of distances exactly; of coordinates on a sample of the columns nearly."""
    honest = (normal(0, 12, 20_000) + 0.3) * torch.logspace(-3, 0, 20_000)
    mean, deviation = mean_and_deviation(honest)
    lines = {"krum": 1e-6, "geometric_median": 1e-5, "trimmed_mean": 0.1, "median": 0.1}
    for spec, near in lines.items():
        rule = aggregation.make(spec, f=3, pre="nnm" if spec == "krum" else ())
        for t in (-0.5, 1.5):
            expected = (rule(torch.cat([honest, (mean + t * deviation).expand(3, -1)])) - mean).norm()
            line = Line(honest, 3, rule, mean, deviation, deviation)
            assert line.moved(t) == pytest.approx(float(expected), rel=near, abs=1e-6)


@pytest.mark.parametrize("name", ["optimal_ipm", "optimal_alie", "small_perturbation", "fang_krum", "fang_trimmed_mean"])
@pytest.mark.parametrize("value", [math.nan, math.inf, 1e200])
def test_honest_rows_that_diverged_end_no_search_in_an_error(name: str, value: float) -> None:
    honest = normal(0, 8, 20)
    honest[2, 3] = value
    for spec in ("krum", "smea", "median"):
        assert attacks.make(name, 11, 3, aggregation.make(spec, f=3))(honest).shape == (3, 20)


def test_nothing_passes_through_attackers_that_echo() -> None:
    """A chain whose middle node echoes: its ends keep to themselves, however long they exchange."""
    ends = normal(0, 2, 6)
    models = ends.clone()
    for _ in range(50):
        models = torch.stack([(own + attacks.make("echo", 2, 1)(own[None])[0]) / 2 for own in models])
    torch.testing.assert_close(models, ends)


def test_nothing_passes_a_cut_with_attackers() -> None:
    """Two cliques with an edge between them, and one attacker beside its ends: each side agrees, on its own mean."""
    graph, bridge, liar = dumbbell(10), np.array([4, 5]), np.array([10, 10])
    graph = Exchange.between_pairs(np.append(graph.senders, bridge), np.append(graph.receivers, liar))
    topology, models = Topology(lambda nodes: graph, 11, seed=0), normal(0, 11, 6)
    adversary = Adversary(liar[:1], "neighbours", cut, sides=lambda: halves(topology, np.arange(10)))
    means = models[:5].mean(0), models[5:10].mean(0)
    for _ in range(60):
        after = models.clone()
        for node in range(10):
            senders = graph.senders_of(node)
            sent = adversary.at_receiver(node, models[node], senders, models[senders])
            weights = torch.from_numpy(topology.mixing(1).of(np.full(len(senders), node), senders))
            after[node] += weights @ (sent - models[node])
        models = after
    torch.testing.assert_close(models[:10], torch.stack(means).repeat_interleave(5, 0))


def test_spoofed_models_are_those_of_the_nearest_neighbour() -> None:
    honest = torch.tensor([[0.0, 0.0], [5.0, 0.0], [0.0, -1.0], [math.nan, 0.0]])
    assert spoof(honest, 2).tolist() == [[0, -1]] * 2
    assert torch.equal(spoof(honest[:1], 2), honest[[0, 0]])


def test_dissensus_undoes_the_pull_of_honest_neighbours() -> None:
    honest = normal(0, 4, 6)
    sent = dissensus(honest, 2)
    pull = torch.cat([honest[1:], sent]) - honest[0]
    torch.testing.assert_close(pull.sum(0), torch.zeros(6, dtype=torch.float64))


SLOW = {"auto_gm", "clipped_clustering", "ctma", "geometric_median", "mda", "mva", "signguard", "smea"}
"""Rules that take long: fewer calls of them."""


JUMPING = {"signguard"}
"""Rules whose result jumps at so many factors that the best is between two of 32."""


@pytest.mark.parametrize("spec", aggregation.names())
def test_optimal_attacks_reach_the_optimum_of_a_dense_grid(spec: str) -> None:
    """Of both signs, for every rule, which keeps its state."""
    points, shapes = (51, [(11, 3, 8)]) if spec in SLOW else (151, [(11, 3, 40), (15, 3, 8)])
    for seed, (n, f, d) in enumerate(shapes):
        honest, rule = normal(seed, n - f, d) + 0.3, aggregation.make(spec, f=f)
        if n < registry.min_rows(rule.conf, f):
            continue
        rule(normal(seed + 9, n, d))
        kept, mu, sigma = dict(rule.state), honest.mean(0), honest.std(0)

        def moved(row: torch.Tensor, honest: Any = honest, rule: Any = rule, f: int = f) -> float:
            rows = torch.cat([honest, row.expand(f, -1)])
            return float((rule.copy()(rows) - honest.mean(0)).norm())

        factors = np.linspace(-10, 10, points)
        optimum = {"optimal_ipm": max(moved(-factor * mu) for factor in factors),
                   "optimal_alie": max(moved(mu - factor * sigma) for factor in factors)}
        for name, best in optimum.items():
            attack = {name: {"evaluations": 256 if spec in JUMPING else 32}}
            assert moved(attacks.make(attack, n, f, rule=rule)(honest)[0]) >= 0.97 * best
        assert all(rule.state[key] is kept[key] for key in kept)


@pytest.mark.parametrize("evaluations", [8, 64, 257])
def test_the_search_is_bounded_and_climbs_to_the_edge_of_a_cliff(evaluations: int) -> None:
    asked: list[float] = []
    found = maximum(lambda factor: asked.append(factor) or (-factor if -3.21 < factor < 0 else 1.0),
                    10.0, evaluations, 1.0)
    assert len(asked) <= evaluations and all(abs(factor) <= 10 for factor in asked)
    assert evaluations < 64 or -3.21 < found < 0.99 * -3.21


KNOWING = [name for name, conf in registry.table("attack").items() if "knowledge" in conf]


@pytest.mark.parametrize("name", KNOWING)
def test_an_attacker_that_knows_only_its_own_batches(name: str) -> None:
    """Each makes its row of its own; the others' are not looked at, nor is what the rule keeps."""
    own, honest, rule = normal(0, 3, 8, 30), normal(1, 8, 30), aggregation.make("centered_clipping", f=3)
    attack = attacks.make({name: {"knowledge": "own"}}, 11, 3, rule)
    sent = attack(honest, own)
    rule(normal(2, 11, 30))
    assert torch.equal(attack(normal(3, 8, 30), own), sent) and not torch.equal(sent[0], sent[1])
    omniscient = attacks.make(name, 11, 3, aggregation.make("centered_clipping", f=3))
    torch.testing.assert_close(torch.stack([omniscient(each)[0] for each in own]), sent)
    with pytest.raises(SpecError, match="needs rows"):
        attack(honest)


@pytest.mark.parametrize("knowledge", ["omniscient", "own"])
@pytest.mark.parametrize("name", ["min_max", "min_sum"])
def test_batch_norm_statistics_do_not_weaken_an_attack_on_distances(name: str, knowledge: str) -> None:
    honest = torch.randn(5, 12, generator=torch.Generator().manual_seed(0))
    honest[:, 8:] += 100
    rule = SplitRule(aggregation.make("median", f=1), 8)
    attack = attacks.make({name: {"direction": "unit", "knowledge": knowledge}}, n=6, f=1, rule=rule)
    [sent] = attack(honest, own=honest[None])
    reduce = torch.amax if name == "min_max" else torch.sum
    for columns in (slice(8), slice(8, None)):
        rows = honest[:, columns]
        bound = reduce((rows[:, None] - rows).square().sum(2), 1).max()
        assert float(reduce((sent[columns] - rows).square().sum(1), 0)) == pytest.approx(float(bound), rel=1e-3)


@pytest.mark.parametrize("name", ["ipm", "alie", "mimic", "min_max", "optimal_ipm"])
def test_no_honest_row_is_refused(name: str) -> None:
    parameters = {"rule": aggregation.make("median", f=0)} if name == "optimal_ipm" else {}
    with pytest.raises(JobFailed, match="no honest row"):
        getattr(attacks, name)(torch.zeros(0, 3), 2, **parameters)


def test_every_yaml_is_in_the_table() -> None:
    assert set(attacks.names()) <= {row.name for row in ATTACKS}
    for row in ATTACKS:
        conf = registry.table("attack")[registry.split(row.spec or row.name)[0]]
        assert conf["_acts_on_"] == row.acts_on
        given = registry.target_parameters(conf)
        if "_target_" not in conf:
            assert not given
            continue
        module, _, name = conf["_target_"].rpartition(".")
        parameters = inspect.signature(getattr(import_module(module), name)).parameters.values()
        taken = {p.name: p.default for p in parameters if p.kind is p.KEYWORD_ONLY}
        assert given.keys() == taken.keys() - {"generator", "state", "rule", "n", "before", "across", "pulls", "parameters"}
        if name == conf["_name_"]:
            assert {key: taken[key] for key in given} == given
        assert not any(isinstance(value, float) and math.isnan(value) for value in given.values())


@pytest.mark.parametrize("acts_on", ["gather", "rows", "batches"])
def test_an_attack_of_ones_own_that_returns_another_shape_is_refused(acts_on: str) -> None:
    """It would be spread over all columns."""
    adversary = Adversary(np.array([1]), acts_on, lambda rows, *_: rows[:1, :1], nodes=3, batches=2)
    rows = torch.randn(3, 4)
    with pytest.raises(SpecError, match=r"attack: makes shape \[1, 1\]"):
        if acts_on == "batches":
            adversary.estimated(rows[None], 1)
        else:
            (adversary.leaving if acts_on == "rows" else lambda *given: adversary.arriving(0, *given))(np.arange(3), rows, 1)


def test_a_random_attack_on_gossip_draws_anew_at_each_step(tmp_path: Path) -> None:
    draws = []

    def noting(honest: torch.Tensor, count: int, generator: np.random.Generator) -> torch.Tensor:
        draws.append(generator.random())
        return honest[:1].expand(count, -1)

    here = Stage(tmp_path, 4, adversary=Adversary(np.array([3]), "gather", noting), changes={"steps": 3})
    here.play_peers(partial(DPSGD, topology=Topology(ring, 4, 1)))
    assert len(set(draws)) == 3
