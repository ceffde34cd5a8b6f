"""examples/flora gives the weights of a plain loop without peft, in which each adapter has its true rank."""

import importlib

import numpy as np
import pytest
import torch
from safetensors.torch import load_file
from torch import nn
from torch.nn import functional as F

from kuiper import random
from kuiper.boundary.seeding import seed_globals
from kuiper.results.caveats import caveats_in
from kuiper.run import read_config
from tests.emulated_gpu import emulated_gpu
from tests.support.building import PartBuilder
from tests.support.jobs import ROOT, events
from tests.support.simulating import simulate, ungrouped

SPEC = ROOT / "examples" / "flora" / "flora.yml"
RANKS, STEPS = [8, 4, 2], 3
SHORT = ["num_workers=3", "algorithm.clients_per_round=3", f"algorithm.local_steps={STEPS}", "rounds=3"]

pytestmark = pytest.mark.usefixtures("peft")


def forward(weights, biases, x):
    return F.linear(F.linear(x.flatten(1), weights[0], biases[0]).relu(), weights[1], biases[1])


def test_the_example_equals_a_plain_loop(tmp_path, monkeypatch):
    builder = PartBuilder(read_config(simulate(tmp_path, spec=SPEC, overrides=SHORT)))
    batches = builder.learner().batches
    monkeypatch.syspath_prepend(SPEC.parent)
    random.seed_torch(1, "initial weights")
    start = importlib.import_module("flora").network((1, 8, 8), 10).state_dict()
    weights, biases, first_factors = ([start[f"base_model.model.{layer}.{name}"] for layer in (1, 3)]
                                      for name in ("base_layer.weight", "base_layer.bias", "lora_A.default.weight"))
    for done in range(3):
        folded = [weight.clone() for weight in weights]
        for client, rank in enumerate(RANKS):
            factors = [(a[:rank].clone().requires_grad_(), torch.zeros(len(weight), rank, requires_grad=True)) for a, weight in zip(first_factors, weights)]
            optimizer = torch.optim.SGD([each for pair in factors for each in pair], 0.1)
            for rows in batches.indices(np.array([client]), done * STEPS + 1, STEPS).reshape(STEPS, -1):
                adapted = [weight + 2 * b @ a for weight, (a, b) in zip(weights, factors)]
                optimizer.zero_grad()
                F.cross_entropy(forward(adapted, biases, batches.data.train_x[rows]), batches.data.train_y[rows]).backward()
                optimizer.step()
            for weight, (a, b) in zip(folded, factors):
                weight += float(batches.sizes[client] / batches.sizes.sum()) * 2 * (b @ a).detach()
        seed_globals(int(random.keys(1, "server_update", 0, done + 1)))
        weights, first_factors = folded, [nn.Linear(weight.shape[1], 8, bias=False).weight.data for weight in weights]
    saved = load_file(tmp_path / "ps" / "model.safetensors")
    torch.testing.assert_close([saved[f"base_model.model.{layer}.base_layer.weight"] for layer in (1, 3)], weights, rtol=0, atol=1e-5)
    loss = F.cross_entropy(forward(weights, biases, batches.data.test_x), batches.data.test_y)
    assert events(tmp_path, "evaluation")[-1]["loss"] == pytest.approx(loss.item(), abs=1e-4) and not caveats_in(tmp_path)
    by_hand = 3 * 4 * (64 * 256 + 256 * 10 + 8 * (64 + 256 + 256 + 10))
    assert all(by_hand <= line[name] < 1.01 * by_hand for line in events(tmp_path, "step") for name in ("bytes_in", "bytes_out"))


def test_the_whole_spec_learns(tmp_path):
    assert events(simulate(tmp_path, spec=SPEC), "evaluation")[-1]["top_1"] > 85


def test_the_emulated_gpu_gives_the_losses_of_the_cpu(tmp_path):
    simulate(tmp_path / "cpu", spec=SPEC, overrides=SHORT)
    with emulated_gpu():
        simulate(tmp_path / "gpu", spec=SPEC, overrides=SHORT)
    on_cpu, on_gpu = ([step["loss"] for step in events(tmp_path / each, "step")] for each in ("cpu", "gpu"))
    assert on_gpu == pytest.approx(on_cpu, rel=1e-4)


def test_the_refusal_without_running_buffers_names_them(tmp_path):
    with pytest.raises(Exception, match="frozen") as raised, ungrouped():
        simulate(tmp_path, spec=SPEC, overrides=[*SHORT, "running_buffers=[]"])
    assert "running_buffers: [base_model.model.1.base_layer.weight]" in raised.value.remedy
