"""A model with frozen, unused and running tensors and a torch optimizer, in processes and across a resume."""

import sys

import pytest
import torch
from safetensors.torch import load_file, save_file

from kuiper import random
from kuiper.errors import DifferentData
from tests.emulated_gpu import emulated_gpu
from tests.laws import plain_pytorch
from tests.support import forked
from tests.support.families import FAMILIES as EVERY_ALGORITHM
from tests.support.jobs import events, manager, trajectory
from tests.support.own_pytorch import of_torch, own, spec
from tests.support.resuming import forget_last_checkpoint
from tests.support.simulating import simulate

COMMON = {"model": own("Everything"), "num_workers": 4, "clip_grad_norm": 1.0, "checkpoint_interval": 6,
          "optimizer": of_torch("optim.RAdam", lr=0.01, weight_decay=0.1),
          "loss": of_torch("nn.CrossEntropyLoss", weight=[1, 2, 1, 2])}
FAMILIES = {
    "synchronous": {"algorithm": "all_reduce", "optimizer": "adamw"},
    "byzantine": {"aggregator": "median", "num_byzantine": 1, "attack": "gaussian", "buffers": "reestimate"},
    "federated": {"algorithm": {"fedavg": {"clients_per_round": 3, "overcommit": 1, "local_steps": 2}}, "steps": None, "rounds": 10},
    "gossip": {"algorithm": {"d_psgd": {"momentum": "mixed"}}},
}


@pytest.fixture(autouse=True)
def own_import_path(monkeypatch):
    monkeypatch.setattr(sys, "path", list(sys.path))


@pytest.mark.parametrize("family", FAMILIES)
def test_a_simulation_equals_processes_and_its_own_resumption(family, tmp_path):
    path = spec(tmp_path, 2, **COMMON | FAMILIES[family])
    expected = trajectory(simulate(tmp_path / "simulated", spec=path))
    assert len({digest for *_, digest in expected["evaluations"]}) == 3
    assert trajectory(forked.follow(path)) == expected
    forget_last_checkpoint(tmp_path / "simulated")
    assert trajectory(simulate(tmp_path / "simulated", spec=path, resume=True)) == expected
    assert events(tmp_path / "simulated", "resumed")[0]["step"] == 6
    random.seed_torch(1, "initial weights")
    initial, trained = plain_pytorch.Everything().state_dict(), load_file(tmp_path / "simulated/ps/model.safetensors")
    unchanged = {name for name in ("body.weight", "spare.weight", "expert.weight", "centre") if torch.allclose(initial[name], trained[name])}
    assert unchanged == {"body.weight", "spare.weight"}


@pytest.mark.parametrize("family", FAMILIES)
def test_on_an_emulated_gpu(family, tmp_path):
    path = spec(tmp_path, **COMMON | FAMILIES[family] | {"attack": "none"})
    expected = events(simulate(tmp_path / "cpu", spec=path), "evaluation")[-1]["loss"]
    with emulated_gpu():
        assert events(simulate(tmp_path / "gpu", spec=path), "evaluation")[-1]["loss"] == pytest.approx(expected, rel=1e-4)


def test_processes_with_different_frozen_weights_do_not_train_together(tmp_path):
    job = forked.Forked(spec(tmp_path, 1, model=own("frozen_by_process")))
    assert all(job.codes) and "other frozen weights" in forked.logs(job.run_dir)


def test_a_run_does_not_resume_with_other_frozen_weights(tmp_path):
    weights = tmp_path / "weights.safetensors"
    path = spec(tmp_path, model=own("frozen_backbone"), init_from=str(weights), checkpoint_interval=6)
    save_file(plain_pytorch.ConvNet().state_dict(), weights)
    simulate(tmp_path / "run", spec=path)
    save_file({name: value + 1 for name, value in load_file(weights).items()}, weights)
    with pytest.raises(DifferentData, match="frozen weights of the model have changed"):
        simulate(tmp_path / "run", spec=path, resume=True)


def test_check_names_a_metric_that_raises(tmp_path):
    done = manager("check", str(spec(tmp_path, 1, metrics={"mine": {"_target_": "torch.nn.functional.mse_loss"}})), "--build")
    assert done.returncode and "job_conf.metrics" in done.stdout + done.stderr and "Traceback" not in done.stderr


def test_check_shows_the_kind_of_each_tensor(tmp_path):
    done = manager("check", str(spec(tmp_path, 1, **COMMON)), "--build")
    lines = {line.split()[0]: line for line in done.stdout.splitlines()}
    assert "592 values: body.weight, body.bias, mask" in lines["frozen"], done.stderr
    assert "25 values: norm.running_mean, norm.running_var, centre, count" in lines["running"]
    assert "torch.nn.CrossEntropyLoss(weight=[1, 2, 1, 2])" in lines["model"]


@pytest.mark.parametrize("name", EVERY_ALGORITHM)
def test_every_algorithm_trains_such_a_model(name, tmp_path):
    conf = {"steps": None} | EVERY_ALGORITHM[name] | {"model": own("Everything"), "dataset": own("data"), "partition": "iid", "engine": "sequential"}
    if name == "choco_top_k":  # its attacker would flip the sign of the counter that the model divides by
        conf["attack"] = "none"
    if name == "fedavg_backdoor":  # the images have 6 x 6 pixels
        conf["attack"] = {"backdoor": conf["attack"]["backdoor"] | {"patches": [[0, 0, 2, 1], [0, 5, 2, 1]]}}
    if name == "fltrust_root":  # there are 96 samples
        conf["aggregator"] = {"fltrust_root": {"root_samples": 32}}
    first, *_, last = events(simulate(tmp_path / "run", spec=spec(tmp_path, **conf)), "evaluation")
    trained = "nodes_mean" if name == "local_only" else "digest"  # local_only has no shared model
    assert first[trained] != last[trained] and last["loss"] < 100
