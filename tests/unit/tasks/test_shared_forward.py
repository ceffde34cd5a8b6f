"""The scores of a `train_step` take one forward pass where that changes nothing, and otherwise two."""

from typing import Any

import pytest
import torch
from torch import nn
from torch.nn import functional as F

from kuiper.tasks._own_step import StepTask
from kuiper.tasks.classification import Classification

PASSES: list[int] = []


class Net(nn.Module):
    """`shift` starts at zero, so that `scale` and `noise` have no effect on the first batch."""

    def __init__(self, noise: bool = False) -> None:
        super().__init__()
        self.linear, self.shift, self.scale, self.noise = nn.Linear(4, 6), nn.Parameter(torch.zeros(6)), 1.0, noise

    def forward(self, x: torch.Tensor, bias: float = 0) -> torch.Tensor:
        PASSES.append(1)
        return self.linear(x) + self.shift * (self.scale + bias + (torch.randn(6) if self.noise else 0))


def plain(model: Net, x: torch.Tensor) -> torch.Tensor:
    return model(x)


def with_attribute(model: Net, x: torch.Tensor) -> torch.Tensor:
    model.scale = -1.0
    outputs, model.scale = model(x), 1.0
    return outputs


def with_weights(model: Net, x: torch.Tensor) -> torch.Tensor:
    model.shift.data.neg_()
    outputs = model(x)
    model.shift.data.neg_()
    return outputs


def with_hook(model: Net, x: torch.Tensor) -> torch.Tensor:
    with model.linear.register_forward_hook(lambda layer, args, output: output - 2 * model.shift):
        return model(x)


def with_autocast(model: Net, x: torch.Tensor) -> torch.Tensor:
    with torch.autocast("cpu", torch.bfloat16):
        return model(x)


STEPS = {
    "plain": (plain, False, 5),
    "writes to the outputs": (lambda model, x: model(x).neg_(), False, 5),
    "a model that draws": (plain, True, 8),
    "other inputs": (lambda model, x: model(x + torch.randn_like(x)), False, 8),
    "writes to the inputs": (lambda model, x: model(x.neg_()), False, 8),
    "other inputs later": (lambda model, x: model(-x if model.shift.any() else x), False, 8),
    "a keyword": (lambda model, x: model(x, bias=-2), False, 8),
    "two calls": (lambda model, x: model(x) + model(-x), False, 12),
    "per sample": (lambda model, x: torch.vmap(lambda sample: model(sample[None])[0])(x), False, 8),
    "forward itself": (lambda model, x: model.forward(x), False, 8),
    **{step.__name__: (step, False, 8) for step in (with_attribute, with_weights, with_hook, with_autocast)},
}


@pytest.mark.parametrize(("outputs", "noise", "passes"), STEPS.values(), ids=STEPS)
@torch.no_grad()
def test_scores_are_those_of_two_passes(outputs: Any, noise: bool, passes: int) -> None:
    torch.manual_seed(0)
    model, x, y = Net(noise).eval(), torch.randn(200, 4), torch.randint(6, (200,))
    task = StepTask(lambda module, batch: F.cross_entropy(outputs(module, batch[0]), batch[1]), Classification("cross_entropy"))
    task._over_batches._is_sum, counted = False, 0  # Finding that out takes two more passes, once.
    for batch in range(4):
        torch.manual_seed(batch)
        expected = (model(x).argmax(1) == y).sum().item(), F.cross_entropy(outputs(model, x.clone()), y).item() * 200
        torch.manual_seed(batch)
        PASSES.clear()
        sums = task.sums(task.forward(model, x), y)
        counted += len(PASSES)
        assert (sums["top_1"], sums["own loss"]) == expected
        model.shift.normal_()
    assert counted == passes and not (model._forward_hooks or model._forward_pre_hooks)


class NormalizesInPlace(nn.Linear):
    def forward(self, x: torch.Tensor) -> torch.Tensor:
        x -= 0.5
        return super().forward(x)


@pytest.mark.parametrize("outputs", [plain, lambda model, x: model(2 * x)], ids=["one pass", "two passes"])
@torch.no_grad()
def test_a_model_that_writes_to_its_input_gets_it_unchanged_in_every_pass(outputs: Any) -> None:
    torch.manual_seed(0)
    model, x, y = NormalizesInPlace(4, 6), torch.randn(200, 4), torch.randint(6, (200,))
    expected = (model(x.clone()).argmax(1) == y).sum().item(), F.cross_entropy(outputs(model, x.clone()), y).item() * 200
    task = StepTask(lambda module, batch: F.cross_entropy(outputs(module, batch[0]), batch[1]), Classification("cross_entropy"))
    for _ in range(3):
        sums = task.sums(task.forward(model, x), y)
        assert (sums["top_1"], sums["own loss"]) == expected
