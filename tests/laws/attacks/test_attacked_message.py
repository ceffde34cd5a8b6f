"""What the reference and `check` say that an attack acts on is what plain PyTorch computes for that phrase."""

import sys

import pytest
import torch

from kuiper import registry
from kuiper.config.attacked import message
from kuiper.config.compose import compose
from kuiper.config.load import load
from tests.support.jobs import write_spec
from tests.support.simulating import simulate
from tests.support.summary import summary

SOURCE = """
import torch
from torch.utils.data import TensorDataset

SEEN = []

def data():
    inputs = torch.full((16, 1), 0.5)
    return TensorDataset(inputs, torch.zeros(16, dtype=torch.int64)), TensorDataset(inputs, torch.arange(16) % 2)

def model():
    made = torch.nn.Linear(1, 2, bias=False)
    made.weight.data = torch.tensor([[0.3], [-0.7]])
    return made

def model_with_head():
    head = torch.nn.Linear(2, 2, bias=False)
    head.weight.data = torch.eye(2)
    return torch.nn.Sequential(model(), head)

def own(rows):
    SEEN.append(rows[0].clone())
    return rows + 1e-7

def omniscient(honest, count):
    SEEN.append(honest[-1].clone())
    return honest[:1].expand(count, -1)

def receiver(rows, f):
    SEEN.append(rows.clone())
    return rows.median(0).values
"""
LR = 0.1
THETA = torch.tensor([0.3, -0.7], requires_grad=True)
[GRADIENT] = torch.autograd.grad(torch.nn.functional.cross_entropy(0.5 * THETA[None], torch.tensor([0])), THETA)
BEFORE = THETA.detach()
AFTER = BEFORE - LR * GRADIENT
MODEL = [BEFORE, AFTER]  # An algorithm sends it before or after its local step.
FIRST_MESSAGES = {
    "gradient": [[GRADIENT]],
    "momentum vector": [[0.1 * GRADIENT]],
    "model update": [[AFTER - BEFORE]],
    "outer gradient": [[BEFORE - AFTER]],
    "gradient and whole model": [[GRADIENT], MODEL],
    "whole model and gradient tracker": [MODEL, [torch.zeros(2)]],
    "whole model": [MODEL],
    # In the first step the weight is 1, the sum has one term, and there is no correction or error yet.
    "whole model times its push-sum weight": [MODEL],
    "whole model plus its correction": [MODEL],
    "whole model plus its compression error": [MODEL],
    "whole model (if compressed, its change)": [MODEL],
    "sum of whole models": [MODEL],
}
ALGORITHMS = {name: conf for name, conf in registry.table("algorithm").items() if message(conf)}
NEEDS = {"fedbn": {"buffers": "aggregate"}, "fedper": {"model": {"_target_": "watched.model_with_head"}},
         **{name: {"compressor": "none"} for name in ("choco", "deep_squeeze")},
         **{name: {"aggregator": "average"} for name in ("byzsgd", "collectives", "learn", "robust_gossip")},
         "osgp": {"steps": 2}}  # Its messages arrive one step later.


def job(name, **more):
    declared = ALGORITHMS[name]
    wanted = {"local_steps": 1, "local_epochs": 0.5 if name == "fednova" else None, "clients_per_round": 4, "buffer": 4, "concurrency": 4}
    conf = {"algorithm": {name: {key: value for key, value in wanted.items() if key in declared}},
            "rounds" if declared.get("_unit_") == "round" else "steps": 1, "num_workers": 4, "num_byzantine": 1, "byzantine": [1],
            "dataset": {"_target_": "watched.data"}, "model": {"_target_": "watched.model"}, "optimizer": {"sgd": {"lr": LR}},
            "batch_size": 2, "save_model": "none", "self_check": False}
    conf |= {"topology": "chain" if name == "relay_sgd" else "complete"} if registry.uses(declared, "topology") else {}
    return conf | ({"client_holdout": 0.25} if declared.get("_personal_") else {}) | NEEDS.get(name, {}) | more


def run(folder, conf):
    """Return the tensors that the watching function saw, and the attack's line of `check`."""
    (folder / "watched.py").write_text(SOURCE)
    sys.modules.pop("watched", None)
    config = compose(load(write_spec(folder, "a", conf, 0, allow=["watched"]), simulate=True), True, "run")
    simulate(folder, conf, allow=["watched"])
    [line] = [line for line in summary(config) if line.startswith("  attack ")]
    return sys.modules["watched"].SEEN, line


def occurs(candidates, seen):
    return any(torch.allclose(one, each, atol=1e-5) for one in candidates for each in seen)


KINDS = [(name, kind) for name, conf in ALGORITHMS.items() for kind in ("rows", "gather") if kind in conf["_attacks_"]]


@pytest.mark.parametrize(("name", "kind"), KINDS)
def test_an_attack_is_given_the_stated_message(name, kind, tmp_path):
    attack = {"_target_": "watched.own" if kind == "rows" else "watched.omniscient", "_acts_on_": kind}
    seen, line = run(tmp_path, job(name, attack=attack))
    stated = message(ALGORITHMS[name])
    assert f"attacker's {stated}" in line and all(occurs(candidates, seen) for candidates in FIRST_MESSAGES[stated])
    assert name == "osgp" or all(any(occurs(candidates, [each]) for candidates in FIRST_MESSAGES[stated]) for each in seen)


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize(("more", "stated", "factor"), [
    ({"attack": "sign_flip"}, "gradient", -1),
    ({"attack": "sign_flip", "worker_momentum": 0.9}, "momentum vector", -1),
    ({"attack": "sign_flip", "worker_momentum": {"damped": {"honest_only": True}}}, "gradient", -1),
    ({"attack": "ipm", "worker_momentum": {"damped": {"honest_only": True}}}, "momentum vector", -0.5),
    ({"attack": {"ipm": {"knowledge": "own"}}, "name": "fedavg"}, "model update", -0.5),
    ({"attack": "sign_flip", "name": "robust_gossip"}, "whole model", -1),
    ({"attack": {"reverse": {"c": 3}}, "name": "robust_gossip"}, "whole model", -3),
    ({"attack": "ipm", "name": "robust_gossip"}, "whole model", -0.5),
])
def test_the_aggregator_gets_the_attack_on_the_stated_message(more, stated, factor, tmp_path):
    conf = job(**{"name": "parameter_server", "aggregator": {"_target_": "watched.receiver"}, **more})
    seen, line = run(tmp_path, conf)
    assert f"attacker's {stated}" in line and occurs([factor * each for each in FIRST_MESSAGES[stated][0]], seen[-1])
