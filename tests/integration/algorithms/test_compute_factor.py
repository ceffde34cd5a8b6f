"""The virtual clock charges the operations of the user's step. Expected factors follow from its rule: forward 1, backward 2."""

import copy

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional as F

import kuiper
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.results.caveats import caveats_in
from tests.support import forked
from tests.support.jobs import events, write_spec
from tests.support.simulating import simulate

ALLOW = [__name__]
JOB = {"num_workers": 3, "batch_size": 8, "model": "mlp", "task": "classification", "clock": "virtual", "rounds": 2, "eval_interval": 1,
       "dataset": {"synthetic": {"samples": 96, "test_samples": 16}}, "algorithm": {"fedavg": {"clients_per_round": 3, "local_steps": 4}}}
ROUND = 4 * 3 * 8 / 1000
"""The seconds of a plain round."""


def teacher(model, batch, global_model, passes=1, inference=False):
    with torch.inference_mode() if inference else torch.no_grad():
        for _ in range(passes):
            global_model(batch[0])
    return F.cross_entropy(model(batch[0]), batch[1])


def compiled(model, batch):
    return F.cross_entropy(torch.compile(model, backend="eager")(batch[0]), batch[1])


def sam(model, batch):
    F.cross_entropy(model(batch[0]), batch[1]).backward()
    model.zero_grad()
    return F.cross_entropy(model(batch[0]), batch[1])


def previous(model, batches, optimizer, state):
    for x, y in batches:
        if "previous" in state:
            with torch.no_grad():
                torch.func.functional_call(model, state["previous"], x)
        optimizer.zero_grad()
        F.cross_entropy(model(x), y).backward()
        optimizer.step()
    state["previous"] = copy.deepcopy(model.state_dict())


class Previous:
    def __init__(self):
        self.model = None

    def __call__(self, model, batch):
        with torch.no_grad():
            shift = 0 if self.model is None else self.model(batch[0])
        self.model = copy.deepcopy(model)
        return F.cross_entropy(model(batch[0]) + shift, batch[1])


class Net(nn.Module):
    """Without a linear head, so that only the layer in question has operations."""

    def __init__(self, kind):
        super().__init__()
        self.kind, self.scale = kind, nn.Parameter(torch.ones(10))
        self.attention, self.lstm = nn.TransformerEncoderLayer(10, 2, 16, 0.0, batch_first=True), nn.LSTM(10, 10, batch_first=True)

    def forward(self, x):
        x = x.reshape(len(x), 2, 10) * self.scale
        return (self.attention(x) if self.kind == "attention" else self.lstm(x)[0] if self.kind == "lstm" else x).mean(1)


def net(shape, classes, kind):
    return Net(kind)


def own(function, key="train_step", **arguments):
    return {key: {"_target_": f"{__name__}.{function}", **arguments}}


def model(kind):
    return {"model": {"_target_": f"{__name__}.net", "kind": kind}}


def clock(run_dir):
    return [step["clock"] for step in events(run_dir, "step")]


@pytest.mark.quick(rows=2)
@pytest.mark.parametrize("settings, factor", [
    (own("teacher", passes=9), 4), (own("teacher", passes=0), 1), (own("teacher"), 1.33), (own("teacher", inference=True), 1.33), (own("sam"), 2),
    (own("teacher") | model("attention"), 1.33), (own("teacher") | model("lstm"), 1.33), (own("sam") | {"grad_accumulation": 2, "batch_size": 4}, 2),
    (own("previous", "local_update"), 1.33), (own("Previous"), 1.33), (own("compiled"), 1),
])
def test_a_step_is_charged_its_passes(tmp_path, settings, factor):
    simulate(tmp_path, JOB | settings, allow=ALLOW)
    assert clock(tmp_path) == pytest.approx(ROUND * factor * np.arange(1, 3))
    assert kuiper.load(tmp_path)[0].conditions["compute_factor"] == factor and not caveats_in(tmp_path)


@pytest.mark.parametrize("algorithm", [
    {"algorithm": {"fedavg": {"clients_per_round": 3, "local_steps": 4}}, "deadline": 0.25},
    {"algorithm": "all_reduce", "steps": 3, "rounds": None}, {"algorithm": "d_psgd", "topology": "ring", "steps": 3, "rounds": None},
])
def test_two_passes_take_as_long_as_one_on_devices_of_half_the_speed(tmp_path, algorithm):
    twice = simulate(tmp_path / "twice", JOB | algorithm | own("sam") | {"devices": "lognormal"}, allow=ALLOW)
    slow = simulate(tmp_path / "slow", JOB | algorithm | {"devices": {"lognormal": {"ms_per_sample": 2}}})
    assert [(each["clock"], each.get("clients")) for each in events(twice, "step")] == [(each["clock"], each.get("clients")) for each in events(slow, "step")]


def test_real_processes_are_charged_alike(tmp_path):
    assert clock(forked.follow(write_spec(tmp_path, "real", JOB | own("sam"), 2, allow=ALLOW))) == pytest.approx([2 * ROUND, 4 * ROUND])


@pytest.mark.parametrize("kind, factors, best", [("attention", ["1", "2"], [True, False]), ("none", ["1", "unknown"], [False, False])])
def test_the_set_up_shows_the_factor_and_times_without_one_are_not_ranked(tmp_path, kind, factors, best):
    runs = kuiper.load(*(simulate(tmp_path / name, JOB | model(kind) | step, allow=ALLOW) for name, step in (("a", {}), ("b", own("sam")))))
    grid, times = kuiper.table(runs, value="setup").grid(), kuiper.table(runs, value="clock")
    assert [row[grid.header.index("compute factor")][0] for row in grid.rows] == factors
    assert [entry.best for entry in times.cells.values()] == best
    assert "counted" not in str(kuiper.table(runs))


def test_the_replay_of_an_earlier_run_keeps_its_times_and_says_so(tmp_path):
    config = compose(load(write_spec(tmp_path, "job", JOB | own("sam"), 0, allow=ALLOW), simulate=True), True, "run")
    del config["job"]["work_rule"]
    old = simulate(tmp_path / "old", config=config)
    assert clock(old) == pytest.approx([ROUND, 2 * ROUND])
    assert [note.code for note in kuiper.load(old).notes] == ["computation not counted"]
