"""Code that works in a plain GPU script works in a job, with default settings and the results of the CPU."""

import json
from functools import partial

import pytest
import torch

from kuiper.api.in_process.replay import replay
from kuiper.run import report_error
from tests.cuda.jobs import COHORT, DIGITS, assert_like_on_cpu, devices_of, losses, own, run_on
from tests.laws.own_jobs import weights
from tests.support.forked import Forked
from tests.support.jobs import events, write_spec

ALLOW = ["tests.cuda"]
mine = partial(own, module="cuda.projects")
SHORT = DIGITS | {"rounds": 2, "algorithm": {"fedavg": COHORT | {"local_steps": 2}}}
IMAGES = {"dataset": mine("images"), "rounds": 1, "optimizer": {"sgd": {"lr": 0.0002}}, "num_workers": 2, "algorithm": {"fedavg": COHORT | {"clients_per_round": 2}}}
ATTACKED = {"num_byzantine": 1, "f": 0}
PROJECTS = {
    "resnet18": IMAGES | {"model": {"_target_": "torchvision.models.resnet18", "num_classes": 10}},
    "mobilenet": IMAGES | {"model": {"_target_": "torchvision.models.mobilenet_v3_small", "num_classes": 10, "dropout": 0.0}},
    "an lstm that flattens its weights": {"model": mine("Flattening")},
    "attention": {"model": mine("Attending")},
    "code that moves things itself": {"model": mine("Centring"), "local_update": mine("parking")},
    "a dataset on the gpu": IMAGES | {"dataset": mine("resident"), "model": mine("linear"), "partition": {"dirichlet": {"alpha": 1.0}}},
    "fused adam": {"optimizer": {"_target_": "torch.optim.AdamW", "lr": 0.003, "eps": 1e-4, "fused": True}},
}
ON_THE_CPU = {
    "aggregator": {"aggregator": mine("mean_on_the_cpu")},
    "pre_aggregator": {"pre_aggregator": [mine("halves_on_the_cpu")], "aggregator": "median"},
    "attack": ATTACKED | {"attack": mine("attack_on_the_cpu", _acts_on_="gather")},
    "label attack": ATTACKED | {"attack": mine("labels_on_the_cpu", _acts_on_="labels")},
    "train_step": {"train_step": mine("loss_on_the_cpu")},
    "server_update": {"server_update": mine("server_on_the_cpu")},
}


@pytest.mark.parametrize("name", PROJECTS)
def test_a_project(name, tmp_path):
    assert_like_on_cpu(tmp_path, SHORT | PROJECTS[name], tolerance=1e-3, allow=ALLOW)


@pytest.mark.in_ci
@pytest.mark.parametrize("name", ON_THE_CPU)
def test_a_function_may_return_tensors_on_the_cpu(name, tmp_path):
    assert_like_on_cpu(tmp_path, SHORT | ON_THE_CPU[name], allow=ALLOW)


def test_a_refused_operator_names_the_key(tmp_path):
    conf = SHORT | {"model": mine("adaptive_pooling")}
    assert losses(run_on("cuda", tmp_path / "default", conf, allow=ALLOW))
    with pytest.raises(RuntimeError) as raised:
        run_on("cuda", tmp_path / "strict", conf | {"deterministic": True}, allow=ALLOW)
    report_error(raised.value, tmp_path, "ps")
    assert "`deterministic: false`" in json.loads((tmp_path / "error.json").read_text())["remedy"]


RESNET = IMAGES | {"model": {"cifar_resnet": {"depth": 20}}, "optimizer": {"sgd": {"lr": 0.05, "momentum": 0.9}}, "rounds": 3, "checkpoint_interval": 1,
                   "eval_interval": 1, "self_check": False, "deterministic": True}


def test_a_seed_gives_the_same_weights_again_and_in_a_fork_and_a_replay(tmp_path):
    run = partial(run_on, "cuda", conf=DIGITS | RESNET, tf32=True, allow=ALLOW)
    first = run(tmp_path / "first")
    for other in run(tmp_path / "again"), run(tmp_path / "fork", parent=first, from_step=2):
        torch.testing.assert_close(weights(other), weights(first), rtol=0, atol=0)
    replayed = replay(first, 2, ALLOW)
    assert replayed.difference is None and replayed.equal[-1] == 3


@pytest.mark.parametrize("step", [{}, {"local_update": mine("with_a_copy")}], ids=["built-in", "local_update"])
def test_memory_does_not_grow_with_rounds_or_clients(step, tmp_path):
    conf = SHORT | step | {"num_workers": 100, "rounds": 12, "eval_interval": 4, "metrics": {"allocated": mine("allocated")}}
    _, *sizes = (each["allocated"] for each in events(run_on("cuda", tmp_path, conf, allow=ALLOW), "evaluation"))
    assert 0 < max(sizes) <= sizes[0] + 4096


def test_a_server_and_two_workers_share_the_gpu(tmp_path):
    conf = SHORT | {"device": "cuda", "clock": "virtual"}
    path = write_spec(tmp_path, "job", conf, 2, allow=ALLOW, wait_for_gpus=False)
    run_dir = Forked(path).succeeded()
    assert devices_of(run_dir) == {f"cuda: {torch.cuda.get_device_name()}"}
    torch.testing.assert_close(weights(run_dir), weights(run_on("cuda", tmp_path / "simulated", conf, allow=ALLOW)), rtol=0, atol=0)


def test_a_bad_label_is_the_users_error_and_the_last_model_is_saved(tmp_path):
    conf = DIGITS | {"rounds": 6, "eval_interval": 1, "train_step": mine("bad_label"), "device": "cuda"}
    job = Forked(write_spec(tmp_path, "job", conf, 0, allow=ALLOW), simulate=True)  # The error leaves CUDA unusable.
    report = json.loads((job.run_dir / "ps" / "error.json").read_text())
    assert report["cause"] == "error"
    assert any(word in f"{report['message']} {report['remedy']}".lower() for word in ("label", "target"))
    assert json.loads((job.run_dir / "ps" / "model.json").read_text())["step"] == 3
