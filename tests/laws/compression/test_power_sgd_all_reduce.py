"""`power_sgd_all_reduce` against the algorithm of its paper, and against PyTorch's hook."""

import subprocess
import sys

import numpy as np
import pytest
import torch

from kuiper import random
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.errors import JobFailed, SpecError
from tests.reference.simulation import BASE, CLASSES, FEATURES, SEED, STEPS, N, Simulation, lr

POWER_SGD = {"algorithm": "all_reduce", "compressor": {"power_sgd_all_reduce": {"rank": 1}}}


def first_q(count):
    return random.normals(SEED, "power-sgd-start", 0, 0, np.arange(count))


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("feedback", [True, False])
def test_the_steps_are_those_of_the_paper(feedback, tmp_path):
    run = Simulation(tmp_path, POWER_SGD | {"compressor.error_feedback": feedback})
    x, q, errors = run.start, first_q(FEATURES)[:, None], np.zeros((N, CLASSES, FEATURES))
    for step in range(1, STEPS + 1):
        gradients = run.gradients(x, step)
        matrices = gradients[:, :-CLASSES].reshape(errors.shape) + errors
        p = (matrices @ q).mean(0)
        p /= np.linalg.norm(p)
        own_q = matrices.transpose(0, 2, 1) @ p
        q, errors = own_q.mean(0), feedback * (matrices - p @ own_q.transpose(0, 2, 1))
        x = x - lr(step) * np.concatenate([(p @ q.T).ravel(), gradients[:, -CLASSES:].mean(0)])
        np.testing.assert_allclose(run.evaluated[step], x, atol=1e-5)


def test_the_traffic_of_a_node_is_at_most_twice_its_factors(tmp_path):
    factors = 4 * (CLASSES + FEATURES + CLASSES)
    for nodes in (2, 12):
        run = Simulation(tmp_path / str(nodes), POWER_SGD | {"num_workers": nodes, "steps": 1, "partition": "iid"})
        assert run.events("step")[0]["bytes_out"] / nodes == pytest.approx(2 * factors * (nodes - 1) / nodes, abs=1)


def test_a_gradient_that_is_dropped_does_not_spoil_later_steps(tmp_path):
    """The attacker's inputs overflow, and the others go on learning."""
    attack = {"num_byzantine": 1, "attack": {"corrupt_inputs": {"scale": 3e38}}, "on_nan": "drop"}
    run = Simulation(tmp_path, POWER_SGD | attack)
    assert run.events("not_finite")
    assert len(run.evaluated) == STEPS + 1 and np.isfinite(run.evaluated).all()
    assert run.events("evaluation")[-1]["loss"] < run.events("evaluation")[0]["loss"]
    with pytest.RaisesGroup(pytest.RaisesExc(JobFailed, match="NaN or Inf from all")):
        Simulation(tmp_path / "all", POWER_SGD | {"on_nan": "drop", "optimizer": {"sgd": {"lr": 3e38, "weight_decay": 100}}})


@pytest.mark.parametrize(("change", "message"), [
    ({"algorithm": "parameter_server"}, "only all_reduce can average"),
    ({"num_byzantine": 1, "attack": "sign_flip"}, "no gradients for the attack sign_flip"),
])
def test_jobs_that_need_single_gradients_are_refused(change, message):
    spec = {"job_name": "job", "mode": "simulate", "job_conf": BASE | POWER_SGD | {"steps": 1} | change}
    with pytest.raises(SpecError, match=message):
        compose(load(spec))


DDP = """
import os, sys, torch, torch.distributed as dist
from torch import nn
from torch.distributed.algorithms.ddp_comm_hooks.powerSGD_hook import PowerSGDState, powerSGD_hook

folder, rank = sys.argv[1], int(sys.argv[2])
given = torch.load(f"{folder}/given.pt")
dist.init_process_group("gloo", store=dist.FileStore(f"{folder}/store", 2), rank=rank, world_size=2)
model = nn.Sequential(nn.Linear(12, 9), nn.ReLU(), nn.Linear(9, 6))
nn.utils.vector_to_parameters(given["start"], model.parameters())
state = PowerSGDState(None, 2, start_powerSGD_iter=2, min_compression_rate=1)

def hook(state, bucket):
    if state.iter == 2:  # the first compressed step begins with kuiper's random Q
        matrices = [each for each in bucket.gradients() if each.dim() == 2]
        state.p_memory_dict[0] = torch.empty(sum(2 * len(each) for each in matrices))
        state.q_memory_dict[0] = torch.cat([given["q"][each.shape[1]].flatten() for each in matrices])
    return powerSGD_hook(state, bucket)

ddp = nn.parallel.DistributedDataParallel(model)
ddp.register_comm_hook(state, hook)
optimizer = torch.optim.SGD(model.parameters(), 0.3, momentum=0.5)
for step, (x, y) in enumerate(given["batches"][rank][:2] + given["batches"][rank]):
    optimizer.zero_grad()
    nn.functional.cross_entropy(ddp(x), y).backward()
    if step >= 2:  # the hook never compresses its first two steps
        optimizer.step()
torch.save(nn.utils.parameters_to_vector(model.parameters()).detach(), f"{folder}/model{rank}.pt")
dist.barrier()
os._exit(0)  # A gloo thread that still releases the hook would abort the interpreter during its shutdown.
"""


def test_the_model_is_that_of_ddps_hook(tmp_path, monkeypatch):
    conf = {
        "algorithm": "all_reduce", "num_workers": 2, "model": {"mlp": {"hidden": [9]}}, "batch_size": 16, "schedule": "constant",
        "dataset": {"synthetic": {"samples": 140, "test_samples": 60, "features": 12, "classes": 6}},
        "optimizer": {"sgd": {"lr": 0.3, "momentum": 0.5}},
    }
    run = Simulation(tmp_path / "kuiper", conf | {"compressor": "power_sgd_all_reduce"})
    data, draws = run.learner.data, torch.from_numpy(first_q(2 * 21)).float()
    indices = [[run.learner.batches.indices(np.array([node]), step).ravel() for step in range(1, STEPS + 1)] for node in (0, 1)]
    torch.save({
        "start": torch.from_numpy(run.start).float(),
        "q": {12: draws[:24].view(2, 12).T, 9: draws[24:].view(2, 9).T},
        "batches": [[(data.train_x[index], data.train_y[index]) for index in own] for own in indices],
    }, tmp_path / "given.pt")
    monkeypatch.setenv("GLOO_SOCKET_IFNAME", "lo")
    ranks = [subprocess.Popen([sys.executable, "-c", DDP, tmp_path, rank]) for rank in "01"]
    assert [rank.wait() for rank in ranks] == [0, 0]
    expected = torch.load(tmp_path / "model0.pt").numpy()
    np.testing.assert_allclose(run.evaluated[-1], expected, atol=1e-5)
    assert np.abs(Simulation(tmp_path / "uncompressed", conf).evaluated[-1] - expected).max() > 0.01
