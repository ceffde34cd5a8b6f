"""Test scores are those of the whole set in plain PyTorch, whatever the loss ignores and however it reduces a batch."""

import pytest
import torch
from safetensors.torch import load_file
from torch import nn
from torch.nn import functional as F
from torch.utils.data import TensorDataset

from kuiper.errors import SpecError
from kuiper.results.corrections import StoredRun, faults_of
from tests.support.jobs import events
from tests.support.simulating import simulate

WEIGHTS = [1.0, 5.0, 0.2]


def arrays(void):
    generator = torch.Generator().manual_seed(0)
    x = torch.randn(160, 4, generator=generator)
    y = x[:, :3].argmax(1)
    if void is not None:
        y[1::3] = y[107:121] = void  # One evaluation batch of 7 has no label at all.
    return x, y


def data(void):
    x, y = arrays(void)
    return TensorDataset(x[:100], y[:100]), TensorDataset(x[100:], y[100:])


def net():
    return nn.Linear(4, 3)


def loss(outputs, targets, void, summed, weighted):
    weight = torch.tensor(WEIGHTS) if weighted else None
    if summed:
        return F.cross_entropy(outputs, targets, reduction="none").sum()
    return F.cross_entropy(outputs, targets, weight, ignore_index=-100 if void is None else void)


def step(model, batch, void, summed, weighted):
    return loss(model(batch[0]), batch[1], void, summed, weighted)


def accuracy(predictions, targets):
    return 100 * (predictions.argmax(1) == targets).float().mean()


def own(function, **arguments):
    return {"_target_": f"{__name__}.{function.__name__}", **arguments}


def last_scores(folder, void, conf):
    """Return the last evaluation of a job, and the saved model's outputs with the labels of the test set."""
    job = {"dataset": own(data, void=void), "model": own(net), "algorithm": "parameter_server", "num_workers": 2, "steps": 3}
    simulate(folder, job | {"task": "classification", "eval_batch_size": 7, "batch_size": 16} | conf, allow=[__name__])
    model, (x, y) = net(), arrays(void)
    model.load_state_dict(load_file(folder / "ps/model.safetensors"))
    return events(folder, "evaluation")[-1], model(x[100:]).detach(), y[100:]


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("key", ["loss", "train_step"])
@pytest.mark.parametrize(("void", "summed", "weighted"), [
    (-100, False, False), (-1, False, False), (0, False, False), (None, True, False), (None, False, True), (-100, False, True)])
def test_scores_of_the_users_loss(key, void, summed, weighted, tmp_path):
    function = own(loss if key == "loss" else step, void=void, summed=summed, weighted=weighted)
    scores, outputs, y = last_scores(tmp_path, void, {key: function})
    counted = y != (-100 if void is None else void)
    assert scores["top_1"] == pytest.approx(accuracy(outputs[counted], y[counted]).item())
    assert scores["loss"] == pytest.approx(loss(outputs, y, void, summed, weighted).item() / (len(y) if summed else 1), rel=1e-5)


def masked(outputs, targets):
    counted = targets >= 0
    return (F.cross_entropy(outputs, targets.clamp(min=0), reduction="none") * counted).sum() / counted.sum()


def renumbered(outputs, targets):
    return F.cross_entropy(outputs, (targets + 1) // 2)


def hinge(outputs, targets):
    return F.relu(1 - targets * (outputs[:, 1] - outputs[:, 0])).mean()


def step_with(model, batch, name):
    return globals()[name](model(batch[0]), batch[1])


def with_loss(key, function):
    return {key: own(function) if key == "loss" else own(step_with, name=function.__name__)}


@pytest.mark.parametrize("key", ["loss", "train_step"])
def test_a_negative_label_that_the_loss_masks_is_left_out(key, tmp_path):
    scores, outputs, y = last_scores(tmp_path, -1, with_loss(key, masked))
    assert scores["top_1"] == pytest.approx(accuracy(outputs[y >= 0], y[y >= 0]).item())


@pytest.mark.parametrize("key", ["loss", "train_step"])
@pytest.mark.parametrize("function", [renumbered, hinge])
def test_a_negative_label_that_the_loss_learns_is_refused(key, function, tmp_path):
    with pytest.RaisesGroup(pytest.RaisesExc(SpecError, match="(?s)dataset.*label -1.*from 0"), allow_unwrapped=True):
        last_scores(tmp_path, -1, with_loss(key, function))


@pytest.mark.quick
def test_scores_of_the_built_in_loss(tmp_path):
    scores, outputs, y = last_scores(tmp_path, -100, {"metrics": {"own": own(accuracy)}, "scores": ["confusion"]})
    expected = accuracy(outputs[y >= 0], y[y >= 0]).item()
    assert (scores["top_1"], scores["own"]) == pytest.approx((expected, expected))
    assert scores["loss"] == pytest.approx(F.cross_entropy(outputs, y).item(), rel=1e-5)
    assert sum(map(sum, scores["confusion"])) == (y >= 0).sum()


@pytest.mark.parametrize("engine", ["sequential", "batched"])
def test_a_built_in_model_trains_without_the_ignored_labels(engine, tmp_path):
    job = {"dataset": own(data, void=-100), "model": "mlp", "algorithm": "parameter_server", "num_workers": 2, "steps": 3, "engine": engine}
    built_in, expected = (
        load_file(simulate(tmp_path / name, job | more, allow=[__name__]) / "ps/model.safetensors")
        for name, more in (("built-in", {}), ("torch", {"loss": {"_target_": "torch.nn.CrossEntropyLoss"}, "engine": "sequential"}))
    )
    torch.testing.assert_close(built_in, expected)


@pytest.mark.parametrize(("source", "subject"), [
    ("y[::3] = -100", "labels"), ("F.cross_entropy(outputs, y, reduction='sum')", "test loss"), ("F.cross_entropy(outputs, y)", "")])
def test_an_earlier_run_is_marked_if_its_code_may_ignore_labels_or_sum(source, subject, tmp_path):
    run_dir, copy = tmp_path / "logs/job/run", tmp_path / "logs/.code/abc/spec"
    run_dir.mkdir(parents=True), copy.mkdir(parents=True)
    (run_dir / "code.json").write_text('{"digest": "abc"}')
    (copy / "mine.py").write_text(source)
    conf = {"task": {"_name_": "classification"}, "loss": {"_target_": "mine.loss"}}
    faults = faults_of(StoredRun(run_dir, {"job": {"rules": "0.11.0"}, "conf": conf}))
    assert [subject in each.correction.subject for each in faults] == [True] * bool(subject)
