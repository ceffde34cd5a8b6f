"""The user's code has the effect that it has in a plain loop, or kuiper says what it dropped."""

import numpy as np
import pytest
import torch

from kuiper import registry
from kuiper.cluster.restart.fork import parent_record
from kuiper.cluster.runs.run_state import RunState
from kuiper.config import own_code
from kuiper.config.bounds.step_needs import lineage_of, needs_of
from kuiper.config.compose import compose, dump
from kuiper.config.load import load
from kuiper.errors import JobFailed, SpecError
from kuiper.runtime.build.adversary import build_adversary
from kuiper.runtime.build.settings import Settings
from kuiper.runtime.trial import trial
from tests.laws import boundary_cases as mine
from tests.laws.own_jobs import weights
from tests.support.jobs import events, write_spec
from tests.support.resuming import forget_last_checkpoint, run_config


def own(name, module="boundary_cases", **arguments):
    return {"_target_": f"tests.laws.{module}.{name}", **arguments}


BASE = {"algorithm": {"fedavg": {"clients_per_round": 4, "overcommit": 1, "local_steps": 2}}, "num_workers": 4, "dataset": own("data", "ways"),
        "model": own("net", "ways"), "batch_size": 4, "optimizer": {"sgd": {"lr": 0.3}}, "rounds": 3, "eval_interval": 1, "self_check": False}
TRAINED = {"local_update": own("train", "ways")}


def configure(folder, conf):
    folder.mkdir(exist_ok=True)
    return compose(load(write_spec(folder, "job", BASE | conf, 0, allow=["tests.laws"]), simulate=True), True, "run")


def run(folder, conf):
    return run_config(configure(folder, conf), folder)


def assert_same_weights(folder, first, second):
    torch.testing.assert_close(weights(run(folder / "a", first)), weights(run(folder / "b", second)), rtol=0, atol=0)


def test_a_step_that_begins_to_clamp_the_weights_stops_the_job(tmp_path):
    conf = {"algorithm": "parameter_server", "rounds": None, "steps": 40, "eval_interval": 40, "optimizer": {"sgd": {"lr": 2.0}}}
    with pytest.raises(JobFailed, match="train_step: it changed the weights"):
        run(tmp_path, conf | {"train_step": own("late_clamp")})


@pytest.mark.quick
def test_evaluate_does_not_change_training_or_the_saved_model(tmp_path):
    assert_same_weights(tmp_path, {"evaluate": own("swaps_weights")}, {"evaluate": own("score", "ways")})


@pytest.mark.quick
def test_a_write_to_global_model_does_not_reach_the_next_client(tmp_path):
    assert_same_weights(tmp_path, {"local_update": own("proximal", aliases=True)}, {"local_update": own("proximal")})


def test_an_evaluation_without_a_loss_needs_no_task(tmp_path):
    found = events(run(tmp_path / "a", TRAINED | {"evaluate": own("accuracy")}), "evaluation")[-1]
    expected = events(run(tmp_path / "b", {}), "evaluation")[-1]
    assert found["score"]["name"] == "top_1" and found["top_1"] == pytest.approx(expected["top_1"])


REESTIMATED = {"local_update": own("receiving"), "model": own("normalized"), "buffers": "reestimate"}


@pytest.mark.parametrize(("conf", "says"), [
    ({"local_update": own("sized")}, "local_update: kuiper passes its own `step`, so step=0.01 has no effect"),
    (REESTIMATED | {"local_update": own("teacher")}, "so this job aggregates them"),
    (REESTIMATED | {"server_message": own("logits")}, "so this job aggregates them"),
    (REESTIMATED | {"server_message": own("late_logits")}, "server_message gets have blank BatchNorm statistics"),
    ({"local_update": own("counting"), "evaluate": own("writes_state"), "client_holdout": 0.25}, "its changes to `state` are dropped"),
    ({"server_update": own("writes_global_model")}, "global_model"),
], ids=["overwritten", "copy in eval mode", "message in eval mode", "later message", "state in evaluate", "global_model"])
def test_one_warning_names_what_has_no_effect(conf, says, tmp_path, caplog):
    run(tmp_path, conf)
    [warning] = [each.getMessage() for each in caplog.records if each.levelname == "WARNING"]
    assert says in warning


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("name", ["in_place", "OnSelf"])
def test_the_search_of_an_attack_leaves_the_state_of_an_aggregator_alone(name, tmp_path):
    conf = {"num_byzantine": 1, "attack": "optimal_alie", "model": {"mlp": {}}}
    assert_same_weights(tmp_path, conf | {"aggregator": own(name)}, conf | {"aggregator": own("by_name")})


def test_each_peer_has_its_own_instance(tmp_path):
    conf = {"algorithm": "learn", "rounds": None, "steps": 3}
    assert_same_weights(tmp_path, conf | {"aggregator": own("OnSelf")}, conf | {"aggregator": own("by_name")})


def test_a_module_and_its_optimizer_resume(tmp_path):
    config = configure(tmp_path, {"aggregator": own("Learned", lr=0.1), "checkpoint_interval": 2, "rounds": 4})
    whole = weights(run_config(config, tmp_path))
    forget_last_checkpoint(tmp_path)
    torch.testing.assert_close(weights(run_config(config, tmp_path, resume=True)), whole, rtol=0, atol=0)


def test_the_draws_of_an_attacker_do_not_depend_on_the_others_in_its_process(tmp_path):
    adversary = build_adversary(Settings.of(configure(tmp_path, {"num_byzantine": 2, "byzantine": [0, 1], "f": 0, "attack": own("noise", _acts_on_="rows")})))
    together, alone = adversary.leaving(np.arange(2), torch.zeros(2, 5), 1), adversary.leaving(np.array([1]), torch.zeros(1, 5), 1)
    assert torch.equal(together[1], alone[0]) and not torch.equal(*together)


def test_a_compressor_may_not_keep_what_decode_needs(tmp_path):
    [problem] = trial(configure(tmp_path, {"compressor": own("KeepsScale")}))["problems"]
    assert problem["key"] == "compressor" and "self.scale" in problem["message"]
    found = trial(configure(tmp_path, {"compressor": own("KeepsScale", sends_scale=True)}))
    assert not found["problems"] and not found["warnings"]


def fork(tmp_path, function, change):
    conf = {"local_update": function, "checkpoint_interval": 3}
    old, new = configure(tmp_path / "parent", conf), configure(tmp_path / "fork", conf | {"rounds": 4} | change)
    (run_config(old, tmp_path / "parent") / "config.yaml").write_text(dump(old))
    (tmp_path / "inherited").mkdir()
    new["job"]["parent"] = parent_record(RunState(tmp_path / "parent"), old, new, None, tmp_path / "inherited")
    return run_config(new, tmp_path / "fork")


@pytest.mark.parametrize(("way", "kept"), [("constant", None), ("decayed", "local_update.lr"), ("scheduled", "local_update.own"), ("created", "optimizers")])
def test_a_fork_names_the_attributes_that_hide_a_changed_argument(way, kept, tmp_path, capsys):
    fork(tmp_path, own("KeepsRate", lr=0.1, way=way), {"local_update": own("KeepsRate", lr=0.01, way=way)})
    said = capsys.readouterr().err
    assert f"keep the parent's {kept}" in said if kept else "parent's" not in said


@pytest.mark.parametrize(("change", "keeps"), [({"optimizer": {"sgd": {"lr": 0.1}}}, True), ({"local_update": own("counting_too")}, False)])
def test_a_fork_keeps_the_state_of_clients_unless_their_function_changes(change, keeps, tmp_path, capsys):
    forked = fork(tmp_path, own("counting"), change)
    assert mine.STARTS[-4:] == 4 * [3 * keeps] and bool(events(forked, "not_inherited")) != keeps
    assert ("restores the parent's learning rate" in capsys.readouterr().err) == keeps


@pytest.mark.parametrize("name", registry.table("algorithm"))
def test_an_empty_subclass_of_any_algorithm_has_its_needs(name):
    conf = registry.table("algorithm")[name]
    child = type("Child", (registry.function(conf).func,), {"__module__": "mine"})
    assert needs_of(lineage_of(child)).own_steps == conf.get("_refuses_", {}).get("local_update", "")


def subclass(folder, name):
    (folder / "groups/algorithm").mkdir(parents=True)
    (folder / "groups/algorithm/mine.yaml").write_text(f"defaults: [scaffold, _self_]\n_target_: tests.laws.boundary_cases.{name}\n")
    return {"algorithm": {"mine": BASE["algorithm"]["fedavg"]}}


@pytest.mark.parametrize(("name", "function"), [("Empty", TRAINED), ("Grandchild", TRAINED), ("Dotted", TRAINED), ("Made", TRAINED), ("Empty", {"server_message": own("logits")})])
def test_check_gives_a_subclass_the_refusal_of_its_parent(name, function, tmp_path):
    with pytest.raises(SpecError, match=r"(?s)is set, and algorithm mine .*accepts_local_update"):
        configure(tmp_path, subclass(tmp_path, name) | function)


def test_the_build_refuses_a_subclass_that_check_cannot_import_and_a_subclass_may_accept(tmp_path, monkeypatch):
    monkeypatch.setattr(own_code, "permit", lambda *_: None)
    with pytest.raises(SpecError, match="local_update: is set, and algorithm mine derives its control variates"):
        run(tmp_path / "a", subclass(tmp_path / "a", "Made") | TRAINED)
    assert len(events(run(tmp_path / "b", subclass(tmp_path / "b", "Accepting") | TRAINED), "step")) == 3
