"""The backdoor defences against known answers and NumPy references, and the context that aggregators take."""

import math
from typing import Any

import numpy as np
import pytest
import torch
from torch import Tensor

from kuiper import aggregation, attacks
from kuiper.aggregation import Context, Rule, make
from kuiper.aggregation.kernels.inner_products import WIDE
from kuiper.aggregation.split import SplitRule
from kuiper.errors import JobFailed, SpecError
from tests.emulated_gpu import counted, emulated_gpu
from tests.laws.rules import normal
from tests.reference import defences

DEFENCES = ("clip_noise", "flame", "fltrust_root", "foolsgold", "rlr")
QUIET_FLAME = {"flame": {"noise": 0.0}}


def tensor(*rows: Any) -> Tensor:
    return torch.tensor(rows, dtype=torch.float64)


def test_flame_keeps_the_cluster_of_hdbscan() -> None:
    generator = np.random.default_rng(0)
    for seed in range(60):
        n, d = int(generator.integers(3, 24)), int(generator.integers(3, 40))
        rows, model = normal(seed, n, d) * (0.2 + normal(seed + 1, n, 1).abs()), normal(seed + 2, d)
        rows[: generator.integers(n // 2 + 1)] += normal(seed + 3, d)
        scale, rule = (1.0, -0.3, 0.01)[seed % 3], make(QUIET_FLAME, f=1)
        result, models = rule(rows, model=model, scale=scale), (model + scale * rows).numpy()
        assert rule.selected == defences.flame_cluster(models)
        np.testing.assert_allclose(result, defences.flame(rows.numpy(), models), atol=1e-12)


@pytest.mark.parametrize("scale", [-1e-4, 0.0])
def test_flame_tells_apart_float32_models_that_are_nearly_parallel(scale: float) -> None:
    """Their cosines differ from 1 by 1e-8. A learning rate of 0 clusters as a small one does."""
    rows, model = normal(0, 9, WIDE + 5, dtype=torch.float32), normal(1, WIDE + 5, dtype=torch.float32)
    rows *= torch.linspace(1.2, 0.8, 9)[:, None]
    rows[:2] = rows[8] + 3 * model  # far from the others, but along the model
    rows[1] += 0.1 * rows[2]
    rule = make(QUIET_FLAME, f=2)
    rule(rows, model=model, scale=scale)
    assert rule.selected == defences.flame_cluster((model.double() - 1e-4 * rows.double()).numpy())
    assert {0, 1} <= set(rule.selected)


def test_flame_clusters_the_mixtures_of_a_pre_aggregator() -> None:
    rows, model = normal(0, 9, 20) * torch.linspace(0.3, 3, 9)[:, None], normal(1, 20)
    clipped = aggregation.clip(rows, 1, c=5.0).numpy()
    result = make(QUIET_FLAME, f=1, pre={"clip": {"c": 5.0}})(rows, model=model)
    np.testing.assert_allclose(result, defences.flame(clipped, model.numpy() + clipped), atol=1e-12)


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize(("name", "key"), [("flame", "noise"), ("clip_noise", "sigma")])
def test_noise_has_its_deviation_and_is_keyed_by_seed_and_step(name: str, key: str) -> None:
    rows = normal(0, 5, 20_000) * tensor(1, 1, 2, 50, 50)[:, None]
    deviation = 0.1 * (float(rows[2].norm()) if name == "flame" else 1)  # the median of all norms

    def noise(seed: int, step: int) -> Tensor:
        return make({name: {key: 0.1}}, f=2, seed=seed)(rows, step=step) - make({name: {key: 0.0}}, f=2)(rows)

    drawn = torch.stack([noise(0, 1), noise(0, 2), noise(1, 1)]) / deviation
    assert torch.equal(noise(0, 1) / deviation, drawn[0])
    assert drawn.mean(1).abs().max() < 0.03 and (drawn.cov() - torch.eye(3)).abs().max() < 0.04


def test_clip_noise_clips_each_row() -> None:
    result = make({"clip_noise": {"c": 1.0, "sigma": 0.0}}, f=1)(tensor((3, 4), (0, 0.5), (math.nan, 0)))
    torch.testing.assert_close(result, tensor(0.3, 0.65))


def test_rlr_reverses_coordinates_without_agreement() -> None:
    assert make({"rlr": {"threshold": 2}}, f=0)(tensor((1, 1), (2, -1), (3, 3))).tolist() == [2, -1]
    rows = normal(0, 8, 700).round()  # zeros do not vote
    for threshold in range(10):
        expected = defences.rlr(rows.numpy(), threshold)
        np.testing.assert_array_equal(aggregation.rlr(rows, 0, threshold=threshold), expected)
        with emulated_gpu():
            found = aggregation.rlr(rows.to("cuda"), 0, threshold=threshold)
        np.testing.assert_array_equal(found, expected)
    assert torch.equal(aggregation.rlr(rows, 0, threshold=0), rows.mean(0))
    assert torch.equal(aggregation.rlr(rows, 0, threshold=9), -rows.mean(0))
    with_nan = torch.cat([rows, rows[:1] * math.nan])
    np.testing.assert_array_equal(make("rlr", f=3)(with_nan), defences.rlr(rows.numpy(), 4))


def test_foolsgold_gives_sybils_no_weight() -> None:
    rule = make("foolsgold", f=0)
    result = rule(tensor((1, 0, 0), (1, 0, 0), (1, 1, 0), (0, 0, 1)))
    np.testing.assert_allclose(rule.weights, np.array([0, 0, 0.5, 1]) / 1.5)
    torch.testing.assert_close(result, tensor(1, 1, 2) / 3)
    for d in (7, WIDE + 5):
        parallel = normal(0, d, dtype=torch.float32) * torch.tensor([[1.0], [1.0], [3.0], [0.7]])
        assert not make("foolsgold", f=0)(parallel).any()


def test_foolsgold_keeps_one_sum_for_each_client_seen() -> None:
    rule, reference, seen = make("foolsgold", f=1), defences.FoolsGold(), set()
    for step in range(8):
        clients = (np.random.default_rng(step).permutation(9)[:5] * 10**9).tolist()
        rows, before = normal(step, 5, 12) + 0.5, rule.copy()
        kept = {name: each.clone() for name, each in before.state.items()}
        np.testing.assert_allclose(rule(rows, nodes=clients), reference(rows.numpy(), clients), atol=1e-12)
        seen |= set(clients)
        assert sum(each.untyped_storage().nbytes() for each in rule.state.values()) == len(seen) * rows[0].nbytes
        assert all(torch.equal(before.state[name], each) for name, each in kept.items())


def test_foolsgold_survives_bad_and_repeated_rows() -> None:
    rule, rows = make("foolsgold", f=1), torch.eye(4)
    rule(rows.index_fill(0, torch.tensor([3]), math.nan))
    assert rule.selected == [0, 1, 2] and len(rule.state) == 3
    rows[3] *= 3e38
    rule(rows)
    assert rule(rows).isfinite().all() and rule.selected == [0, 1, 2]  # the sum of node 3 has overflowed
    rule = make("foolsgold", f=0)
    rule(torch.eye(2)[[0, 0, 1]], nodes=[5, 5, 6])  # a client is no sybil of itself
    assert rule.selected == [0, 1, 2] and rule.state["rule.sum 5"].tolist() == [2, 0]
    with pytest.raises(SpecError, match="have 2 values, and the rows have 3"):
        rule(torch.eye(3), nodes=[4, 5, 6])


@pytest.mark.quick
def test_fltrust_root_follows_the_root() -> None:
    rule, root = make("fltrust_root", f=1), tensor(1, 0)
    torch.testing.assert_close(rule(tensor((3, 4), (-1, 0)), root=root), tensor(0.6, 0.8))
    assert not rule(tensor((0, 4), (-1, 0), (0, 0)), root=root).any() and rule.selected == []
    with pytest.raises(JobFailed, match="server's own update is not finite"):
        rule(tensor((3, 4), (-1, 0)), root=root * math.inf)


@pytest.mark.parametrize("pre", [(), {"clip": {"c": 1e6}}], ids=["alone", "clipped"])
@pytest.mark.parametrize("size", [1.0, 1e30])
def test_fltrust_root_needs_no_honest_majority(size: float, pre: Any) -> None:
    rows, root = normal(0, 9, 5_000, dtype=torch.float32), normal(1, 5_000, dtype=torch.float32)
    rows += root
    rows[2:] = size * (rows[2] - 0.9 * root)
    result = make("fltrust_root", f=7, pre=pre)(rows, root=root)
    np.testing.assert_allclose(result, defences.fltrust(rows.double().numpy(), root.double().numpy()), atol=1e-5)
    assert result.norm() <= root.norm()


@pytest.mark.parametrize("name", DEFENCES)
def test_a_context_on_the_gpu_stays_there(name: str) -> None:
    rows = normal(0, 9, WIDE + 3, dtype=torch.float32)

    def twice(rows: Tensor) -> Tensor:
        rule = make(name, f=1)
        return [rule(rows[:7], nodes=np.arange(7) + step, model=rows[7], root=rows[8], scale=-0.1) for step in (0, 3)][1]

    with emulated_gpu():
        on_gpu = rows.to("cuda")
        with counted() as usage:
            found = twice(on_gpu)
    assert usage.host_bytes < 2_000 and usage.launches <= 120
    torch.testing.assert_close(found, twice(rows))


@pytest.mark.parametrize("name", DEFENCES)
def test_batch_norm_statistics_get_the_median(name: str) -> None:
    rows, model, root = normal(0, 7, 12), normal(1, 12), normal(2, 12)
    rule = SplitRule(make(name, f=2), 8)
    rule.context = Context(model=model, scale=1.0, root=root, strict=True)
    parameters, statistics = rule.copy()(rows, step=1, nodes=np.arange(7)).split(8)
    assert torch.equal(parameters, make(name, f=2)(rows[:, :8], step=1, model=model[:8], root=root[:8]))
    assert torch.equal(statistics, rows[:, 8:].median(0).values)


@pytest.mark.parametrize("f", [4, 5, 6])
@pytest.mark.parametrize("name", ["fltrust_root", "foolsgold", "gts"])
def test_statistics_of_a_majority_come_from_the_rows_that_the_rule_trusts(name: str, f: int) -> None:
    """Attackers send equal parameters. One honest-looking row poisons only its statistics."""
    rows, root = torch.cat([torch.eye(10, dtype=torch.float64), normal(0, 10, 4)], 1), normal(1, 14)
    rows[11 - f :, :10], rows[10 - f :, 10:] = rows[9, :10].clone(), -1e6
    rule = SplitRule(make({"gts": {"reference": 2}} if name == "gts" else name, f=f), 10, is_outnumbered=True)
    rule.context = Context(root=root if name == "fltrust_root" else None)
    trusted = {"fltrust_root": root[10:].numpy(), "gts": rows[2, 10:].numpy()}.get(name)
    expected = defences.running_statistics(rows[:, 10:].numpy(), f, list(range(11 - f)), trusted)
    np.testing.assert_allclose(rule.copy()(rows)[10:], expected)
    assert abs(expected).max() < 10


def test_statistics_stay_if_a_majority_leaves_no_row_with_weight() -> None:
    assert not SplitRule(make("foolsgold", f=2), 3, is_outnumbered=True)(torch.ones(4, 5)).any()


def test_an_unlucky_sample_of_a_minority_keeps_the_median() -> None:
    rows, rule = normal(0, 4, 12), SplitRule(make("fltrust_root", f=4), 8)
    rule.context = Context(root=normal(1, 12))
    np.testing.assert_allclose(rule(rows, f=2)[8:], np.median(rows[:, 8:].numpy(), 0))


def test_in_gossip_the_updates_are_the_differences_from_the_own_model() -> None:
    models = normal(0, 20) + 0.1 * normal(1, 7, 20)
    own, differences = models[2].numpy(), (models - models[2]).numpy()
    np.testing.assert_allclose(make(QUIET_FLAME, f=1)(models, own=2), own + defences.flame(differences, models.numpy()))
    clipping = make({"clip_noise": {"c": 0.5, "sigma": 0.0}}, f=1)
    np.testing.assert_allclose(clipping(models, own=2), own + defences.clipped_mean(differences, 0.5))


def test_each_part_gets_the_context_that_it_declares() -> None:
    calls = []

    def part(rows: Tensor, f: int, **context: Any) -> Tensor:
        calls.append(context)
        return rows if len(calls) == 1 else rows[0]

    pre, own = {"_name_": "pre", "_context_": ["nodes"]}, {"_name_": "own", "_context_": ["scale"]}
    rule = Rule(own, [pre], build=lambda conf: part)
    rule(torch.eye(2), nodes=[4, 7], scale=-0.5, root=torch.ones(2))
    assert [{name: np.asarray(value).tolist() for name, value in call.items()} for call in calls] == [{"nodes": [4, 7]}, {"scale": -0.5}]
    rule.context = Context(strict=True)
    with pytest.raises(SpecError, match="needs the senders' ids, which this algorithm does not supply"):
        rule(torch.eye(2))


@pytest.mark.parametrize(("name", "context", "said"), [
    ("foolsgold", {"nodes": [0, 1]}, "there are 3 rows"), ("foolsgold", {"nodes": [0.5, 1, 2]}, "float64"),
    ("flame", {"model": torch.ones(4)}, "the rows have 3 values"), ("flame", {"scale": math.nan}, "scale is nan"),
    ("fltrust_root", {"root": [1.0, 2.0, 3.0]}, "root is list")])
def test_a_context_that_does_not_fit_is_refused(name: str, context: dict[str, Any], said: str) -> None:
    with pytest.raises(SpecError, match=said):
        make(name, f=1)(torch.eye(3), **context)


@pytest.mark.parametrize("spec", ["foolsgold", {"ctma": {"base": "foolsgold"}}], ids=str)
@pytest.mark.parametrize("pre", ["nnm", ["clip", "bucketing"]], ids=str)
def test_mixing_hides_the_senders(spec: Any, pre: Any) -> None:
    with pytest.raises(SpecError, match="foolsgold needs the sender of each update, and (nnm|bucketing) mixes"):
        make(spec, f=1, pre=pre)


@pytest.mark.parametrize("d", [30, 6_000], ids=["all columns", "sampled columns"])
@pytest.mark.parametrize("spec", [QUIET_FLAME, "foolsgold", "fltrust_root"], ids=str)
def test_a_searching_attack_knows_the_context_and_the_history(spec: Any, d: int) -> None:
    honest, rule = normal(0, 7, d) + 0.3, make(spec, f=2)
    rule.context = Context(np.arange(9), 3 * normal(1, d), -1.0, normal(2, d) - 0.5, strict=True)
    rule(normal(3, 9, d))

    def moved(row: Tensor) -> float:
        return float((rule.copy()(torch.cat([honest, row.expand(2, -1)])) - honest.mean(0)).norm())

    best = max(moved(honest.mean(0) - z * honest.std(0)) for z in np.linspace(-10, 10, 41))
    assert moved(attacks.make("optimal_alie", 9, 2, rule=rule)(honest)[0]) >= 0.97 * best


@pytest.mark.parametrize(("name", "is_weighted"), [("cs_plus", True), ("median", False)])
def test_unattacked_statistics_take_the_weights_of_the_graph_if_the_aggregator_does(name: str, is_weighted: bool) -> None:
    rows, weights = torch.randn(3, 10, generator=torch.Generator().manual_seed(0)), np.array([0.5, 0.3, 0.2])
    found = SplitRule(make(name, f=0), 8, is_robust=False)(rows, own=0, weights=weights)
    np.testing.assert_allclose(found[8:], np.average(rows[:, 8:].numpy(), 0, weights if is_weighted else None), atol=1e-6)
