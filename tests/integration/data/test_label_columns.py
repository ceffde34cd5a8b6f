"""Classification takes labels of shape (N, 1), as MedMNIST has them."""

import pytest
import torch
from safetensors.torch import load_file
from torch import nn
from torch.nn import functional as F
from torch.utils.data import DataLoader, TensorDataset

from tests.support.jobs import events
from tests.support.simulating import simulate


def data(column):
    x = torch.rand(160, 1, 8, 8, generator=torch.Generator().manual_seed(0))
    y = x[:, 0, 0, :3].argmax(1, keepdim=column)
    return TensorDataset(x[:120], y[:120]), TensorDataset(x[120:], y[120:])


def model():
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 3))


def client(model, batches, local_data):
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    for x, y in DataLoader(local_data, 10):
        optimizer.zero_grad()
        F.cross_entropy(model(x), y.squeeze(1)).backward()
        optimizer.step()


def run(folder, column, conf):
    base = {
        "dataset": {"_target_": f"{__name__}.data", "column": column},
        "model": {"_target_": f"{__name__}.model"},
        "task": "classification",
        "algorithm": {"fedavg": {"clients_per_round": 3, "overcommit": 1}},
        "num_workers": 3,
        "batch_size": 10,
        "rounds": 2,
    }
    last = events(simulate(folder, base | conf, allow=[__name__, "torchmetrics"]), "evaluation")[-1]
    return {name: value for name, value in last.items() if name not in ("time", "wall", "phases")}


def test_own_code_gets_the_column_and_the_scores_are_those_of_pytorch(tmp_path):
    scores = run(tmp_path, True, {"local_update": {"_target_": f"{__name__}.client"}})
    trained, (x, y) = model(), data(False)[1].tensors
    trained.load_state_dict(load_file(tmp_path / "ps" / "model.safetensors"))
    assert scores["top_1"] == pytest.approx(100 * (trained(x).argmax(1) == y).float().mean().item())
    assert scores["loss"] == pytest.approx(F.cross_entropy(trained(x), y).item())


@pytest.mark.parametrize(
    "conf",
    [
        {"partition": "dirichlet", "scores": ["per_class", "confusion"], "validation": 0.1},
        {"engine": "batched", "loss": "mse"},
        {"engine": "sequential", "client_holdout": 0.25},
        {"model": "mlp", "scores": ["nodes"]},
        {"loss": {"_target_": "torch.nn.CrossEntropyLoss"}},
        {"label_noise": {"rate": 0.5}},
        {"attack": "label_flip", "num_byzantine": 1},
        {"attack": "backdoor", "num_byzantine": 1},
    ],
)
def test_a_column_gives_the_results_of_flat_labels(tmp_path, conf):
    assert run(tmp_path / "column", True, conf) == run(tmp_path / "flat", False, conf)


def for_flat(predictions, targets):
    return (predictions.argmax(1) == targets).float().mean()


def top_1_of_manual(predictions, targets):
    return (predictions.topk(1).indices == targets[:, None]).any(1).float().mean()


def squeezing(predictions, targets):
    return for_flat(predictions, targets.squeeze(1))


def flattening(predictions, targets):
    return for_flat(predictions, targets.view(-1))


def for_column(predictions, targets):
    return (predictions.argmax(1, keepdim=True) == targets).float().mean()


def with_numpy(y_true, y_score):
    return (y_score.numpy().argmax(1) == y_true.numpy()).mean()


def test_metrics_for_either_shape_give_the_accuracy(tmp_path):
    functions = for_flat, top_1_of_manual, squeezing, flattening, for_column, with_numpy
    metrics = {each.__name__: {"_target_": f"{__name__}.{each.__name__}"} for each in functions}
    metrics["micro_f1"] = {"_target_": "torchmetrics.F1Score", "task": "multiclass", "num_classes": 3, "average": "micro"}
    scores = run(tmp_path, True, {"metrics": metrics, "eval_batch_size": 13, "rounds": 10, "optimizer": {"sgd": {"lr": 0.5}}})
    trained, [(x, y)] = model(), DataLoader(data(False)[1], 40)
    trained.load_state_dict(load_file(tmp_path / "ps" / "model.safetensors"))
    accuracy = (trained(x).argmax(1) == y).float().mean().item()
    assert accuracy > 0.5 and {name: scores[name] for name in metrics} == pytest.approx(dict.fromkeys(metrics, accuracy))


def two_classes(column):
    return tuple(TensorDataset(part.tensors[0], (part.tensors[1] > 0).float()) for part in data(column))


def one_logit():
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 1))


def binary_for_flat(predictions, targets):
    return ((predictions.flatten() > 0) == targets).float().mean()


def binary_for_column(predictions, targets):
    return ((predictions.view(-1, 1) > 0) == targets).float().mean()


def binary_squeezing(predictions, targets):
    return ((predictions.squeeze(1) > 0) == targets[:, 0]).float().mean()


def test_binary_metrics_for_either_shape_give_the_accuracy(tmp_path):
    metrics = {each.__name__: {"_target_": f"{__name__}.{each.__name__}"} for each in (binary_for_flat, binary_for_column, binary_squeezing)}
    job = {"dataset": {"_target_": f"{__name__}.two_classes", "column": True}, "model": {"_target_": f"{__name__}.one_logit"}}
    scores = run(tmp_path, True, job | {"task": "binary", "metrics": metrics, "rounds": 10, "optimizer": {"sgd": {"lr": 0.2}}})
    trained, [(x, y)] = one_logit(), DataLoader(two_classes(False)[1], 40)
    trained.load_state_dict(load_file(tmp_path / "ps" / "model.safetensors"))
    predicted = trained(x)[:, 0] > 0
    assert 0 < predicted.sum() < 40
    assert {name: scores[name] for name in metrics} == pytest.approx(dict.fromkeys(metrics, (predicted == y).float().mean().item()))
