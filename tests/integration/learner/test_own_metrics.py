"""`evaluate`, `metrics` and `primary_metric`, the binary task, soft labels and ignored positions, against scikit-learn."""

import json
import math
import shutil
import sys

import numpy as np
import pytest
import torch
from safetensors.torch import load_file
from sklearn import metrics as sk
from torch.nn import functional as F

from kuiper.analysis.cells import cells
from kuiper.analysis.labels import labels
from kuiper.analysis.report.content import compose as compose_report
from kuiper.analysis.runs import load_runs
from kuiper.analysis.study import Runs
from kuiper.analysis.tuning import choose
from kuiper.config.compose import compose, dump, problems
from kuiper.config.load import load
from kuiper.data import Dataset
from kuiper.data.class_labels import with_class_labels
from kuiper.display.output import evaluation_text
from kuiper.errors import SpecError
from kuiper.kinds.training.criterion import refuse_blind_choice
from kuiper.record.perf import load_perf
from kuiper.record.trackers.points import PointReader
from kuiper.runtime.process import Process
from kuiper.runtime.trial import trial
from kuiper.tasks import Binary, Classification
from tests.laws import own_metrics as mine
from tests.support.building import PartBuilder
from tests.support.curves import time_to_accuracy
from tests.support.jobs import events, write_spec


def own(function, **parameters):
    return {"_target_": f"own_metrics.{function}", **parameters}


F1 = {"_target_": "torchmetrics.F1Score", "task": "multiclass", "num_classes": 10, "average": "macro"}
BCE = {"_target_": "torch.nn.BCEWithLogitsLoss"}
ROUNDS = {"algorithm": "fedavg", "algorithm.clients_per_round": 4, "num_workers": 4, "steps": None, "rounds": 2}
(TRAIN_X, TRAIN_Y), (TEST_X, TEST_Y) = mine.parts()


@pytest.fixture(autouse=True)
def own_import_path(monkeypatch):
    monkeypatch.setattr(sys, "path", list(sys.path))


def spec(folder, options=(), study=None, **conf):
    folder.mkdir(exist_ok=True)
    shutil.copy(mine.__file__, folder)
    common = {"algorithm": "parameter_server", "num_workers": 1, "dataset": own("digits"), "model": own("linear"),
              "optimizer": {"sgd": {"lr": 0.5}}, "batch_size": 16, "steps": 12, "eval_interval": 4}
    more = {"study": study} if study else {}
    path = write_spec(folder, "own", common | conf, 0, allow=["own_metrics", "torchmetrics", "sklearn"], **more)
    return load(path, list(options), simulate=True)


def configure(folder, options=(), **conf):
    return compose(spec(folder, options, **conf), True, "run")


def run(folder, options=(), **conf):
    """Run a job in this process and return its evaluations."""
    config = configure(folder, options, **conf)
    (folder / "ps").mkdir()
    (folder / "config.yaml").write_text(dump(config))
    process = Process(config, folder, 0)
    with process.recorder:
        process.run()
    return events(folder, "evaluation")


def trained(folder, model=None):
    model = model or mine.linear()
    model.load_state_dict(load_file(folder / "ps" / "model.safetensors"))
    return model.requires_grad_(False)


def test_metrics_are_of_the_whole_test_set_and_reach_every_record(tmp_path):
    metrics = {"f1": F1, "plain": own("macro_f1"), "n": own("counts")}
    evaluations = run(tmp_path, metrics=metrics, primary_metric="f1", evaluate=own("mistakes"), eval_batch_size=50,
                      validation=0.2)
    predicted, last = trained(tmp_path)(TEST_X).argmax(1), evaluations[-1]
    expected = sk.f1_score(TEST_Y, predicted, average="macro")
    assert [last["f1"], last["plain"]] == pytest.approx([expected] * 2)
    assert (last["n_rows"], last["n_threes"], last["validation_n_rows"]) == (397, (TEST_Y == 3).sum(), 80)
    assert [last["mistakes"], 1 - last["top_1"] / 100] == pytest.approx([1 - sk.accuracy_score(TEST_Y, predicted)] * 2)
    assert evaluation_text(last).startswith(f"F1 {expected:.4g}, mistakes {last['mistakes']:.4g}")
    assert load_perf(tmp_path / "ps" / "training_perf")["perf"][12]["f1"] == last["f1"]
    *_, point = PointReader(tmp_path / "ps" / "metrics.jsonl", 4).new()
    assert (point.values["test/f1"], point.values["validation/f1"]) == (last["f1"], last["validation_f1"])
    [found], [other] = load_runs([tmp_path]), load_runs([tmp_path / "ps" / "training_perf"], measure="plain")
    assert (found.measured, other.measured) == ("test F1", "test plain")
    assert found.values == tuple(each["f1"] for each in evaluations)
    assert time_to_accuracy(found, evaluations[1]["f1"]) == evaluations[1]["clock"]


def test_an_option_changes_one_argument_or_removes_a_metric(tmp_path):
    last = run(tmp_path, ["metrics.f1.average=micro", "metrics.n=null"], metrics={"f1": F1, "n": own("counts")})[-1]
    assert last["f1"] == pytest.approx(last["top_1"] / 100) and "n_rows" not in last


@pytest.mark.parametrize("conf, name, best", [
    ({"evaluate": own("mistakes"), "primary_metric": {"mistakes": "min"}}, "mistakes", min),
    ({"evaluate": own("mistakes"), "primary_metric": "mistakes"}, "mistakes", max),
    ({"metrics": {"h": F1 | {"_target_": "torchmetrics.HammingDistance"}}, "primary_metric": "h"}, "h", min),
    ({"primary_metric": "loss"}, "loss", min),
])
def test_the_best_model_follows_the_primary_metric_and_its_direction(tmp_path, conf, name, best):
    evaluations = run(tmp_path, save_model="best", validation=0.2, **conf)
    about = json.loads((tmp_path / "ps" / "model.json").read_text())
    assert (about["by"], about["best"]) == (f"validation_{name}", best(each[about["by"]] for each in evaluations))
    assert load_runs([tmp_path])[0].score.lower_is_better == (best is min)


def test_a_study_is_tuned_by_any_metric(tmp_path):
    conf = {"evaluate": own("mistakes"), "metrics": {"h": F1 | {"_target_": "torchmetrics.HammingDistance"}}}
    rates = ["0.001", "0.5"]
    for lr in rates:
        run(tmp_path / lr, optimizer={"sgd": {"lr": float(lr)}}, validation=0.2, **conf)
    runs = Runs(load_runs([tmp_path / lr for lr in rates]), [{"lr": lr} for lr in rates])
    chosen = [choose(runs, {"over": "lr", "by": by})[1][0].chosen
              for by in ("validation_h", {"validation_mistakes": "min"}, "validation_mistakes")]
    assert chosen == ["0.5", "0.5", "0.001"]
    study = {"grid": {"optimizer.lr": [0.1, 0.2]}, "tune": {"over": "optimizer.lr"}}
    assert spec(tmp_path, study=study, primary_metric="h", **conf).study.tune["by"] == "validation_h"
    study["tune"]["by"] = "accuracy"
    with pytest.raises(SpecError, match="neither the task nor"):
        refuse_blind_choice(spec(tmp_path, study=study), [configure(tmp_path)])


def test_runs_are_labelled_by_the_argument_in_which_a_metric_differs(tmp_path):
    configs = [configure(tmp_path, metrics={"f1": F1 | {"average": each}}) for each in ("macro", "micro")]
    assert labels(configs) == ["average=macro", "average=micro"]
    assert cells(configs) == [{"metrics.f1.average": "macro"}, {"metrics.f1.average": "micro"}]


@pytest.mark.parametrize("conf", [{}, {"algorithm": "d_psgd", "num_workers": 4, "topology": "ring"}])
def test_records_without_a_test_loss_can_be_read(tmp_path, conf):
    last = run(tmp_path, train_step=own("step"), evaluate=own("mistakes"), primary_metric={"mistakes": "min"}, **conf)[-1]
    assert not last.keys() & {"loss", "top_1"} and "loss" not in evaluation_text(last)
    [found] = load_runs([tmp_path])
    assert found.diverged is None and found.values[-1] == last["mistakes"]
    assert found.score.text(last["mistakes"]) in str(compose_report(Runs([found], [{}]), "own").sections[0])


@pytest.mark.parametrize("conf", [
    ROUNDS | {"client_holdout": 0.25},
    ROUNDS | {"client_holdout": 0.25, "dataset": "digits", "model": "softmax"},
    ROUNDS | {"client_holdout": 0.25, "algorithm": "ditto", "scores": ["client_models"]},
    {"algorithm": "d_psgd", "num_workers": 4, "topology": "ring", "steps": 4},
    {"algorithm": "d_psgd", "num_workers": 4, "topology": "ring", "steps": 4, "client_holdout": 0.25},
], ids=["held out", "in memory", "personal", "peers", "peers held out"])
def test_scores_of_nodes_use_the_primary_metric(tmp_path, conf):
    built_in = run(tmp_path / "built_in", **conf)[-1]
    metric = run(tmp_path / "metric", metrics={"acc": own("accuracy")}, primary_metric="acc", **conf)[-1]
    wrong = run(tmp_path / "evaluate", evaluate=own("mistakes"), primary_metric={"mistakes": "min"}, **conf)[-1]
    names = built_in.keys() & {"nodes_mean", "nodes_worst", "worst", "average_model"}
    assert len(names) >= 2 and metric["digest"] == wrong["digest"] == built_in["digest"]
    for name in names:
        assert [metric[name], 100 * (1 - wrong[name])] == pytest.approx([built_in[name]] * 2, abs=1e-4)
    assert metric["acc"] == pytest.approx(built_in["top_1"])


def test_a_train_step_with_evaluate_needs_a_loss_or_a_primary_metric(tmp_path):
    conf = {"train_step": own("step"), "self_check": False}
    [problem] = trial(configure(tmp_path, evaluate=own("mistakes"), **conf))["problems"]
    assert problem["key"] == "primary_metric" and "primary_metric: NAME" in problem["remedy"]
    last = run(tmp_path, evaluate=own("mistakes", name="loss"), **conf)[-1]
    assert last["score"]["name"] == "loss" and last["score"]["lower_is_better"]


def test_a_train_step_is_scored_by_metrics_on_held_out_data(tmp_path):
    conf = ROUNDS | {"client_holdout": 0.25}
    built_in = run(tmp_path / "built_in", **conf)[-1]
    last = run(tmp_path / "step", train_step=own("step"), metrics={"acc": own("accuracy")}, primary_metric="acc", **conf)[-1]
    assert [last["acc"], last["nodes_mean"]] == pytest.approx([built_in["top_1"], built_in["nodes_mean"]])


def test_evaluate_cannot_disturb_the_job_and_draws_the_same_numbers(tmp_path):
    conf = {"dataset": "digits", "model": {"mlp": {"dropout": 0.5}}, "validation": 0.2}
    plain, careless = run(tmp_path / "plain", **conf), run(tmp_path / "careless", evaluate=own("careless"), **conf)
    for name in ("digest", "loss", "validation_loss"):
        assert [each[name] for each in careless] == [each[name] for each in plain]
    assert len({each["noise"] for each in careless}) == 1


@pytest.mark.parametrize("conf, key, said", [
    ({"metrics": {"clock": F1}}, "metrics", "use the key clock"),
    ({"metrics": {"name": F1}}, "metrics", "use the key name"),
    ({"metrics": {"validation_f1": F1}}, "metrics", "prefix validation_"),
    ({"metrics": {"$x$": F1}}, "metrics", "begins with a letter"),
    ({"metrics": ["f1"]}, "metrics", "must be"),
    ({"metrics": {"f1": "macro"}}, "metrics.f1", "names no _target_"),
    ({"metrics": {"f1": {"_target_": "math.sqrt"}}}, "metrics.f1._target_", "not in a module that may be built"),
    ({"metrics": {"f1": own("macro_f1", averge="micro")}}, "metrics.f1._target_", "takes no parameter 'averge'"),
    ({"primary_metric": {"f1": "lowest"}}, "primary_metric", "must name one metric"),
    ({"primary_metric": "step"}, "primary_metric", "use the key step"),
    ({"primary_metric": "recall"}, "primary_metric", "neither the task nor"),
    ({"task": "binary", "loss": {"_target_": "torch.nn.CrossEntropyLoss"}}, "loss", "one logit"),
    ({"loss": {"_target_": "torch.nn.BCELoss"}}, "loss", "takes probabilities"),
])
def test_check_refuses(tmp_path, conf, key, said):
    [problem] = problems(spec(tmp_path, **conf), True)
    assert problem.key == f"job_conf.{key}" and said in problem.message


@pytest.mark.parametrize("conf, key, said", [
    ({"evaluate": own("mistakes"), "primary_metric": "fid"}, "primary_metric", "gives only top_1, top_5, loss, mistakes"),
    ({"primary_metric": "auc"}, "primary_metric", "gives only top_1"),
    ({"evaluate": own("mistakes", name="digest")}, "evaluate", "use the key digest"),
    ({"evaluate": own("forgets_to_return")}, "evaluate", "returns None"),
    ({"metrics": {"m1": own("per_class")}}, "metrics.m1", "shape [10]"),
    ({"metrics": {"f1": F1 | {"num_classes": 3}}}, "metrics.f1", "[397, 10]"),
    ({"task": "binary"}, "task", "has 0 to 9"),
    ({"dataset": own("mixed_digits"), "num_workers": 3, "num_byzantine": 1, "attack": "label_flip"}, "attack", "soft"),
])
def test_a_build_and_a_run_refuse(tmp_path, conf, key, said):
    [problem] = trial(configure(tmp_path, **conf))["problems"]
    assert problem["key"] == key and said in problem["message"]
    with pytest.raises((SpecError, ExceptionGroup)) as raised:
        run(tmp_path, **conf)
    [error] = getattr(raised.value, "exceptions", [raised.value])
    assert isinstance(error, SpecError) and error.message.startswith(key) and said in error.message


@pytest.mark.parametrize("data, model, conf", [
    ({}, {"flat": True}, {"loss": BCE}),
    ({"column": True}, {}, {"loss": BCE}),
    ({"dtype": "int64"}, {}, {"task": "binary"}),
    ({"dtype": "bool", "column": True}, {"flat": True}, {"task": "binary"}),
    ({}, {"outputs": 2}, {"loss": BCE}),
    ({}, {"sigmoid": True}, {"task": {"binary": {"probabilities": True}}, "loss": {"_target_": "torch.nn.BCELoss"}}),
])
def test_binary_scores_equal_scikit_learns(tmp_path, data, model, conf):
    model = {"outputs": 1} | model
    metrics = {"roc": {"_target_": "torchmetrics.AUROC", "task": "binary"}}
    if model["outputs"] == 1:
        metrics["ap"] = {"_target_": "sklearn.metrics.average_precision_score"}
    last = run(tmp_path, dataset=own("small_digits", **data), model=own("linear", **model), metrics=metrics, steps=24,
               scores=["confusion"], eval_batch_size=3 if "sigmoid" in model else 100, **conf)[-1]
    outputs, truth = trained(tmp_path, mine.linear(**model))(TEST_X).double(), TEST_Y < 3
    p = outputs.softmax(1)[:, 1] if model["outputs"] == 2 else outputs.view(-1) if "sigmoid" in model else outputs.view(-1).sigmoid()
    expected = {"top_1": 100 * sk.accuracy_score(truth, p > 0.5), "f1": sk.f1_score(truth, p > 0.5),
                "auc": sk.roc_auc_score(truth, p), "roc": sk.roc_auc_score(truth, p), "loss": sk.log_loss(truth, p)}
    expected |= {"ap": sk.average_precision_score(truth, p)} if "ap" in metrics else {}
    assert {name: last[name] for name in expected} == pytest.approx(expected, rel=1e-4) and last["auc"] > 0.8
    assert last["confusion"] == sk.confusion_matrix(truth, p > 0.5).tolist()


def test_auc_counts_ties_half_and_needs_both_classes():
    task, logits, truth = Binary(), torch.tensor([0.0, 1, 1, 1, 2, 0]), torch.tensor([0, 0, 1, 1, 1, 1])
    assert task.scores(task.sums(logits, truth))["auc"] == pytest.approx(sk.roc_auc_score(truth, logits))
    assert math.isnan(task.scores(task.sums(logits[2:], truth[2:]))["auc"])


def test_label_flip_inverts_binary_float_targets(tmp_path):
    conf = {"dataset": own("small_digits"), "model": own("linear", outputs=1), "loss": BCE, "num_workers": 2}
    builder = PartBuilder(configure(tmp_path, num_byzantine=1, byzantine=[1], attack="label_flip", **conf))
    batches, nodes = builder.learner().batches, np.arange(2)
    truth = (TRAIN_Y < 3).float()[batches.indices(nodes, 1)]
    honest, flipped = (next(walk)[1] for walk in batches.walks(nodes, range(1, 2)))
    assert torch.equal(honest, truth[0]) and torch.equal(flipped, 1 - truth[1])


@pytest.mark.parametrize("conf, classes", [
    ({"dataset": own("small_digits"), "loss": BCE}, (TRAIN_Y < 3).long()),
    ({"dataset": own("mixed_digits")}, TRAIN_Y),
])
def test_partitions_see_the_classes_of_float_targets(tmp_path, conf, classes):
    builder = PartBuilder(configure(tmp_path, num_workers=2, partition={"shards": {"shards_per_node": 1}}, **conf))
    low, high = sorted((classes[shard] for shard in builder.shards(builder.dataset())), key=torch.sum)
    assert low.max() <= high.min()


def test_binary_floats_in_memory_get_classes_and_keep_their_targets():
    x, y = TRAIN_X, (TRAIN_Y < 3).float()[:, None]
    data = with_class_labels(Dataset(x, y, x, y, classes=1), binary=True)
    assert data.classes == 2 and torch.equal(data.labels, y[:, 0].long())
    assert torch.equal(data.train.take(np.arange(400))[1], y)


def test_a_backdoor_in_a_binary_model_is_measured(tmp_path):
    conf = {"dataset": own("small_images"), "model": own("flat_linear"), "loss": BCE, "num_workers": 2}
    attack = {"backdoor": {"target": 1, "patches": [[0, 0, 8, 1]]}}
    attacked = run(tmp_path, num_byzantine=1, attack=attack, steps=40, **conf)[-1]
    assert attacked["attack_success_rate"] > 90 and attacked["top_1"] > 70


def test_one_tag_is_scored_by_accuracy(tmp_path):
    last = run(tmp_path, dataset=own("small_digits", column=True), model=own("linear", outputs=1), task="tagging")[-1]
    predicted = trained(tmp_path, mine.linear(1))(TEST_X)[:, 0] > 0
    assert last["top_1"] == pytest.approx(100 * sk.accuracy_score(TEST_Y < 3, predicted)) and last["top_1"] < 100


def test_soft_labels_train_alike_on_every_path_and_keep_the_accuracy(tmp_path):
    paths = {"torch": {"loss": {"_target_": "torch.nn.CrossEntropyLoss"}}, "own": {}, "batched": {"engine": "batched"}}
    for name, conf in paths.items():
        last = run(tmp_path / name, dataset=own("mixed_digits"), validation=0.1, **conf)[-1]
        logits = trained(tmp_path / name)(TEST_X)
        assert last["top_1"] == pytest.approx(100 * sk.accuracy_score(TEST_Y, logits.argmax(1))) and last["top_1"] > 30
        torch.testing.assert_close(logits, trained(tmp_path / "torch")(TEST_X))


def test_losses_of_soft_labels_equal_torchs():
    logits, soft = torch.linspace(-2, 3, 12).view(4, 3).cos(), torch.linspace(0, 5, 12).view(4, 3).sin().softmax(1)
    for name, reference in (("cross_entropy", F.cross_entropy), ("mse", F.mse_loss), ("bce", F.binary_cross_entropy_with_logits)):
        torch.testing.assert_close(Classification(name).losses(logits, soft).mean(), reference(logits, soft))


@pytest.mark.parametrize("pad, loss", [
    (0, {"_target_": "torch.nn.CrossEntropyLoss", "ignore_index": 0}),
    (-1, {"_target_": "torch.nn.functional.cross_entropy", "ignore_index": -1}),
    (0, {"_target_": "torch.nn.CrossEntropyLoss", "weight": [0] + [1] * 11}),
    (0, own("masked_loss")),
])
def test_perplexity_leaves_out_what_the_loss_ignores(tmp_path, pad, loss):
    last = run(tmp_path, dataset=own("padded_texts", pad=pad), model=own("bigram"), task="language", loss=loss)[-1]
    x, y = mine.padded_texts(pad)[1].tensors
    logits = trained(tmp_path, mine.bigram())(x)[y != pad]
    assert last["perplexity"] == pytest.approx(F.cross_entropy(logits, y[y != pad]).exp().item(), rel=1e-5)
    assert last["top_1"] == pytest.approx(100 * sk.accuracy_score(y[y != pad], logits.argmax(1)))
