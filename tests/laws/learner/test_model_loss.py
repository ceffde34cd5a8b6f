"""`train_step: model_loss` finds the loss in a dict of scalars, in training and in evaluation."""

import logging

import pytest
import torch
from torch import nn

from kuiper.errors import SpecError
from kuiper.tasks.ready_steps import model_loss

BATCH = torch.randn(6, 4, generator=torch.Generator().manual_seed(0))


class Model(nn.Sequential):
    def __init__(self, entries):
        super().__init__(nn.Linear(4, 3), nn.BatchNorm1d(3, momentum=None), nn.Linear(3, 3))
        self.entries = entries

    def parts(self, x):
        return super().forward(x).square().mean(0).unbind()

    def forward(self, x):
        return self.entries(*self.parts(x))


def weighted(a, b, c):
    return a + 0.1 * b


def plain(a, b, c):
    return a + b


CASES = {
    "independent": (lambda a, b, c: {"a": a, "b": b}, plain, "a + b;"),
    "total": (lambda a, b, c: {"a": a, "all": a + 0.1 * b, "b": b}, weighted, "all (without a, b);"),
    "stacked": (lambda a, b, c: {"all": torch.stack([a, b]).sum(), "a": a}, plain, "all (without a);"),
    "weight of zero": (lambda a, b, c: {"all": a + b + 0 * c, "c": c}, plain, "all (without c);"),
    "subtotal": (lambda a, b, c: {"ab": a + 0.1 * b, "b": b, "c": c}, lambda a, b, c: a + 0.1 * b + c, "ab + c (without b);"),
    "detached parts": (lambda a, b, c: {"all": a + 0.1 * b, "a": a.detach(), "b": b.detach()}, weighted, "all (without a, b);"),
    "recomputed part": (lambda a, b, c: {"all": a + 0.1 * b, "a": a, "b": 0.1 * b}, weighted, "all (without a, b);"),
    "named total": (lambda a, b, c: {"Total_Loss": (a * b).sqrt(), "a": 2 * a}, lambda a, b, c: (a * b).sqrt(), "Total_Loss (without a);"),
    "two names": (lambda a, b, c: {"a": a, "again": a, "b": b}, plain, "a + b (without again);"),
    "metric": (lambda a, b, c: {"a": a, "b": b, "accuracy": (c > 0).float()}, plain, "a + b (without accuracy);"),
    "absent loss": (lambda a, b, c: {"a": a, "b": b, "boxes": torch.zeros(())}, plain, "a + b + boxes;"),
    "absent loss of two": (lambda a, b, c: {"a": a, "boxes": torch.zeros(())}, lambda a, b, c: a, "a + boxes;"),
    "empty loss": (lambda a, b, c: {"a": a, "boxes": 0 * b}, lambda a, b, c: a, "a + boxes;"),
    "empty loss and equal ones": (lambda a, b, c: {"a": a, "b": b - b.detach() + a.detach(), "c": 0 * c}, lambda a, b, c: a + b - b.detach() + a.detach(), "a + b + c;"),
}


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("evaluates_first", [False, True])
@pytest.mark.parametrize("case", CASES)
def test_the_loss_counts_each_part_once(case, evaluates_first, caplog):
    caplog.set_level(logging.INFO, "kuiper.inferred")
    entries, expected, described = CASES[case]
    model = Model(entries)
    for training in (not evaluates_first, evaluates_first):
        with torch.set_grad_enabled(training):
            losses = model_loss(model.train(training), BATCH)["loss"], expected(*model.parts(BATCH))
        torch.testing.assert_close(*losses)
        if training:
            torch.testing.assert_close(*(torch.autograd.grad(loss, list(model.parameters())) for loss in losses))
    [message] = caplog.messages
    assert f"the loss is the model's {described}" in message and "under the key `loss`" in message


@pytest.mark.parametrize("derived", [torch.exp, torch.sqrt, torch.neg])
def test_a_score_that_is_computed_from_the_loss_is_not_taken_for_a_total(derived):
    with pytest.raises(SpecError, match="score depends on a"):
        model_loss(Model(lambda a, b, c: {"a": a, "score": derived(a)}), BATCH)


def test_a_loss_that_starts_late_is_trained_on(caplog):
    model = Model(lambda a, b, c: {"a": a, "b": b.detach()})
    model_loss(model, BATCH)
    model.entries = lambda a, b, c: {"a": a, "b": b}
    torch.testing.assert_close(model_loss(model, BATCH)["loss"], plain(*model.parts(BATCH)))
    assert "b now has a gradient" in caplog.text
    model.entries = lambda a, b, c: {"a": a + 0.1 * b, "b": b}
    torch.testing.assert_close(model_loss(model, BATCH)["loss"], weighted(*model.parts(BATCH)))


@pytest.mark.parametrize(("first", "later"), [
    (lambda a, b, c: {"all": a, "b": b}, lambda a, b, c: {"all": a + b, "b": b}),
    (lambda a, b, c: {"all": c - c.detach() + (a + b).detach(), "a": a, "b": b}, lambda a, b, c: {"all": c + 9, "a": a, "b": b}),
], ids=["a term becomes a part", "a sum by coincidence"])
def test_a_later_step_that_contradicts_the_terms_stops_the_job(first, later):
    model = Model(first)
    model_loss(model, BATCH)
    model.entries = later
    with pytest.raises(SpecError, match="(?s)the model's all .*under the key `loss`"):
        model_loss(model, BATCH)


@pytest.mark.parametrize("held", [False, True])
def test_a_model_with_losses_in_training_mode_only_leaves_batchnorm_in_its_mode(held):
    model = Model(lambda a, b, c: {"a": a, "b": b} if model.training else None).eval()
    model[1].activation = nn.Identity()  # as in timm's BatchNormAct2d
    model[1].train(held)
    with torch.no_grad():
        model_loss(model, BATCH)
    assert model[1].training == held
    torch.testing.assert_close(model[1].running_mean, model[0](BATCH).mean(0) * held)


def test_choosing_the_terms_in_evaluation_counts_the_batch_once():
    model = Model(CASES["total"][0]).eval()
    model[1].train()
    with torch.no_grad():
        model_loss(model, BATCH)
    assert model[1].num_batches_tracked == 1
