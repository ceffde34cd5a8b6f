"""Aggregators, attacks, selectors and compressors against their authors' code, or a plain loop where there is none.

A recorded number is `probe` of what that code returned for `rows`.
"""

from collections import Counter

import numpy as np
import pytest
import torch

from kuiper import aggregation, attacks, random
from kuiper.compression import QSGD, PowerSGD, RandomK, SignNorm
from kuiper.selection.power_of_choice import PowerOfChoice
from tests.support.jobs import events
from tests.support.simulating import simulate


def rows(seed):
    """Return three attackers' rows and eleven honest ones, which differ in scale and in their share of positive values."""
    generator = np.random.default_rng(seed)
    values = generator.normal(size=(14, 400)) * generator.uniform(0.5, 2, (14, 1)) + generator.normal(0, 0.3, (14, 1)) + 0.3
    values[:3] = [-values[3:].mean(0), values[3:].mean(0) + values[3:].std(0), -20 * values[5]]
    return torch.from_numpy(values)


def probe(vector):
    return float(vector @ torch.linspace(-1, 2, len(vector), dtype=torch.float64))


def received(compressor, row, steps):
    node = np.array([0])
    return torch.cat([compressor.decode(compressor.encode(row[None], node, step), node, step, len(row)) for step in steps])


@pytest.mark.quick
def test_signguard():
    """JianXu95/SignGuard, `signguard_multiclass`, given the same first coordinate."""
    found = [probe(aggregation.signguard(rows(seed), 3, generator=np.random.default_rng(seed))) for seed in range(6)]
    assert found == pytest.approx([82.5883, 4.7705, 95.12, 48.763, 75.753, 44.1303], abs=1e-3)


def test_signguard_draws_other_coordinates_in_each_step():
    rule = aggregation.make("signguard", f=3)
    assert len({probe(rule(rows(0), step=step)) for step in range(8)}) > 2


def test_clipped_clustering():
    """Blades at 2cead94, over six steps."""
    rule = aggregation.make("clipped_clustering", f=3)
    assert [probe(rule(rows(seed))) for seed in range(6)] == pytest.approx([95.0889, 39.6406, 99.6492, 95.409, 92.7847, 58.9438], abs=1e-3)


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("scale", [1e-4, 1e3])
def test_auto_gm(scale):
    """The paper's alternation, with its threshold by bisection. Blades' search for it does not sort."""
    points, alpha, lamb = scale * rows(0).numpy(), np.ones(14), None
    point = points.mean(0)
    for _ in range(30):
        for _ in range(200):
            point = np.average(points, 0, alpha / (distances := np.linalg.norm(points - point, axis=1)))
        lamb = lamb or 4 * 14 * np.median(distances)
        low, high = 0, distances.max() + lamb
        for _ in range(60):
            eta = (low + high) / 2
            low, high = (eta, high) if np.maximum(eta - distances, 0).sum() < lamb else (low, eta)
        alpha = np.maximum(eta - distances, 0)
    rule = aggregation.make("auto_gm", f=3)
    np.testing.assert_allclose(rule(scale * rows(0)), point, atol=1e-3 * scale)
    assert rule.selected == [0, 1, *range(3, 14)]


def test_condense():
    """Garfield takes each coordinate from the median or from the first row."""
    values = rows(0)[3:].repeat(1, 50)
    result, median = aggregation.make("condense", f=3)(values), values.median(0).values
    assert ((result == median) | (result == values[0])).all()
    assert float((result == median)[median != values[0]].double().mean()) == pytest.approx(0.9, abs=0.01)


@pytest.mark.parametrize(("direction", "by_distance", "by_sum"), [("unit", -187.6086, -204.76), ("std", -250.6797, -271.2424), ("sign", -210.4585, -219.7045)])
def test_min_max_and_min_sum(direction, by_distance, by_sum):
    """vrt1shjwlkr/NDSS21-Model-Poisoning, with the paper's largest sum in place of their smallest. They bisect."""
    found = [probe(attack(rows(0)[3:], 1, direction=direction)[0]) for attack in (attacks.min_max, attacks.min_sum)]
    assert found == pytest.approx([by_distance, by_sum], abs=5e-3)


def test_alie():
    """moranant/attacking_distributed_learning, `DriftAttack(1.5)`. Its variance divides by 11, and ours by 10."""
    assert probe(attacks.alie(rows(0)[3:], 1, z=1.5 * (10 / 11) ** 0.5)[0]) == pytest.approx(-283.9361, abs=1e-3)


@pytest.mark.parametrize("seed", range(3))
def test_mimic_copies_the_extreme_of_the_first_principal_component(seed):
    honest, state = rows(seed)[3:, :6] * torch.tensor([4, 1, 1, 1, 1, 1]), {}
    centred = honest - honest.mean(0)
    for _ in range(30):
        sent = attacks.mimic(honest, 1, warm_up=30, state=state)
    assert torch.equal(sent[0], honest[(centred @ torch.linalg.svd(centred)[2][0]).abs().argmax()])


def test_power_of_choice_draws_candidates_by_size_and_takes_the_highest_loss():
    sizes, losses, clients = np.array([8.0, 4, 2, 1, 1]), np.array([1.0, 3, 2, 5, 4]), np.arange(5)
    expected = np.zeros(5)
    for first in clients:
        for second in np.delete(clients, first):
            expected[max(first, second, key=losses.__getitem__)] += sizes[first] / 16 * sizes[second] / (16 - sizes[first])
    selector = PowerOfChoice(candidates=2)
    selector.sizes = sizes
    selector.register(clients, np.minimum(sizes, 2), np.ones(5))
    selector.update(1, clients, np.minimum(sizes, 2) * losses, np.ones(5), np.ones(5, bool))
    chosen = np.concatenate([selector.select(step, 1, clients, 0) for step in range(2000)])
    assert np.bincount(chosen) / 2000 == pytest.approx(expected, abs=0.03)


@pytest.mark.quick
def test_power_of_choice_gets_the_sizes_of_clients_that_train_on_few_of_their_samples(tmp_path):
    conf = {"algorithm": {"fedavg": {"clients_per_round": 1, "local_steps": 1}}, "selector": {"power_of_choice": {"candidates": 1}},
            "dataset": {"synthetic": {"samples": 440, "test_samples": 20, "features": 4}}, "model": "softmax", "batch_size": 2,
            "partition": "zipf", "num_workers": 3, "rounds": 220, "eval_interval": 220}
    counts = Counter(step["clients"][0] for step in events(simulate(tmp_path, conf), "step"))
    assert sorted(counts.values()) == pytest.approx([40, 60, 120], abs=18)  # The sizes are as 1/3, 1/2 and 1.


def test_sign_norm():
    """epfml/error-feedback-SGD, for one tensor without zeros."""
    row = rows(0)[3].float()
    torch.testing.assert_close(received(SignNorm(), row, [1])[0], row.abs().mean() * row.sign())


def test_power_sgd_takes_two_of_the_authors_steps():
    matrix = rows(0)[3:, :20]
    right = torch.from_numpy(random.normals(0, "power-sgd", 0, 1, 0, np.arange(40))).double().view(20, 2)
    for _ in range(2):
        left = torch.linalg.qr(matrix @ right).Q
        right = matrix.T @ left
    torch.testing.assert_close(received(PowerSGD(2, [(11, 20)]), matrix.float().flatten(), [1])[0], (left @ right.T).float().flatten())


def test_qsgd_rounds_to_the_next_levels_of_its_bucket_with_the_papers_chances():
    row = rows(0)[3, :24].float()
    unit = row.view(3, 8).abs().amax(1).repeat_interleave(8) / 7
    levels, below = received(QSGD(4, 8), row, range(2000)) * row.sign() / unit, (row.abs() / unit + 1e-5).floor()
    is_up = levels.round() == below + 1
    assert (is_up | (levels.round() == below)).all() and torch.allclose(levels, levels.round(), atol=1e-4)
    torch.testing.assert_close(is_up.float().mean(0), row.abs() / unit - below, atol=0.04, rtol=0)


def test_random_k_sends_each_value_with_the_chance_k_over_d_and_divides_by_it():
    row = rows(0)[3, :24].float()
    sent = received(RandomK(0.25), row, range(2000))
    assert ((sent != 0).sum(1) == 6).all() and torch.allclose(sent, 4 * row * (sent != 0))
    torch.testing.assert_close((sent != 0).float().mean(0), torch.full((24,), 0.25), atol=0.04, rtol=0)
