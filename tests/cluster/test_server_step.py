"""A method with its own server step and messages runs over SSH, is stopped and resumed, and equals its simulation."""

from pathlib import Path

import pytest

from tests.cluster.jobs import few, held, recorded, spec, step, submit
from tests.cluster.lab import Lab
from tests.support.faults import wait_for
from tests.support.jobs import events, follow, manager

pytestmark = pytest.mark.usefixtures("forked_jobs")

FEDGH = """
import copy
import torch
from torch.nn import functional as F

def client(model, batches, optimizer, received, upload):
    model[-1].load_state_dict(received)
    for x, y in batches:
        optimizer.zero_grad()
        F.cross_entropy(model(x), y).backward()
        optimizer.step()
    members = F.one_hot(y, 10).float()
    upload["means"] = members.T @ model[:-1](x).detach() / members.sum(0).clamp(min=1)[:, None]

def message(model, state):
    return state.get("head", model[-1].state_dict())

def server(model, clients, state, aggregate):
    head = copy.deepcopy(model[-1])
    head.load_state_dict(message(model, state))
    loss = F.cross_entropy(head(aggregate([client.upload["means"] for client in clients])), torch.arange(10))
    loss.backward()
    state["head"] = {name: each - 0.1 * each.grad for name, each in head.named_parameters()}
    return {"loss": loss}
"""
JOB = {"algorithm": {"local_only": {"local_steps": 2}}, "num_workers": 10, "dataset": "digits", "model": {"mlp": {"hidden": [8]}}, "client_holdout": 0.25,
       "local_update": {"_target_": "fedgh.client"}, "server_update": {"_target_": "fedgh.server"}, "server_message": {"_target_": "fedgh.message"},
       "attack": "sign_flip", "num_byzantine": 2, "aggregator": "median", "rounds": 6, "eval_interval": 2, "checkpoint_interval": 2,
       "schedule": "held", "clock": "virtual", "join_timeout": 300}


def test_a_stopped_and_resumed_run_on_three_hosts_equals_its_simulation(lab: Lab, tmp_path: Path) -> None:
    lab, limit = few(lab), held(tmp_path)
    (tmp_path / "fedgh.py").write_text(FEDGH)
    limit.write_text("3")
    job = submit(path := spec(lab, tmp_path, "fedgh", JOB, allow=["fedgh", "held"]))
    wait_for(lambda: step(lab.hosts[0], job) == 3, 300)
    assert manager("stop", "fedgh").returncode == 0
    limit.write_text("6")
    resumed = manager("resume", "fedgh", "--follow")
    assert resumed.returncode == 0, resumed.stdout + resumed.stderr
    assert [each["step"] for each in recorded(lab.hosts[0], job, "resumed")] == [2]

    simulated = follow(path, "--simulate")["run_dir"]
    for kind, names in (("step", ("server_loss", "bytes_in", "bytes_out", "clock")), ("evaluation", ("nodes_mean", "nodes_std"))):
        found, expected = ([[each[name] for name in names] for each in lines] for lines in (recorded(lab.hosts[0], job, kind), events(simulated, kind)))
        assert found == expected and len(found) > 3
