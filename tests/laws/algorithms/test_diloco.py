"""DiLoCo: its special cases, its traffic and virtual time, and its combinations with other choices."""

import numpy as np
import pytest
import torch

from kuiper import registry
from kuiper.algorithms.diloco.fragments import Fragment
from kuiper.analysis.runs import load_runs
from kuiper.compression import PowerSGD
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.errors import SpecError
from kuiper.learner import Learner
from kuiper.optim import SGD
from kuiper.runtime.trial_run import extrapolate
from tests.reference.simulation import BASE, BATCH, N, Simulation
from tests.support.resuming import forget_last_checkpoint

AVERAGING = {"outer_lr": 1.0, "outer_momentum": 0.0}
STREAMING = {"local_steps": 4, "fragments": 2, "delay": 1, "mixing": 0.5}
ADAMW = {"optimizer": {"adamw": {"lr": 0.05}}}
WIDE = {"model": {"mlp": {"hidden": [1500]}}}
WIDE_BYTES = 4 * 12_003
STEP_SECONDS = 3 * BATCH * 0.01


def diloco(**parameters):
    return {"algorithm": {"diloco": parameters}}


def column(run, name, kind="step"):
    return [line[name] for line in run.events(kind)]


def composed(**conf):
    base = {"num_workers": 4, "model": "softmax", "dataset": "iris", "steps": 12}
    return compose(load({"job_name": "job", "mode": "simulate", "job_conf": base | conf}))["conf"]


def test_three_outer_steps_along_a_gradient_of_one():
    fragment, theta, found = Fragment(slice(0, 1), SGD(0.7, 0.9, nesterov=True), None, None), torch.zeros(2), []
    for _ in range(3):
        theta = fragment.outer_step(theta, torch.ones(1))
        found.append(theta.tolist())
    np.testing.assert_allclose(found, [[-1.33, 0], [-3.227, 0], [-5.6343, 0]], rtol=1e-6)


@pytest.mark.parametrize("optimizer", [{"adamw": {"lr": 0.05}}, {"_target_": "torch.optim.AdamW", "lr": 0.05}])
def test_one_worker_without_an_outer_optimizer_is_plain_adamw(optimizer, tmp_path, monkeypatch):
    """The moments and the schedule continue across outer steps, and the last outer step comes early."""
    monkeypatch.setattr("tests.reference.simulation.load", lambda spec: load(spec | {"allow": ["torch.optim"]}))
    conf = {"num_workers": 1, "steps": 11, "optimizer": optimizer, "clip_grad_norm": 0.5}
    run = Simulation(tmp_path, conf | diloco(local_steps=4, **AVERAGING))
    x, expected = torch.tensor(run.start, requires_grad=True), {}
    adamw = torch.optim.AdamW([x], lr=0.05)
    schedule = torch.optim.lr_scheduler.ExponentialLR(adamw, 0.8)
    for step in range(1, 12):
        x.grad = torch.from_numpy(run.gradient(x.detach().numpy(), 0, step))
        torch.nn.utils.clip_grad_norm_([x], 0.5)
        adamw.step()
        schedule.step()
        expected[step] = x.detach().numpy().copy()
    assert column(run, "step") == [4, 8, 11]
    np.testing.assert_allclose(run.evaluated[1:], [expected[4], expected[8], expected[11]], atol=1e-5)


@pytest.mark.quick
def test_one_local_step_of_sgd_is_all_reduce(tmp_path):
    ours = Simulation(tmp_path / "diloco", diloco(local_steps=1, **AVERAGING))
    theirs = Simulation(tmp_path / "all_reduce", {"algorithm": "all_reduce"})
    np.testing.assert_allclose(ours.evaluated, theirs.evaluated, atol=1e-6)
    np.testing.assert_allclose(column(ours, "loss"), column(theirs, "loss"), atol=1e-6)


@pytest.mark.parametrize(("local_steps", "fragments"), [(1, 1), (6, 1), (6, 3)])
def test_local_steps_divide_the_bytes_and_fragments_their_peak(local_steps, fragments, tmp_path):
    run = Simulation(tmp_path, WIDE | diloco(local_steps=local_steps, fragments=fragments))
    for direction in ("bytes_in", "bytes_out"):  # frames add less than 1%
        assert sum(column(run, direction)) == pytest.approx(6 * N * WIDE_BYTES / local_steps, rel=0.01)
        assert max(column(run, direction)) == pytest.approx(N * WIDE_BYTES / fragments, rel=0.01)


def test_the_estimate_of_a_plan_counts_synchronizations(monkeypatch):
    monkeypatch.setattr("kuiper.runtime.trial_run.SECONDS", 0.0)
    conf = BASE | WIDE | diloco(local_steps=300, fragments=3, delay=5) | {"steps": 3000}
    config = compose(load({"job_name": "job", "mode": "simulate", "job_conf": conf}))
    assert extrapolate(config, 3000)["bytes"] == pytest.approx(10 * 2 * N * WIDE_BYTES, rel=0.01)


@pytest.mark.parametrize(("delay", "kbit_per_s"), [(0, 1000), (1, 1000), (2, 1000), (3, 1000), (3, 100)])
def test_the_wait_is_the_part_of_the_transfer_that_the_delay_does_not_cover(delay, kbit_per_s, tmp_path):
    devices = {"uniform": {"ms_per_sample": 10.0, "kbit_per_s": kbit_per_s, "latency": 0.01}}
    conf = WIDE | {"num_workers": 2, "steps": 12, "devices": devices}
    run = Simulation(tmp_path, conf | diloco(local_steps=12, fragments=3, delay=delay))
    transfer = 2 * 0.01 + (column(run, "bytes_in")[0] + column(run, "bytes_out")[0]) / 2 * 8 / (1000 * kbit_per_s)
    period = 4 * STEP_SECONDS + max(0, transfer - delay * STEP_SECONDS)
    first = (4 - delay) * STEP_SECONDS + transfer
    np.testing.assert_allclose(column(run, "clock"), first + period * np.arange(3))


def test_a_slow_worker_is_charged_for_every_step(tmp_path):
    conf = {"steps": 12, "devices": {"lognormal": {"kbit_per_s": 1e15}}}
    run = Simulation(tmp_path, conf | diloco(local_steps=4, delay=3))
    np.testing.assert_allclose(column(run, "clock"), np.array([1, 5, 9]) * 3 * BATCH * run.ms_per_sample.max() / 1000)


def test_evaluations_follow_the_synchronizations(tmp_path):
    """The synchronizations end after 0.36 s each, so that of step 9 is the last within the budget."""
    conf = {"steps": 14, "eval_interval": 5, "eval_at_time": [1.2], "devices": {"uniform": {"ms_per_sample": 10.0}}}
    run = Simulation(tmp_path, conf | diloco(local_steps=3))
    assert column(run, "step", "evaluation") == [0, 6, 9, 12, 14]
    assert load_runs([tmp_path])[0].next_clock[2] == pytest.approx(12 * STEP_SECONDS)


COMBINATIONS = {
    "stateful": {"aggregator": "centered_clipping", "attack": {"mimic": {"warm_up": 9}}, "compressor": "sign_norm"},
    "searching": {"aggregator": "centered_clipping", "pre_aggregator": "nnm", "attack": {"optimal_ipm": {"evaluations": 8}},
                  "model": {"mlp": {"hidden": [8], "norm": "batch"}}, "buffers": "aggregate",
                  "compressor": {"power_sgd": {"rank": 1}}},
    "root data": {"aggregator": {"fltrust_root": {"root_samples": 20}}, "attack": {"optimal_ipm": {"evaluations": 8}}},
    "models": {"aggregator": "flame", "attack": "sign_flip", "model": {"mlp": {"hidden": [8], "norm": "batch"}},
               "buffers": "aggregate"},
    "senders": {"aggregator": "foolsgold", "attack": "label_flip"},
    "silent": {"aggregator": "median", "attack": "crash", "compressor": "top_k"},
}  # fmt: skip


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("name", COMBINATIONS)
def test_a_resumed_run_has_the_same_models_and_clock(name, tmp_path):
    """The link is fast, so the clock depends on the steps that overlap the checkpoint."""
    conf = ADAMW | diloco(**STREAMING) | COMBINATIONS[name]
    conf |= {"num_byzantine": 1, "steps": 12, "checkpoint_interval": 6, "devices": "lognormal"}
    whole = Simulation(tmp_path, conf)
    lines = [column(whole, key) for key in ("step", "clock", "loss", "bytes_in")]
    forget_last_checkpoint(tmp_path)
    resumed = Simulation(tmp_path, conf, resume=True)
    assert [line["step"] for line in resumed.events("resumed")] == [6]
    np.testing.assert_array_equal(resumed.evaluated, whole.evaluated[-3:])
    assert [column(resumed, key) for key in ("step", "clock", "loss", "bytes_in")] == lines


def test_a_root_with_the_samples_of_the_only_worker_trains_as_it_does(tmp_path):
    """Every batch is the whole training set, so the root's outer gradient is the worker's, and FLTrust returns it."""
    conf = ADAMW | diloco(**STREAMING) | {"num_workers": 1, "batch_size": 140, "steps": 8}
    trusting = Simulation(tmp_path / "fltrust", conf | {"aggregator": {"fltrust_root": {"root_samples": 140}}})
    np.testing.assert_allclose(trusting.evaluated, Simulation(tmp_path / "mean", conf).evaluated, atol=1e-5)


def test_a_worker_that_diverges_once_contributes_again(tmp_path, monkeypatch):
    gradients = Learner.gradients

    def failing(self, thetas, nodes, batch):
        rows, losses = gradients(self, thetas, nodes, batch)
        rows[:1] *= np.nan if batch == 3 else 1
        return rows, losses

    monkeypatch.setattr(Learner, "gradients", failing)
    run = Simulation(tmp_path, ADAMW | diloco(**STREAMING) | {"steps": 10, "on_nan": "drop"})
    assert [(line["step"], line["nodes"]) for line in run.events("not_finite")] == [(4, [0])]
    assert np.isfinite(run.evaluated).all()


@pytest.mark.parametrize(("start", "stop", "floats"), [(0, 110, 30), (5, 55, 5 + 14 + 5), (70, 105, 13 + 5), (12, 17, 5)])
def test_power_sgd_keeps_the_matrices_of_a_fragment(start, stop, floats):
    """A matrix of rank 1 survives compression to rank 1 only if the fragment is reshaped along its rows."""
    row = torch.cat([torch.outer(torch.arange(1.0, 11), torch.arange(10.0).cos()).flatten(), torch.arange(10.0)])
    compressor, part, node = PowerSGD(1, [(10, 10), (10,)]).for_span(start, stop), row[None, start:stop], np.arange(1)
    data = compressor.encode(part, node, 1)
    assert data.shape[1] == 4 * floats
    torch.testing.assert_close(compressor.decode(data, node, 1, stop - start), part)


def test_the_inner_optimizer_is_adamw_unless_the_spec_names_another():
    assert composed(**diloco(local_steps=2))["optimizer"]["_name_"] == "adamw"
    chosen = composed(**{"optimizer.lr": 0.002}, **diloco(local_steps=2))["optimizer"]
    assert (chosen["_name_"], chosen["lr"]) == ("adamw", 0.002)
    assert composed(**diloco(local_steps=2), optimizer="sgd")["optimizer"]["_name_"] == "sgd"
    assert composed(algorithm="all_reduce")["optimizer"]["_name_"] == "sgd"


def test_a_restarted_worker_sends_the_job_back_to_a_checkpoint():
    assert registry.rolls_back(composed(**diloco(local_steps=2)))


@pytest.mark.parametrize(
    ("conf", "message"),
    [
        (diloco(local_steps=10, fragments=4), "fragments.* does not divide"),
        (diloco(local_steps=2, fragments=4), "fragments.* does not divide"),
        (diloco(local_steps=8, fragments=4, delay=2), "delay.* every 2 steps"),
        (diloco(local_steps=16, fragments=4), "too few to train each fragment"),
        (diloco(local_steps=4) | {"checkpoint_interval": 6}, "checkpoint_interval.* every 4 steps"),
        (diloco(mixing=1.5), "mixing"),
        (diloco() | {"quorum": 3}, "quorum.* does not use it"),
        (diloco() | {"deadline": 3}, "deadline.* does not use it"),
        (diloco() | {"num_byzantine": 1, "attack": {"alie": {"knowledge": "own"}}}, "knowledge own"),
    ],
)
def test_check_refuses(conf, message):
    with pytest.raises(SpecError, match=message):
        composed(**conf)


@pytest.mark.parametrize(
    ("conf", "message"),
    [
        (diloco(local_steps=16, fragments=16) | {"steps": 16}, "has 15 trainable parameters"),
        (diloco(local_steps=16, fragments=2) | {"steps": None, "epochs": 1, "schedule.step_every": 1}, "too few to train each fragment"),
    ],
)
def test_building_refuses_what_depends_on_the_model_or_the_data(conf, message, tmp_path):
    with pytest.raises(SpecError, match=message):
        Simulation(tmp_path, conf)
