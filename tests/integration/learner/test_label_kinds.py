"""Masks for one output channel, and tags that are integers. A plain loop scores the saved model."""


import pytest
import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import DataLoader, TensorDataset

from kuiper.analysis.saved_model import load
from kuiper.errors import KuiperError
from tests.support.jobs import events
from tests.support.simulating import simulate


def fn(name, **arguments):
    return {"_target_": f"{__name__}.{name}", **arguments}


def run(folder, conf):
    job = {"algorithm": {"fedavg": {"clients_per_round": 2, "overcommit": 1}}, "num_workers": 2, "batch_size": 8, "rounds": 2}
    return simulate(folder, job | conf, allow=[__name__])


def masks(void=False):
    generator = torch.Generator().manual_seed(0)
    mask = torch.randint(2, (48, 4, 4), generator=generator)
    image = mask[:, None] + 0.5 * torch.randn(48, 1, 4, 4, generator=generator)
    if void:
        mask[:, 0] = 255
    return TensorDataset(image[:32], mask[:32]), TensorDataset(image[32:], mask[32:])


def one_channel(sigmoid=False, weight=2.0, bias=-1.0):
    layer = nn.Conv2d(1, 1, 1)
    nn.init.constant_(layer.weight, weight), nn.init.constant_(layer.bias, bias)
    return nn.Sequential(layer, nn.Sigmoid()) if sigmoid else layer


def of_logits(outputs, targets):
    return F.binary_cross_entropy_with_logits(outputs[:, 0], targets.float())


def dice(outputs, targets):
    probabilities = outputs[:, 0].sigmoid()
    return 1 - 2 * (probabilities * targets).sum() / (probabilities.sum() + targets.sum())


def mask_step(model, batch):
    return of_logits(model(batch[0]), batch[1])


def sigmoid_client(model, batches, optimizer):
    for x, y in batches:
        optimizer.zero_grad()
        F.binary_cross_entropy(model(x)[:, 0], y.float()).backward()
        optimizer.step()


MASKS = {"dataset": fn("masks"), "model": fn("one_channel"), "task": "segmentation"}
SIGMOID = {"model": fn("one_channel", sigmoid=True)}
SMALL_LOGITS = {"model": fn("one_channel", weight=0.1, bias=0.4), "optimizer": {"sgd": {"lr": 0.001}}}


@pytest.mark.parametrize("conf", [
    {}, {"engine": "batched"}, {"loss": fn("of_logits")}, {"loss": fn("dice")}, {"train_step": fn("mask_step")},
    {"loss": {"_target_": "torch.nn.BCEWithLogitsLoss"}},
    SIGMOID | {"loss": {"_target_": "torch.nn.BCELoss"}}, SIGMOID | {"local_update": fn("sigmoid_client")},
    SMALL_LOGITS, SMALL_LOGITS | {"loss": fn("of_logits")}, SMALL_LOGITS | {"train_step": fn("mask_step")},
    {"dataset": fn("masks", void=True), "task": {"segmentation": {"ignore_index": 255}}},
])
def test_one_channel_is_scored_by_a_threshold(tmp_path, conf):
    conf = MASKS | conf
    last = events(run_dir := run(tmp_path, conf), "evaluation")[-1]
    [(x, y)] = DataLoader(masks(conf["dataset"].get("void"))[1], 16)
    outputs = load(run_dir, [__name__])(x)[:, 0].detach()
    probabilities, y = (outputs if conf["model"].get("sigmoid") else outputs.sigmoid())[y != 255], y[y != 255]
    predicted = (probabilities > 0.5).long()
    ious = [((predicted == each) & (y == each)).sum() / ((predicted == each) | (y == each)).sum() for each in (0, 1)]
    assert last["mean_iou"] == pytest.approx(50 * sum(ious).item())
    assert last["top_1"] == pytest.approx(100 * (predicted == y).double().mean().item())
    if conf.get("loss") != fn("dice"):
        assert last["loss"] == pytest.approx(F.binary_cross_entropy(probabilities, y.float()).item(), rel=1e-5)


@pytest.mark.parametrize("conf, message", [
    ({"task": {"segmentation": {"ignore_index": 1}}}, "ignore_index.*one output channel"),
    ({"loss": {"_target_": "torch.nn.CrossEntropyLoss"}}, "loss.*one channel"),
])
def test_settings_that_leave_one_class_are_refused(tmp_path, conf, message):
    with pytest.raises(KuiperError, match=message):
        run(tmp_path, MASKS | conf)


def tags(dtype):
    x = torch.randn(80, 6, generator=torch.Generator().manual_seed(0))
    y = (x[:, :4] > 0).to(getattr(torch, dtype))
    return TensorDataset(x[:50], y[:50]), TensorDataset(x[50:], y[50:])


def site_tags(client, dtype):
    return tags(dtype)


def tag_step(model, batch):
    return F.binary_cross_entropy_with_logits(model(batch[0]), batch[1].float())


F1 = {"_target_": "torchmetrics.F1Score", "task": "multilabel", "num_labels": 4}


@pytest.mark.parametrize("dtype", ["int64", "uint8", "bool"])
@pytest.mark.parametrize("conf", [
    {}, {"engine": "batched"}, {"loss": {"_target_": "torch.nn.BCEWithLogitsLoss"}}, {"train_step": fn("tag_step")},
    {"metrics": {"f1": F1}, "client_holdout": 0.25, "validation": 0.1}, {"client_dataset": "site_tags"},
])
def test_integer_tags_give_the_results_of_floats(tmp_path, dtype, conf):
    def last(dtype):
        data = {"client_dataset": fn("site_tags", dtype=dtype)} if "client_dataset" in conf else {"dataset": fn("tags", dtype=dtype)}
        job = {"algorithm": {"fedavg": {"clients_per_round": 2, "overcommit": 1}}, "num_workers": 2, "batch_size": 8, "rounds": 2}
        run_dir = simulate(tmp_path / dtype, job | {"model": "mlp", "task": "tagging"} | conf | data, allow=[__name__, "torchmetrics"])
        return {name: value for name, value in events(run_dir, "evaluation")[-1].items() if name not in ("time", "wall", "phases")}

    scores = last(dtype)
    assert scores == last("float32")
    [(x, y)] = DataLoader(tags("float32")[1], 30)
    assert scores["loss"] == pytest.approx(F.binary_cross_entropy_with_logits(load(tmp_path / dtype)(x), y).item(), rel=1e-5)
