"""A radius that the spec leaves out follows the inputs, and is recorded."""

import numpy as np
import pytest
import torch

from kuiper.aggregation import make
from tests.laws.rules import normal
from tests.support.jobs import events
from tests.support.simulating import simulate


def attacked(seed, scale):
    rows = normal(seed, 10, 40) + 1
    rows[8:] = -10 * rows[:8].mean(0)
    return scale * rows


def norms(rows):
    return np.linalg.norm(rows, axis=1)


def clipped(rows, radius):
    return rows * np.minimum(1, radius / norms(rows))[:, None]


@pytest.mark.parametrize("scale", [1e-4, 1e3])
def test_centered_clipping_takes_the_median_distance_from_its_last_result(scale):
    rule, centre = make("centered_clipping", f=2), np.zeros(40)
    for seed in range(3):
        rows = attacked(seed, scale)
        radius = np.median(norms(rows.numpy() - centre))
        for _ in range(3):
            centre = centre + clipped(rows.numpy() - centre, radius).mean(0)
        assert rule(rows).numpy() == pytest.approx(centre)
        assert rule.radii == pytest.approx({"aggregator_radius": radius})


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("scale", [1e-4, 1e3])
@pytest.mark.parametrize(("spec", "pre", "name"), [("average", "clip", "pre_aggregator_radius"), ({"clip_noise": {"sigma": 0}}, (), "aggregator_radius")])
def test_clipping_takes_the_median_norm(spec, pre, name, scale):
    rule, rows = make(spec, f=2, pre=pre), attacked(0, scale)
    radius = np.median(norms(rows.numpy()))
    assert rule(rows).numpy() == pytest.approx(clipped(rows.numpy(), radius).mean(0))
    assert rule.radii == pytest.approx({name: radius})


def test_the_noise_of_clip_noise_is_a_thousandth_of_the_radius():
    rows = torch.full((5, 10_000), 0.07, dtype=torch.float64)  # of norm 7
    assert float(make("clip_noise", f=1)(rows).std()) == pytest.approx(0.007, rel=0.03)


@pytest.mark.parametrize("scale", [1e-4, 1e3])
def test_rfa_smooths_by_a_tenth_of_the_median_norm(scale):
    rows, point = attacked(0, scale), np.zeros(40)
    rows[0] = 0
    nu = 0.1 * np.median(norms(rows.numpy()))
    for _ in range(3):
        point = np.average(rows.numpy(), axis=0, weights=1 / np.maximum(norms(rows.numpy() - point), nu))
    assert make("rfa", f=2)(rows).numpy() == pytest.approx(point)


def test_a_vote_without_a_magnitude_has_the_median_norm():
    rows = attacked(0, 1e-3)[1:]
    expected = np.sign(np.sign(rows.numpy()).sum(0)) * np.median(norms(rows.numpy())) / 40**0.5
    assert make("sign_majority", f=2)(rows).numpy() == pytest.approx(expected)


@pytest.mark.parametrize("spec", [{"rfa": {"nu": 0.1}}, {"centered_clipping": {"tau": 10}}, {"clip_noise": {"c": 3, "sigma": 0}}], ids=str)
def test_a_written_radius_is_a_length(spec):
    rule, rows = make(spec, f=2), attacked(0, 1e-4)
    assert rule(rows).numpy() == pytest.approx(rows.numpy().mean(0)) and not rule.radii


@pytest.mark.parametrize("name", ["centered_clipping", "clip_noise", "rfa"])
def test_a_majority_of_zeros_gives_zero(name):
    rows = torch.tensor([[0.0, 0.0]] * 3 + [[5.0, 1.0], [np.inf, 0.0]])
    assert make(name, f=2)(rows).tolist() == [0, 0]


@pytest.mark.parametrize("more", [
    {"algorithm": "parameter_server"}, {"algorithm": "collectives"}, {"algorithm": "byzsgd"}, {"algorithm": {"diloco": {"local_steps": 1}}},
    {"algorithm": "robust_gossip", "topology": "ring"}, {"algorithm": "fedavg", "steps": None, "rounds": 2},
], ids=str)
def test_each_family_records_the_radii(more, tmp_path):
    conf = {"dataset": "digits", "model": "softmax", "num_workers": 5, "aggregator": "centered_clipping", "pre_aggregator": "clip", "steps": 2}
    lines = events(simulate(tmp_path, conf | more), "step")
    assert len(lines) == 2 and all(line["aggregator_radius"] > 0 and line["pre_aggregator_radius"] > 0 for line in lines)
    assert lines[0]["aggregator_radius"] == pytest.approx(lines[0]["pre_aggregator_radius"])  # The first centre is zero.
