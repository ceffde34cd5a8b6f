"""BatchNorm statistics of jobs with the user's training code."""

import shutil
from functools import partial

import pytest
import torch
from torch.nn import functional as F
from torch.utils.data import default_collate

from kuiper.errors import JobFailed
from kuiper.runtime.trial import trial
from kuiper.spec.schema import InvalidSpec
from tests.laws import own_steps as mine
from tests.laws.own_jobs import COMMON, ROUNDS, Plain, configure, own, run, spec, weights
from tests.support import forked
from tests.support.jobs import ROOT, events

close = partial(torch.testing.assert_close, rtol=1e-4, atol=2e-5)
NORM = {"model": own("net", norm=True), "buffers": "reestimate"}
FEDAVG = ROUNDS | {"algorithm": {"fedavg": {"clients_per_round": 1, "local_steps": 2}}}
LOSS = {"evaluate": own("mean_loss")}


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("conf", [
    {"train_step": own("step")},
    {"train_step": own("step"), "task": "classification"},
    {"train_step": own("with_mode", training=True)},
    {"train_step": own("step")} | LOSS,
    FEDAVG | {"local_update": own("update")},
    FEDAVG | {"local_update": own("update")} | LOSS,
], ids=["step", "task", "step that calls train", "evaluate that calls eval", "update", "update and evaluate"])
def test_statistics_are_those_of_the_training_set(conf, tmp_path):
    run_dir, model, sets = run(tmp_path, NORM | conf), mine.net(norm=True).eval(), mine.data()
    saved = weights(run_dir)
    model.load_state_dict(saved, strict=False)
    features = model[0](default_collate(list(sets["train"]))[0])
    close(saved["1.running_mean"], features.mean((0, 2, 3)))
    close(saved["1.running_var"], features.var((0, 2, 3)))
    x, y = default_collate(list(sets["test"]))
    assert events(run_dir, "evaluation")[-1]["loss"] == pytest.approx(F.cross_entropy(model(x), y).item(), rel=1e-5)


def test_a_layer_that_only_the_step_calls_gets_statistics_too(tmp_path, caplog):
    saved = weights(run(tmp_path, NORM | {"model": own("TwoHeads"), "train_step": own("extra_head"), "task": "classification"}))
    model = mine.TwoHeads().eval()
    model.load_state_dict(saved, strict=False)
    close(saved["extra.0.running_mean"], model(default_collate(list(mine.data()["train"]))[0]).mean(0))
    assert "blank" not in caplog.text


def test_layers_that_scoring_does_not_call_are_named_once(tmp_path, caplog):
    run(tmp_path, NORM | {"model": own("TwoHeads"), "train_step": own("extra_head")} | LOSS)
    assert caplog.text.count("does not call the BatchNorm layers extra.0,") == 1


def test_a_job_whose_scoring_calls_no_layer_is_refused(tmp_path):
    conf = NORM | {"train_step": own("step"), "evaluate": own("weight_norm")}
    [problem] = trial(configure(tmp_path, conf))["problems"]
    assert problem["key"] == "buffers" and "buffers: aggregate" in problem["remedy"]
    assert events(run(tmp_path, conf | {"buffers": "aggregate"}), "end")


@pytest.mark.parametrize("function", [partial(mine.with_mode, training=False), partial(mine.evaluating_too, start=1)])
def test_statistics_that_training_reads_are_those_of_a_plain_loop(function, tmp_path, caplog):
    conf = NORM | {"train_step": own(function.func.__name__, **function.keywords), "eval_interval": 1}
    plain, given = Plain(tmp_path, conf, partial(mine.net, norm=True)), {"step": 1} if "start" in function.keywords else {}
    expected = plain.train(torch.optim.SGD(plain.model.parameters(), 0.05, 0.9), lambda model, batch: function(model.train(), batch, **given))
    close(weights(run(tmp_path, conf)), expected)
    assert "calls the BatchNorm layer 1 in eval mode" in caplog.text


def test_a_step_that_begins_to_read_statistics_stops_the_job(tmp_path):
    with pytest.RaisesGroup(pytest.RaisesExc(JobFailed, match="(?s)BatchNorm layer 1 in eval mode.*buffers: aggregate")):
        run(tmp_path, NORM | {"train_step": own("evaluating_too", start=5)})


@pytest.mark.parametrize("function", [None, own("step"), own("distilling")])
def test_buffers_are_aggregated_by_default_whatever_the_function_takes(function, tmp_path, monkeypatch):
    monkeypatch.delitem(COMMON, "buffers")
    assert configure(tmp_path, {"model": NORM["model"], "train_step": function}, allow=["tests.laws"])["conf"]["buffers"] == "aggregate"


def test_privacy_noise_with_batch_norm_needs_a_choice_of_buffers(tmp_path, monkeypatch):
    monkeypatch.delitem(COMMON, "buffers")
    private = FEDAVG | {"local_dp": "gaussian"}
    with pytest.raises(InvalidSpec, match="(?s)buffers is missing.*buffers: aggregate.*buffers: reestimate"):
        configure(tmp_path, private | {"model": {"mlp": {"norm": "batch"}}})
    [problem] = trial(configure(tmp_path, private | {"model": NORM["model"]}))["problems"]
    assert problem["key"] == "buffers" and "GroupNorm" in problem["remedy"]
    for allowed in (NORM, {"model": own("net", norm=False)}):
        assert not trial(configure(tmp_path, private | allowed))["problems"]


def test_reestimating_beside_a_global_model_warns(tmp_path):
    report = trial(configure(tmp_path, NORM | {"train_step": own("distilling")}))
    assert not report["problems"] and any("blank BatchNorm" in line for line in report["warnings"])


@pytest.mark.parametrize("simulate", [True, False], ids=["simulated", "processes"])
def test_moon_without_its_contrastive_loss_is_fedavg(simulate, tmp_path, monkeypatch):
    conf = ROUNDS | {"algorithm": {"fedavg": {"clients_per_round": 3, "overcommit": 1.0, "local_steps": 4}}, "num_workers": 4,
                     "model": own("net", norm=True), "eval_interval": 1}
    expected = run(tmp_path, conf)
    monkeypatch.delitem(COMMON, "buffers")
    path = spec(tmp_path, conf | {"local_update": {"_target_": "moon.update", "mu": 0}}, 2, allow=["tests.laws", "moon"])
    shutil.copy(ROOT / "examples/moon/moon.py", path.parent)
    found = forked.Forked(path, simulate=simulate).succeeded()
    close(weights(found), weights(expected))
    assert not torch.allclose(weights(found)["1.running_var"], torch.ones(3), atol=0.1)
    for name in ("loss", "top_1"):
        assert [each[name] for each in events(found, "evaluation")] == pytest.approx([each[name] for each in events(expected, "evaluation")], abs=1e-5)
