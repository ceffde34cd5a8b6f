"""Undefined scores are left out of means and counted. scikit-learn gives the expected values."""

import importlib
import math
import shutil
import sys

import numpy as np
import pytest
import torch
from safetensors.torch import load_file
from sklearn import metrics as sk

from kuiper._base.score.undefined import mean_of_defined
from kuiper.data import IGNORED
from kuiper.learner.evaluation.user_metrics import UserMetrics
from kuiper.models._torchvision import import_torchvision
from kuiper.tasks import Language, Tagging
from kuiper.tasks.segmentation import Segmentation
from tests.integration import uneven_clients as mine
from tests.support.jobs import events
from tests.support.simulating import simulate

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")


def own(function, **parameters):
    return {"_target_": f"uneven_clients.{function}", **parameters}


def binary(name, **parameters):
    return {"_target_": f"torchmetrics.{name}", "task": "binary", **parameters}


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Run a job, and return its last evaluation and a function from a test set to its labels and logits."""
    monkeypatch.setattr(sys, "path", list(sys.path))
    shutil.copy(mine.__file__, tmp_path)

    def run(**conf):
        common = {"algorithm": {"fedavg": {"clients_per_round": 3, "local_steps": 5}}, "num_workers": 3, "rounds": 2,
                  "eval_interval": 1, "batch_size": 8, "optimizer": {"sgd": {"lr": 0.3}}, "model": own("linear"), "task": "binary"}
        simulate(tmp_path, common | conf, allow=["uneven_clients", "torchmetrics", "sklearn"])
        model = mine.linear().requires_grad_(False)
        model.load_state_dict(load_file(tmp_path / "ps" / "model.safetensors"))
        return events(tmp_path, "evaluation")[-1], lambda data: (data.tensors[1], model(data.tensors[0]).diff()[:, 0])

    return run


def test_a_client_without_positives_is_left_out_where_a_score_needs_them(run):
    metrics = {"roc": binary("AUROC"), "recall": binary("Recall"), "specificity": binary("Specificity"), "own_f1": own("own_f1"),
               "ap": {"_target_": "sklearn.metrics.average_precision_score"}, "positives": own("positives"),
               "stated": binary("Recall", zero_division=0)}
    last, scored = run(client_dataset=own("client"), metrics=metrics, scores=["per_class", "nodes"], primary_metric="auc")
    sets = [scored(mine.held_out(client)) for client in range(3)]
    f1, auc, ap, recall = (np.mean([score(y, z if ranks else z > 0) for y, z in sets[:2]]) for score, ranks in
                           ((sk.f1_score, 0), (sk.roc_auc_score, 1), (sk.average_precision_score, 1), (sk.recall_score, 0)))
    defined_at_two = {"f1": f1, "own_f1": f1, "auc": auc, "roc": auc, "ap": ap, "recall": recall}
    expected = defined_at_two | {"stated": recall * 2 / 3, "positives": 20 / 3, "nodes_mean": auc, "nodes_scored": 2,
                                 "specificity": np.mean([sk.recall_score(y, z > 0, pos_label=0) for y, z in sets])}
    assert {name: last[name] for name in expected} == pytest.approx(expected) and 0.5 < f1 < 1
    counts = {name.removesuffix("_left_out"): value for name, value in last.items() if name.endswith("_left_out")}
    means = [f"nodes_mean_{name}" for name in defined_at_two]
    assert counts == dict.fromkeys([*defined_at_two, *means], 1) | {"per_class": [0, 1], "nodes": 1}


@pytest.mark.parametrize("key, count", [("client_dataset", "clients_left_out"), ("dataset", "nodes_left_out")])
def test_a_client_without_a_test_set_is_named_and_counted(run, caplog, key, count):
    conf = {"client_dataset": own("client", untested=[1, 2])} if key == "client_dataset" else {
        "dataset": own("together", untested=[1, 2]), "partition": "natural"}
    last, scored = run(scores=["nodes"], **conf)
    y, z = scored(mine.held_out(0))
    assert last[count] == 2 and last["nodes_mean"] == last["top_1"] == pytest.approx(100 * sk.accuracy_score(y, z > 0))
    assert sum("2 of 3 clients, which have no test samples: 1, 2" in line for line in caplog.messages) == 1


@pytest.mark.parametrize("algorithm", ["fedavg", "ditto"])
def test_the_spread_over_nodes_leaves_out_an_undefined_score(run, algorithm):
    last, scored = run(dataset=own("together"), partition="natural", scores=["nodes"], primary_metric="auc",
                       algorithm={algorithm: {"clients_per_round": 3}})
    assert (last["nodes_scored"], last["nodes_left_out"]) == (2, 1) and last["nodes_worst"] > 0.5
    if algorithm == "fedavg":
        each = [sk.roc_auc_score(*scored(mine.held_out(client))) for client in range(2)]
        assert [last["nodes_weighted_mean"], last["nodes_worst"], last["nodes_std"]] == pytest.approx([np.mean(each), min(each), np.std(each)])


@pytest.mark.parametrize("conf", [{"client_dataset": own("client")}, {"dataset": own("together"), "partition": "natural"}])
def test_a_diverged_model_is_not_left_out(run, conf):
    last, _ = run(scores=["nodes"], primary_metric="auc", num_byzantine=1, byzantine=[2], attack="nan", **conf)
    assert last["nodes_mean"] is None and last["nodes_scored"] == 2 and "nodes_left_out" not in last


def test_one_diverged_model_makes_a_mean_nan():
    assert math.isnan(mean_of_defined([{"loss": 1.0, "auc": 0.5}, {"loss": math.nan, "auc": math.nan}])["auc"])


@pytest.mark.parametrize("task, outputs, counted, ignored", [
    (Language(), torch.zeros(1, 2, 3), torch.zeros(1, 2).long(), torch.full((1, 2), IGNORED)),
    (Segmentation(), torch.zeros(1, 3, 2), torch.zeros(1, 2).long(), torch.full((1, 2), IGNORED)),
    (Tagging(), torch.tensor([[1.0, 0.0]]), torch.tensor([[1.0, 0.0]]), torch.zeros(1, 2)),
])
def test_a_set_in_which_no_target_counts_is_left_out(task, outputs, counted, ignored):
    mean = mean_of_defined([task.scores(task.sums(outputs, targets)) for targets in (counted, ignored)])
    assert (mean["top_1"], mean["top_1_left_out"]) == (100, 1)


@pytest.fixture
def torchmetrics():
    import_torchvision()  # torchmetrics imports it
    return importlib.import_module("torchmetrics")


def computed(metric, outputs, targets):
    metrics = UserMetrics(None, {"m": metric})
    for batch in zip(outputs.split(16), targets.split(16), strict=True):
        metrics.update(*batch)
    return metrics.compute()


@pytest.mark.parametrize("present", [[0, 1, 2, 3, 4], [0, 2, 3]])
def test_a_macro_average_leaves_out_the_classes_that_a_set_lacks(torchmetrics, present, caplog):
    generator = torch.Generator().manual_seed(0)
    y = torch.tensor(present).repeat(20)
    z = torch.randn(len(y), 5, generator=generator) + torch.eye(5)[y]
    z[:, 3] -= 9  # Class 3 is never predicted, which still counts as a precision of 0.
    p, options = z.softmax(1), {"task": "multiclass", "num_classes": 5, "average": "macro"}
    expected = {
        "Accuracy": sk.balanced_accuracy_score(y, z.argmax(1)),
        "Recall": sk.recall_score(y, z.argmax(1), labels=present, average="macro"),
        "Precision": sk.precision_score(y, z.argmax(1), average="macro", zero_division=0),
        "F1Score": sk.f1_score(y, z.argmax(1), average="macro"),
        "AUROC": np.mean([sk.roc_auc_score(y == one, p[:, one]) for one in present]),
        "AveragePrecision": np.mean([sk.average_precision_score(y == one, p[:, one]) for one in present]),
    }
    made = lambda: {name: getattr(torchmetrics, name)(**options) for name in expected}
    assert {name: computed(metric, z, y)["m"] for name, metric in made().items()} == pytest.approx(expected, rel=1e-5)
    assert any("leaves out 2 classes" in line for line in caplog.messages) == (len(present) == 3)
    together = computed(torchmetrics.MetricCollection(made()), z, y)
    assert together == pytest.approx({f"m_{name}": value for name, value in expected.items()}, rel=1e-5)
    tags = torch.eye(5)[y].long()
    assert computed(torchmetrics.AUROC("multilabel", num_labels=5), p, tags)["m"] == pytest.approx(expected["AUROC"])


@pytest.mark.parametrize("name, score", [("F1Score", sk.f1_score), ("Precision", sk.precision_score), ("Recall", sk.recall_score)])
def test_only_a_ratio_of_zeros_is_undefined(torchmetrics, name, score):
    for y in ([0, 0], [0, 1], [1, 1]):
        for predicted in ([0, 0], [0, 1], [1, 0], [1, 1]):
            found = computed(getattr(torchmetrics, name)("binary"), 4.0 * torch.tensor(predicted) - 2, torch.tensor(y))["m"]
            assert found == pytest.approx(score(y, predicted, zero_division=np.nan), nan_ok=True)


@pytest.mark.parametrize("positive", [0, 1])
def test_the_positive_class_applies_to_every_metric(run, positive):
    metrics = {"tm_f1": binary("F1Score"), "own_f1": own("own_f1"), "ap": {"_target_": "sklearn.metrics.average_precision_score"}}
    last, scored = run(dataset=own("skewed", positives=140), task={"binary": {"positive": positive}}, metrics=metrics, scores=["confusion"])
    y, z = scored(mine.skewed(140)[1])
    f1, ap = sk.f1_score(y, z > 0, pos_label=positive), sk.average_precision_score(y, z if positive else -z, pos_label=positive)
    assert [last[name] for name in ("f1", "tm_f1", "own_f1", "ap")] == pytest.approx([f1, f1, f1, ap])
    assert last["confusion"] == sk.confusion_matrix(y, z > 0).tolist()
