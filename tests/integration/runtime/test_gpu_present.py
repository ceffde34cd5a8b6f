"""Code that picks its own device works wherever kuiper computes, on a machine with an emulated GPU."""

import json
import sys
from contextlib import nullcontext
from pathlib import Path

import pytest
import torch
import yaml

import kuiper
from kuiper.boundary.state import from_tensors, to_tensors
from tests.emulated_gpu import emulated_gpu
from tests.support import forked, jobs
from tests.support.artifacts import says, unpacked, written
from tests.support.routes import first_run, result, result_of_run, write_project
from tests.support.simulating import simulate
from tests.support.workstation import be_manager, be_process, workstation

CONF = {"algorithm": {"fedavg": {"local_steps": 2, "clients_per_round": 3}}, "num_workers": 3, "rounds": 4, "eval_interval": 2, "dataset": "digits", "model": "softmax"}
STATEFUL = """
import torch

def update(model, batches, state):
    optimizer, noise = torch.optim.Adam(model.parameters(), 0.01), torch.Generator().manual_seed(0)
    if state:
        optimizer.load_state_dict(state["optimizer"])
        noise.set_state(torch.from_numpy(state["noise"].numpy()))
    before = state.get("previous") or [p.detach().clone() for p in model.parameters()]
    for x, y in batches:
        optimizer.zero_grad()
        near = sum((p - q).square().sum() for p, q in zip(model.parameters(), before))
        (torch.nn.functional.cross_entropy(model(x), y) + torch.rand((), generator=noise) * near).backward()
        optimizer.step()
    state.update(previous=[p.detach().clone() for p in model.parameters()], optimizer=optimizer.state_dict(), noise=noise.get_state())

class Smoothed:
    def __init__(self):
        self.last = None

    def __call__(self, updates, f):
        self.last = updates.mean(0) if self.last is None else (self.last + updates.mean(0)) / 2
        return self.last
"""


@pytest.fixture
def expected(monkeypatch):
    """Return the research project's result without a GPU. Commands and processes then find one."""
    found = result_of_run()
    write_project(ps_ip="localhost", worker_ips=["localhost:2"])
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES")
    monkeypatch.setattr(jobs, "_be_manager", be_manager)
    monkeypatch.setattr(forked, "be", be_process)
    return found


def losses(evaluations):
    return [each[2] for each in evaluations]


def device(run_dir):
    return json.loads((run_dir / "environment.json").read_text())["device"]


@pytest.mark.parametrize("command", ["check --build", "plan --measure -o seed=[1]"])
def test_a_trial_build(command, expected):
    says(*command.split(), "conf.yml", "--simulate")


def test_a_run_on_the_cpu_and_a_reviewers_replay(expected, tmp_path, monkeypatch):
    assert result(first_run("run conf.yml -o device=cpu")) == expected
    written("research", tmp_path / "paper.zip")
    project = unpacked(tmp_path / "paper.zip", tmp_path / "reviewer", monkeypatch)
    for name in ("samples.npz", "settings.json"):  # An artifact has no data, and no untracked file that only the code names.
        (tmp_path / name).rename(name)
    [command] = [line.split()[1:] for line in (project / "README.md").read_text().splitlines() if "--from-step" in line]
    assert "all 2 digests equal" in says(*command).stdout and "bitwise" in (project / "README.md").read_text()


@pytest.mark.parametrize("route", ["run", "processes"])
def test_a_job_on_the_gpu(route, expected, tmp_path, monkeypatch):
    run_dir = first_run("run conf.yml") if route == "run" else forked.follow(tmp_path / "conf.yml")
    assert device(run_dir) == "cuda: emulated" and losses(result(run_dir)) == pytest.approx(losses(expected), rel=1e-4)
    if route == "run":
        says("run", "research", "--from-step", "0", "--until-step", "2")
        written("research", tmp_path / "paper.zip")
        text = (unpacked(tmp_path / "paper.zip", tmp_path / "reviewer", monkeypatch) / "README.md").read_text()
        assert "GPU" in text and "identical" not in text


def test_a_python_caller_keeps_its_gpu(expected):
    with open("utils.py", "a") as file:  # CUDA would remember the variable, and a library may keep the function.
        file.write("import os, sys\nassert 'CUDA_VISIBLE_DEVICES' not in os.environ\nsys.kept_query = torch.cuda.is_available\n")
    spec = yaml.safe_load(Path("conf.yml").read_text())
    spec["job_conf"]["device"] = "cpu"
    with workstation():
        [run] = kuiper.simulate(spec, in_process=True)
        assert vars(sys).pop("kept_query")() and torch.cuda.is_available()
    assert device(run.folder) == "cpu" and losses(result(run.folder)) == pytest.approx(losses(expected), rel=1e-4)


@pytest.mark.parametrize(("first", "second"), [(nullcontext, emulated_gpu), (emulated_gpu, nullcontext)], ids=["to_gpu", "to_cpu"])
def test_state_follows_the_model(first, second, tmp_path, monkeypatch):
    Path("moving.py").write_text(STATEFUL)
    monkeypatch.syspath_prepend(tmp_path)
    conf = CONF | {"checkpoint_interval": 2, "local_update": {"_target_": "moving.update"}, "aggregator": {"_target_": "moving.Smoothed"}}
    whole = simulate(tmp_path / "whole", conf, allow=["moving"])
    with first():
        simulate(tmp_path / "moved", conf, pause_at=2, allow=["moving"])
    with second():
        moved = simulate(tmp_path / "moved", conf, resume=True, allow=["moving"])
    assert losses(result(moved)) == pytest.approx(losses(result(whole)), rel=1e-5)


def test_state_that_a_gpu_job_keeps_on_the_cpu_stays_there():
    with emulated_gpu():
        stored = to_tensors({"pair": [torch.ones(2), torch.ones(2, device="cuda")]})
        assert [each.is_cuda for each in from_tensors({name: each.to("cuda") for name, each in stored.items()})["pair"]] == [False, True]
