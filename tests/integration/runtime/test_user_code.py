"""The report of an exception in the user's code: their own frames, and the call that kuiper made."""

import json
import sys
from collections import UserDict
from dataclasses import dataclass
from functools import partial

import numpy as np
import pytest
import torch

from kuiper._base.user_code import call_user, failed_call
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.runtime.trial import trial
from tests.support import forked
from tests.support.jobs import manager, write_spec

LAYERS = """from torch import nn
class Head(nn.Linear):
    def forward(self, x):
        return super().forward(x)
"""
PROJECT = """import sys, torch
from faulty_parts.nets.layers import Head
class Net(torch.nn.Module):
    def __init__(self, inputs=4):
        super().__init__()
        self.head = Head(inputs, 3)
    def forward(self, x):
        return self.head(x)
def data(root="here"):
    part = torch.utils.data.TensorDataset(torch.randn(30, 4), torch.arange(30) % 3)
    return {"here": (part, part)}[root]
def loss(outputs, targets):
    return (outputs - targets).mean()
def optimizer(params, lr):
    return torch.optim.SGD(params, lr=lr, nesterov=True)
def leaves(step, steps):
    return sys.exit(0) if step else 1.0
class Samples(torch.utils.data.Dataset):
    def __len__(self): return 30
    def __getitem__(self, index): return [][index]
def samples(): return Samples(), Samples()
"""
FAULTS = {
    "forward": ("model", {"_target_": "faulty.Net", "inputs": 5}, "RuntimeError", [
        "at faulty_parts/nets/layers.py:4 in forward: return super().forward(x)",
        "at faulty.py:8 in forward: return self.head(x)",
        "kuiper called model: faulty.Net.forward(float32[8, 4])"]),
    "constructor": ("model", {"_target_": "faulty.Net", "inputs": "four"}, "TypeError", [
        "at faulty.py:6 in __init__: self.head = Head(inputs, 3)", "kuiper called faulty.Net(inputs=str)"]),
    "dataset": ("dataset", {"_target_": "faulty.data", "root": "there"}, "KeyError", [
        'at faulty.py:11 in data: return {"here": (part, part)}[root]', "kuiper called faulty.data(root=str)"]),
    "sample": ("dataset", {"_target_": "faulty.samples"}, "SpecError", [
        "at faulty.py:20 in __getitem__: def __getitem__(self, index): return [][index]"]),
    "loss": ("loss", {"_target_": "faulty.loss"}, "RuntimeError", [
        "at faulty.py:13 in loss: return (outputs - targets).mean()", "kuiper called loss: faulty.loss(float32[8, 3], int64[8])"]),
    "optimizer": ("optimizer", {"_target_": "faulty.optimizer", "lr": 0.5}, "ValueError", [
        "at faulty.py:15 in optimizer: return torch.optim.SGD(params, lr=lr, nesterov=True)"]),
}


@pytest.fixture
def write(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "path", list(sys.path))
    (tmp_path / "faulty_parts/nets").mkdir(parents=True)
    (tmp_path / "faulty_parts/nets/layers.py").write_text(LAYERS)
    (tmp_path / "faulty.py").write_text(PROJECT)
    common = {"algorithm": "parameter_server", "num_workers": 1, "batch_size": 8, "steps": 3,
              "model": {"_target_": "faulty.Net"}, "dataset": {"_target_": "faulty.data"}}
    yield lambda **conf: write_spec(tmp_path, "job", common | conf, 0, allow=["faulty"])
    for name in [name for name in sys.modules if name.startswith("faulty")]:
        del sys.modules[name]


@pytest.mark.parametrize("fault", FAULTS)
def test_a_check_and_a_job_show_the_frames_and_the_call(fault, write):
    key, value, kind, expected = FAULTS[fault]
    spec = write(**{key: value})
    [problem] = trial(compose(load(spec, simulate=True), True))["problems"]
    assert problem["key"] == key and "correct the function" not in problem["remedy"]
    folder = forked.Forked(spec, simulate=True).run_dir / "ps"
    report, logged = json.loads((folder / "error.json").read_text()), json.loads((folder / "log").read_text().splitlines()[-1])
    assert report["type"] == kind
    for text in (problem["message"], report["message"], logged["msg"]):
        assert "".join(f"\n  {line}" for line in expected) in text
        assert text.count("\n  at ") == sum(line.startswith("at ") for line in expected)
        assert key != "optimizer" or ("kuiper called optimizer: faulty.optimizer(" in text and "lr=0.5)" in text)


def test_follow_and_status_show_them(write):
    key, value, _, expected = FAULTS["forward"]
    spec = write(**{key: value})
    followed = manager("submit", str(spec), "--simulate", "--follow")
    status = manager("status", "job")
    for shown in (followed.stdout, status.stdout):
        assert all(line in shown for line in expected), shown


def test_an_exit_in_the_users_code_is_a_failure(write):
    job = forked.Forked(write(schedule={"_target_": "faulty.leaves"}), simulate=True)
    assert job.codes == [1] and "at faulty.py:17 in leaves" in (job.run_dir / "ps/error.json").read_text()


def fail(*args, **kwargs):
    raise LookupError("no")


@pytest.mark.parametrize("args, kwargs, shown", [
    ((torch.nn.ReLU(), (torch.ones(32, 64), torch.ones(32).long())), {"node": 3}, "ReLU, (float32[32, 64], int64[32]), node=3"),
    ((UserDict(ids=np.ones((2, 3), "uint8"), text=["private"]),), {}, "{'ids': uint8[2, 3], 'text': [str]}"),
    ((), {"hf_token": "private"}, "hf_token=str"),
    (([0] * 1000, torch.empty(2, device="meta")), {"key": None}, "[0, 0, 0, 0, 0, 0, ... 994 more], float32[2]@meta, key=None"),
])
def test_the_description_of_a_call(args, kwargs, shown):
    with pytest.raises(LookupError) as raised:
        call_user("outer", call_user, "train_step", partial(fail, *args[:1]), *args[1:], **kwargs)
    assert raised.value.args == ("no",)
    assert raised.value.__notes__ == [f"kuiper called train_step: {__name__}.fail({shown})"]


def test_the_exception_survives_what_cannot_be_described_or_annotated():
    @dataclass(frozen=True)
    class Frozen(Exception):
        pass

    def frozen():
        raise Frozen

    cycle = []
    cycle.append(cycle)
    with pytest.raises(Frozen):
        call_user("model", frozen)
    with pytest.raises(LookupError) as raised:
        call_user("model", fail, cycle)
    assert not failed_call(raised.value)
