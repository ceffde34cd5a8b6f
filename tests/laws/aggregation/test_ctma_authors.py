"""`ctma.ties: all` and `damped.start: gradient` give the arithmetic of Dahan & Levy's code."""

import numpy as np
import pytest
import torch

from kuiper import aggregation
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.errors import SpecError
from kuiper.optim.worker_momentum import Damped
from tests.support.jobs import events, write_spec
from tests.support.simulating import simulate


def nearest_means(rows, kept):
    return np.stack([rows[np.argsort(np.linalg.norm(rows - row, axis=1))[:kept]].mean(0) for row in rows])


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("width", [5, 1003])
@pytest.mark.parametrize("mixing", ["none", "inside", "before"])
def test_all_ties_are_kept_and_the_sum_is_divided_by_n_minus_f(mixing, width):
    before = ["nnm"] if mixing == "before" else []
    rule = aggregation.make({"ctma": {"base": "median", "nnm": mixing == "inside", "ties": "all"}}, f=8, pre=before)
    counts = set()
    for seed in range(30):
        draws = np.random.default_rng(seed)
        rows = draws.normal(size=(17, width))
        rows *= np.linspace(0.2, 2, 17)[:, None]
        rows[draws.permutation(17)[:5]] = draws.normal(size=width) * (seed + 4) / 16
        trimmed = nearest_means(rows, 9) if before else rows
        centre = np.median(rows if mixing == "none" else nearest_means(rows, 9), 0)
        distances = np.linalg.norm(trimmed - centre, axis=1)
        kept = distances <= np.sort(distances)[8] * (1 + 1e-12)
        counts.add(int(kept.sum()))
        np.testing.assert_allclose(rule(torch.from_numpy(rows)), centre + (trimmed[kept] - centre).sum(0) / 9, atol=1e-10)
    assert max(counts) > 9 or before


def test_ties_by_hand():
    rows = torch.tensor([[0.0], [1.0], [3.0], [3.0], [-0.5]])  # The median is 1, and both 3s tie for the fourth place.
    made = {ties: aggregation.make({"ctma": {"base": "median", "ties": ties}}, f=1) for ties in ("exact", "all")}
    assert (made["exact"](rows).item(), made["all"](rows).item()) == (3.5 / 4, 1 + 1.5 / 4)
    rows[3] = torch.nan
    assert made["all"](rows).item() == 3.5 / 4
    with pytest.raises(SpecError, match="ties"):
        aggregation.make({"ctma": {"ties": "some"}}, f=1)


@pytest.mark.parametrize("start", ["zero", "gradient"])
def test_each_node_starts_its_momentum_at_its_own_first_step(start):
    momentum, points = Damped(beta=0.9, start=start), torch.zeros(3, 4)
    state, expected = momentum.init(points, 4), dict.fromkeys(range(3), torch.zeros(4)) if start == "zero" else {}
    for nodes in ([0], [0, 2], [1, 2], [0, 1, 2]):
        gradients = torch.randn(len(nodes), 4)
        for node, gradient in zip(nodes, gradients):
            expected[node] = 0.9 * expected[node] + 0.1 * gradient if node in expected else gradient.clone()
        sent = momentum.step(state, torch.tensor(nodes), gradients, points, None)
        torch.testing.assert_close(sent, torch.stack([expected[node] for node in nodes]))


JOB = {"algorithm": "parameter_server", "num_workers": 3, "dataset": {"synthetic": {"samples": 60, "test_samples": 20}},
       "model": "softmax", "batch_size": 4, "steps": 4, "eval_interval": 1}


def test_a_resumed_job_does_not_start_its_momentum_again(tmp_path):
    conf = JOB | {"worker_momentum": {"damped": {"start": "gradient"}}, "checkpoint_interval": 2}
    simulate(simulate(tmp_path / "b", conf, pause_at=2), conf, resume=True)
    whole, resumed, plain = ([each["loss"] for each in events(run, "evaluation")]
                             for run in (simulate(tmp_path / "a", conf), tmp_path / "b", simulate(tmp_path / "c", JOB)))
    assert resumed == whole and whole[:2] == plain[:2] and whole[2] != plain[2]


@pytest.mark.parametrize(("group", "choice", "added"), [("worker_momentum", "damped", "start"), ("aggregator", "ctma", "ties")])
def test_an_own_target_that_inherits_the_group_file_gets_no_new_argument(group, choice, added, tmp_path):
    (tmp_path / "inheriting.py").write_text(
        "def damped(beta, clip, honest_only):\n    pass\n\ndef ctma(rows, f, base, nnm):\n    pass\n")
    (tmp_path / "groups" / group).mkdir(parents=True)
    (tmp_path / "groups" / group / "mine.yaml").write_text(f"defaults: [{choice}, _self_]\n_target_: inheriting.{choice}\n")
    spec = load(write_spec(tmp_path, "a", JOB | {group: "mine"}, 0, allow=["inheriting"]), simulate=True)
    assert added not in compose(spec, True, "run")["conf"][group]
