"""Trial calls resemble real ones, what they conclude is verified later, and nothing that the user wrote is dropped."""

import sys
from collections import UserList
from functools import partial

import pytest
import torch
from torch.nn import functional as F

from kuiper.config.bounds.own_step import unused_optimizer
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.errors import JobFailed, SpecError
from kuiper.learner.user_code import trial as own_trial
from tests.laws import own_steps as mine
from tests.laws.own_jobs import ROUNDS, Plain, own, run, spec, weights
from tests.support.jobs import events

close = partial(torch.testing.assert_close, rtol=0, atol=2e-5)
PROBED, LOSS = {"model": own("Probed")}, {"evaluate": own("mean_loss")}


def fedavg(**options):
    return ROUNDS | {"algorithm": {"fedavg": {"clients_per_round": 1, **options}}, "model": own("mlp")}


def sgd(model):
    return torch.optim.SGD(model.parameters(), 0.05, 0.9)


def stops(pattern):
    return pytest.RaisesGroup(pytest.RaisesExc(JobFailed, match=f"(?s){pattern}"))


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("conf", [
    fedavg(local_steps=5), fedavg(local_epochs=0.3), {"algorithm": {"diloco": {"local_steps": 5}}, "steps": 10, "eval_interval": 10},
], ids=["local_steps", "local_epochs", "diloco"])
def test_every_call_gets_the_batches_of_a_round(conf, tmp_path, monkeypatch):
    monkeypatch.setattr(mine, "LENGTHS", UserList())  # A list would lose the entries of trial calls.
    run(tmp_path, conf | {"local_update": own("accumulating", every=4), "clip_grad_norm": 5})
    assert set(mine.LENGTHS) == {5}


@pytest.mark.parametrize(("every", "shortened"), [(2, True), (6, False)])
def test_a_costly_round_is_shortened_only_if_the_function_still_trains(every, shortened, tmp_path, monkeypatch):
    conf = fedavg(local_steps=6) | {"local_update": own("accumulating", every=every), "clip_grad_norm": 5}
    expected = weights(run(tmp_path, conf))
    monkeypatch.setattr(mine, "LENGTHS", UserList())  # A list would lose the entries of trial calls.
    monkeypatch.setattr(own_trial, "_WORK", 1)
    close(weights(run(tmp_path, conf)), expected, atol=0)
    assert (mine.LENGTHS.count(6) == conf["rounds"]) == shortened


@pytest.mark.parametrize("conf", [
    {"dataset": own("sorted_data"), "train_step": own("hardest_negative")},
    {"dataset": own("sorted_data"), "loss": own("triplet"), "model": "mlp"},
    {"client_dataset": own("client"), "train_step": own("hardest_negative")},
], ids=["sorted", "loss", "clients"])
def test_the_trial_batch_has_several_classes(conf, tmp_path):
    assert events(run(tmp_path, conf), "evaluation")[-1]["loss"] >= 0


def test_a_breakpoint_stops_only_in_real_steps(tmp_path, monkeypatch):
    hits = []
    monkeypatch.setattr(sys, "breakpointhook", lambda: hits.append(1))
    run(tmp_path, {"train_step": own("stopping"), "steps": 1})
    assert len(hits) == 1


@pytest.mark.parametrize("conf", [{"train_step": own("unfreezing")}, fedavg(local_steps=2) | {"local_update": own("unfreezing_update")}])
def test_a_frozen_parameter_that_gets_a_gradient_stops_the_job(conf, tmp_path):
    with stops(r"1\.(weight|bias) got a gradient.*`requires_grad` on"):
        run(tmp_path, conf | PROBED)


def test_the_remedy_for_a_late_gradient_gives_a_plain_loop(tmp_path):
    conf, steps = {"train_step": own("unfreezing"), "model": own("Probed", frozen=False)}, iter(range(1, 7))
    plain = Plain(tmp_path, conf, partial(mine.Probed, frozen=False))
    close(weights(run(tmp_path, conf)), plain.train(sgd(plain.model), lambda model, batch: mine.unfreezing(model, batch, next(steps))))


@pytest.mark.parametrize("how", ["in place", "assigned", "one value"])
def test_a_late_write_to_a_frozen_parameter_stops_the_job(how, tmp_path):
    with stops(r"1\.weight has changed.*running_buffers: \[1\.weight\]"):
        run(tmp_path, PROBED | {"train_step": own("writing_late", how=how)})


def test_an_equal_copy_of_a_frozen_parameter_is_no_change(tmp_path):
    expected = weights(run(tmp_path, PROBED))
    close(weights(run(tmp_path, PROBED | {"train_step": own("writing_late", how="equal copy")})), expected)


def test_a_late_write_to_a_trainable_parameter_stops_the_job(tmp_path):
    with stops(r"changed the weights of 3\.weight"):
        run(tmp_path, PROBED | {"train_step": own("writing_late", how="in place", layer=3)})


@pytest.mark.parametrize("clear", [False, True])
@pytest.mark.parametrize("accumulation", [1, 2])
def test_an_inner_backward_pass_adds_nothing(clear, accumulation, tmp_path, caplog):
    conf = {"model": own("mlp"), "train_step": own("adversarial", clear=clear), "batch_size": 8 // accumulation, "grad_accumulation": accumulation} | LOSS
    plain = Plain(tmp_path, conf, mine.mlp)
    caplog.clear()
    close(weights(run(tmp_path, conf)), plain.train(sgd(plain.model), partial(mine.adversarial, clear=True)))
    assert caplog.text.count("are discarded") == (not clear)


def test_a_step_with_its_own_backward_pass_accumulates(tmp_path):
    conf = {"model": own("mlp"), "train_step": own("sam", rho=0.0), "batch_size": 4, "grad_accumulation": 2} | LOSS
    close(weights(run(tmp_path, conf)), weights(run(tmp_path, {"model": own("mlp")})))


def test_the_test_loss_stays_in_eval_mode(tmp_path):
    conf = {"model": own("net", norm=True), "train_step": own("with_mode", training=True)}
    plain = Plain(tmp_path, conf, partial(mine.net, norm=True))
    plain.train(sgd(plain.model), partial(mine.with_mode, training=True))
    run_dir, (x, y) = run(tmp_path, conf), plain.test_set
    assert events(run_dir, "evaluation")[-1]["loss"] == pytest.approx(F.cross_entropy(plain.model.eval()(x), y).item(), rel=1e-5)
    close(weights(run_dir), plain.weights)


@pytest.mark.parametrize("function", [own("in_pairs"), own("accumulating", every=2)], ids=["raises", "does nothing"])
def test_fine_tuning_takes_plain_steps_if_the_function_needs_more_batches(function, tmp_path, caplog):
    conf = fedavg(local_steps=4) | {"local_update": function, "client_holdout": 0.5, "fine_tune_steps": 1, "fine_tune_lr": 2.0, "primary_metric": "loss"}
    run_dir = run(tmp_path, conf)
    assert "fine-tuning takes plain steps" in caplog.text
    built_in = conf | {"local_update": None, "init_from": str(run_dir / "ps/model.safetensors"), "rounds": 1}
    expected = events(run(tmp_path, built_in), "evaluation")[0]
    assert expected["step"] == 0 and events(run_dir, "evaluation")[-1]["nodes_mean"] == pytest.approx(expected["nodes_mean"], rel=1e-5)
    with pytest.raises(SpecError, match="(?s)so few batches.*name a `task`"):
        run(tmp_path, conf | LOSS)


def test_a_tensor_that_a_step_returns_is_reported_once(tmp_path, caplog):
    run(tmp_path, {"train_step": own("with_features")})
    assert caplog.text.count("a tensor of shape [8, 4] as features, which is neither recorded nor sent") == 1


@pytest.mark.parametrize(("function", "warns"), [
    (own("by_hand"), True), (own("update"), False), (own("by_hand", unused_lr="${optimizer.lr}"), False),
    (own("by_hand", unused_lr="${..optimizer.lr}"), False),
])
def test_an_optimizer_that_the_function_does_not_take_is_reported(function, warns, tmp_path):
    job = load(spec(tmp_path, fedavg() | {"local_update": function}), [], simulate=True)
    assert bool(unused_optimizer(job, compose(job, True)["conf"])) == warns
