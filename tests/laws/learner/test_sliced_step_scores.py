"""A pool divides a single test batch also in a job with the user's step, whose loss still sees the whole batch."""

import pytest
import torch
from safetensors.torch import load_file
from torch import nn
from torch.nn import functional as F
from torch.utils.data import TensorDataset

from kuiper.runtime.cores import Cores
from kuiper.tasks._own_step import StepTask
from tests.support.jobs import events, trajectory
from tests.support.simulating import simulate


def data():
    x = torch.randn(457, 16, generator=torch.Generator().manual_seed(0))
    y = x[:, :4].argmax(1)
    return TensorDataset(x[:160], y[:160]), TensorDataset(x[160:], y[160:])


class Net(nn.Module):
    def __init__(self, habit=""):
        super().__init__()
        self.body, self.head, self.habit, self.scale = nn.Linear(16, 16), nn.Linear(16, 4), habit, 1.0

    def forward(self, x):
        if self.habit == "writes inputs" and not self.training:
            x.sub_(0.5)
        hidden = self.body(x).relu()
        if self.habit == "keeps features":
            self.features = hidden
        return self.head(hidden) * self.scale


def across_samples(model, batch):
    logits = model(batch[0])
    return F.cross_entropy(logits, batch[1]) + logits.var(0).sum() + batch[0].mean()


def with_features(model, batch):
    return F.cross_entropy(model(batch[0]), batch[1]) + model.features.mean()


def with_attribute(model, batch):
    model.scale = 2.0
    logits, model.scale = model(batch[0]), 1.0
    return F.cross_entropy(logits, batch[1])


def twice(model, batch):
    return F.cross_entropy(model(batch[0]), batch[1]) + model(-batch[0]).square().mean()


def update(model, batches, optimizer):
    for x, y in batches:
        optimizer.zero_grad()
        F.cross_entropy(model(x), y).backward()
        optimizer.step()


def own(function, **arguments):
    return {"_target_": f"{__name__}.{function.__name__}", **arguments}


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize(("step", "habit", "task", "is_sliced"), [
    (across_samples, "", "classification", True),
    (across_samples, "", None, True),
    (across_samples, "writes inputs", "classification", False),
    (with_features, "keeps features", "classification", False),
    (with_attribute, "", "classification", True),
    (twice, "", "classification", True),
    (update, "", "classification", True),
])
def test_scores_are_those_of_one_process_and_of_a_plain_call(step, habit, task, is_sliced, tmp_path, monkeypatch):
    sliced, with_outputs = [], StepTask.with_outputs
    monkeypatch.setattr(StepTask, "with_outputs", lambda *given: sliced.append(1) or with_outputs(*given))
    conf = {"algorithm": {"fedavg": {"clients_per_round": 2, "local_steps": 2}}, "num_workers": 2, "dataset": own(data), "rounds": 3,
            "model": own(Net, habit=habit), "local_update" if step is update else "train_step": own(step), "eval_interval": 1,
            "self_check": False, **({"task": task} if task else {})}
    alone = simulate(tmp_path / "alone", conf, allow=[__name__])
    pooled = simulate(tmp_path / "pooled", conf | {"pool": 2}, pool=Cores(1), allow=[__name__])
    assert trajectory(pooled) == trajectory(alone) and bool(sliced) == is_sliced

    model, (x, y) = Net(habit).eval(), data()[1].tensors
    model.load_state_dict(load_file(pooled / "ps" / "model.safetensors"))
    with torch.no_grad():
        loss = F.cross_entropy(model(x), y) if step is update else step(model, (x.clone(), y))
    assert events(pooled, "evaluation")[-1]["loss"] == pytest.approx(float(loss), rel=1e-6)
