"""The self-check makes a job with the user's objects right or refuses it, and changes nothing else."""

import gc
import weakref
from collections import UserList
from functools import partial

import pytest
import torch
from torch.nn import functional as F

from kuiper.errors import SpecError
from kuiper.learner import FlatModel
from kuiper.runtime.trial import trial
from kuiper.tasks.chain import Chain
from tests.laws import own_steps as mine
from tests.laws.own_jobs import ROUNDS, Plain, configure, own, run, weights
from tests.support.building import PartBuilder, wrapping_modules
from tests.support.jobs import events, trajectory

close = partial(torch.testing.assert_close, rtol=0, atol=1e-5)
FLIPPED = {"num_workers": 3, "num_byzantine": 1, "f": 0, "attack": "label_flip"}


def cross_entropy(model, batch):
    return F.cross_entropy(model(batch[0]), batch[1])


def sgd(model):
    return torch.optim.SGD(model.parameters(), 0.05, 0.9)


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize(("conf", "key", "says"), [
    ({"model": own("Causal"), "dataset": own("data", kind="tokens"), "task": "language"}, "dataset", "labels equal the input ids"),
    (FLIPPED | {"model": own("OwnLoss"), "dataset": own("labels_as_inputs"), "loss": own("second")}, "attack", "not the gradient"),
    (FLIPPED | {"train_step": own("without_labels")}, "attack", "not the gradient"),
    ({"loss": own("Annealed")}, "self_check", "after another node has trained"),
    ({"optimizer": own("Hidden", lr=0.1)}, "self_check", "changes 0.weight differently"),
    ({"algorithm": "no_comm", "optimizer": own("Hidden", lr=0.1), "local_update": own("update")}, "self_check", "0.weight differs"),
    ({"model": own("tied")}, "model", "1.weight and 2.weight share memory"),
    ({"model": own("Unsaveable")}, "model", "cannot be saved"),
    ({"model": own("Centring", registered=False)}, "self_check", "the score loss is"),
])
def test_a_job_that_would_be_silently_wrong_is_refused(conf, key, says, tmp_path):
    [problem] = trial(configure(tmp_path, conf))["problems"]
    assert problem["key"] == key and says in problem["message"]
    with pytest.raises(SpecError, match=says):
        run(tmp_path, conf)


@pytest.mark.parametrize("conf", [
    {"loss": own("Annealed"), "self_check": False}, {"model": own("Unsaveable"), "save_model": "none"}, {"model": own("Centring", registered=True)},
])
def test_the_remedies_let_such_jobs_run(conf, tmp_path):
    assert events(run(tmp_path, conf), "end")


@pytest.mark.parametrize(("model", "optimizer", "make"), [
    ("pruned", None, sgd),
    ("halves", None, sgd),
    ("compiled", None, sgd),
    ("net", own("Centralized", lr=0.1), lambda model: mine.Centralized(model.parameters(), 0.1)),
    ("net", own("Anchored", lr=0.1), lambda model: mine.Anchored(model.parameters(), 0.1)),
    ("net", own("configure", lr=0.01), partial(mine.configure, lr=0.01)),
])
def test_unusual_models_and_optimizers_equal_a_plain_loop(model, optimizer, make, tmp_path):
    conf = {"model": own(model)} | ({"optimizer": optimizer} if optimizer else {})
    plain, run_dir = Plain(tmp_path, conf, getattr(mine, model)), run(tmp_path, conf)
    close(weights(run_dir), plain.train(make(plain.model), cross_entropy))
    assert "shortcuts" not in events(run_dir, "start")[0]


@pytest.mark.parametrize("conf", [{}, ROUNDS | {"algorithm": {"fedavg": {"clients_per_round": 1, "local_steps": 2}}}], ids=["steps", "rounds"])
def test_a_new_fault_in_a_shortcut_turns_the_shortcuts_off(conf, tmp_path, monkeypatch, caplog):
    conf = conf | {"model": own("mlp")}
    expected, gradients = weights(run(tmp_path, conf)), Chain.gradients

    def faulty(*arguments):
        loss, found = gradients(*arguments)
        return loss, [found[0], 1.1 * found[1], *found[2:]]

    monkeypatch.setattr(Chain, "gradients", faulty)
    run_dir = run(tmp_path, conf)
    close(weights(run_dir), expected)
    assert events(run_dir, "start")[0]["shortcuts"] is False and "1.bias differed from a plain loop" in caplog.text


@pytest.mark.parametrize("conf", [{"model": own("unseeded")}, {"train_step": own("global_centre")}])
def test_a_loop_that_does_not_repeat_itself_only_warns(conf, tmp_path, caplog):
    assert events(run(tmp_path, conf), "end")
    assert "does not repeat its own result" in caplog.text and "likely cause is global state" in caplog.text
    assert "does not repeat its own result" in PartBuilder(configure(tmp_path, conf)).checked().verdict.unchecked


def test_a_fault_in_the_running_statistics_is_found(tmp_path, monkeypatch):
    def without_statistics(*arguments, gradients=FlatModel.gradients):
        loss, found = gradients(*arguments)
        return loss, [*found[:-1], torch.zeros_like(found[-1])]

    monkeypatch.setattr(FlatModel, "gradients", without_statistics)
    with pytest.raises(SpecError, match="1.running_mean differs"):
        run(tmp_path, {"model": own("net", norm=True)})


def test_a_fault_in_scoring_is_found(tmp_path, monkeypatch):
    monkeypatch.setattr("kuiper.learner.evaluation.evaluate.estimate_statistics", lambda *_: [])  # not for the plain loop
    with pytest.raises(SpecError, match="the score (loss|top_1) is"):
        run(tmp_path, {"model": own("net", norm=True), "buffers": "reestimate", "train_step": own("step")})


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("conf", [
    {"model": own("net", norm=True), "optimizer": {"_target_": "torch.optim.Adam"}, "precision": "bfloat16", "grad_accumulation": 2},
    FLIPPED | {"train_step": own("remembering"), "clip_grad_norm": 0.1},
    {"model": own("net", norm=True), "train_step": own("distilling"), "buffers": "reestimate"},
    {"evaluate": own("with_duration")},
    {"metrics": {"top_1": own("plain_loss")}},
    {"model": "cifarnet", "dataset": own("data", kind="large"), "engine": "batched", "precision": "bfloat16"},
    {"model": {"convnet": {}}, "dataset": own("data", kind="large"), "loss": {"_target_": "torch.nn.CrossEntropyLoss"}},
])
def test_the_check_does_not_change_results(conf, tmp_path, caplog):
    assert trajectory(run(tmp_path, conf)) == trajectory(run(tmp_path, conf | {"self_check": False}))
    assert "self_check" not in caplog.text


def test_a_model_that_is_built_once_starts_untrained(tmp_path):
    before, builder = {name: each.clone() for name, each in mine.SINGLE.state_dict().items()}, PartBuilder(configure(tmp_path, {"model": own("singleton")}))
    learner = builder.checked().learner
    close(learner.model.module.state_dict(), before, atol=0)


def test_the_check_holds_one_model_at_a_time_and_takes_ten_steps(tmp_path, monkeypatch):
    models, most, steps = weakref.WeakSet(), UserList(), UserList()  # Lists would lose the entries of trial calls.

    def net():
        most.append(len(models))
        model = mine.mlp()
        model.itself = [model]  # Only the garbage collector frees it.
        model.register_forward_hook(lambda *_: steps.append(1))
        models.add(model)
        return model

    net.__module__ = mine.__name__
    monkeypatch.setattr(mine, "net", net)
    builder = PartBuilder(configure(tmp_path, FLIPPED | {"train_step": own("step")}))
    gc.disable()
    try:
        builder.checked()
    finally:
        gc.enable()
    # Two scores, which first try whether the loss is a sum, the trial step of the job's own model, and two plain passes for the compute factor.
    assert most == [0, 0, 0] and len(steps) == 10 + 2 * 3 + 1 + 2


def test_a_study_checks_each_set_of_objects_once(tmp_path, monkeypatch):
    monkeypatch.setenv("KUIPER_CACHE", str(tmp_path / "cache"))
    built, code = [], ["first"]
    monkeypatch.setattr("kuiper.runtime.checks.verdict.running", lambda: code[0])

    def checks(conf):
        config, before = configure(tmp_path, conf), len(built)
        config["job"]["series"] = "study"
        with wrapping_modules(lambda build, *given: built.append(1) or build(*given)):
            PartBuilder(config).checked()
        return len(built) - before > 1

    assert [checks(conf) for conf in ({}, {"seed": 2, "aggregator": "median"}, {"model": own("mlp")}, FLIPPED, FLIPPED)] == [True, False, True, True, False]
    code[0] = "edited"
    assert checks({})
