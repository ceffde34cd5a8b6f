"""Runs that pause, or end on a result, against the same runs without that."""

import importlib
import json
from pathlib import Path
from typing import Any

import pytest
import torch
from safetensors.torch import load_file

from kuiper.analysis.budget import Budget
from kuiper.analysis.curves import average
from kuiper.analysis.loading import load as load_study
from kuiper.analysis.readout import read_at
from kuiper.analysis.runs import X
from kuiper.analysis.tables import table
from kuiper.cluster.runs.states import ProcessStatus, State, job_status
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.errors import RecordError, SpecError
from kuiper.record.perf import load_perf
from kuiper.results.degraded import absences_in
from tests.support import forked
from tests.support.families import COMMON, FAMILIES
from tests.support.jobs import events, manager, only, trajectory, write_spec
from tests.support.simulating import simulate

SMALL = {**COMMON, "model": {"mlp": {"hidden": [8]}}, "eval_interval": 2}
LOOPS = ["parameter_server", "all_reduce_top_k", "diloco", "osgp", "ad_psgd", "scaffold", "fedbuff", "fedper", "learn",
         "byzsgd_median"]
"""One family for each loop over steps, and for each kind of state."""


def early_end(run_dir: Path) -> dict[str, Any] | None:
    [end] = events(run_dir, "end")
    assert end.get("early_end") == load_perf(run_dir / "ps" / "training_perf").get("early_end")
    return end.get("early_end")


def checkpoints(run_dir: Path, process: str = "ps") -> list[int]:
    return sorted(int(path.stem) for path in (run_dir / process / "checkpoint").glob("*.checkpoint"))


def clocks(run_dir: Path) -> list[float]:
    return [event["clock"] for event in events(run_dir, "step")]


@pytest.mark.parametrize("family", LOOPS)
def test_a_paused_run_continues_as_if_it_had_not_paused(tmp_path, family):
    conf = {**SMALL, **FAMILIES[family], "schedule": "cosine", "devices": "lognormal"}
    length = conf.get("steps") or conf["rounds"]
    whole = simulate(tmp_path / "whole", conf)
    run = simulate(tmp_path / "run", conf, pause_at=1)
    assert early_end(run) == {"cause": "pause", "reason": "", "step": 2, "steps": length}
    assert checkpoints(run) == [2] and not (run / "ps" / "model.safetensors").exists()
    assert early_end(simulate(run, conf, pause_at=4, resume=True))["step"] == 4
    assert early_end(simulate(run, conf, pause_at=4, resume=True)) is None
    assert (trajectory(run), clocks(run)) == (trajectory(whole), clocks(whole))
    assert (run / "ps" / "model.safetensors").read_bytes() == (whole / "ps" / "model.safetensors").read_bytes()


def test_diloco_pauses_at_its_first_evaluation_from_that_step_on(tmp_path):
    conf = {**SMALL, "steps": 10, "num_workers": 2, "algorithm": {"diloco": {"local_steps": 3, "delay": 1}}}
    run = simulate(tmp_path / "run", conf | {"eval_interval": 4}, pause_at=4)
    assert [event["step"] for event in events(run, "evaluation")] == [0, 6] and checkpoints(run) == [6]
    simulate(run, conf | {"eval_interval": 4}, resume=True)
    assert trajectory(run) == trajectory(simulate(tmp_path / "whole", conf | {"eval_interval": 4}))


@pytest.mark.parametrize("family", ["parameter_server", "d_psgd_adapt_first", "scaffold"])
def test_a_run_with_checkpoints_has_one_of_its_last_step(tmp_path, family):
    conf = {**SMALL, **FAMILIES[family], "checkpoint_interval": 4}
    run = simulate(tmp_path, conf)
    assert checkpoints(run)[-1] == (conf.get("steps") or conf["rounds"]) and early_end(run) is None


@pytest.mark.parametrize("family", ["parameter_server", "diloco", "osgp"])
def test_processes_pause_and_continue(tmp_path, monkeypatch, family):
    def paused(*arguments: Any) -> dict[str, Any]:
        config = compose(*arguments)
        return config | {"job": config["job"] | {"pause_at": 4}}

    conf = {**SMALL, **FAMILIES[family], "schedule": "cosine"}
    monkeypatch.setattr(forked, "compose", paused)
    job = forked.Forked(write_spec(tmp_path, "job", conf, 2))
    assert early_end(job.succeeded())["step"] == 4 and checkpoints(job.run_dir, "worker_1") == [4]
    job.resume()
    assert early_end(job.run_dir) is None
    assert trajectory(job.run_dir) == trajectory(simulate(tmp_path / "whole", conf))


def scores(run_dir: Path, name: str, kind: str = "evaluation") -> dict[int, float]:
    return {event["step"]: event[name] for event in events(run_dir, kind) if event["step"]}


def until(step: int, run_dir: Path) -> dict[str, list[Any]]:
    return {name: [line for line in lines if line[0] <= step] for name, lines in trajectory(run_dir).items()}


def target_of(whole: Path, step: int = 4) -> tuple[dict[str, float], int]:
    """The test loss of a full run at a step as a target, and the first evaluation of that run that is as low."""
    losses = scores(whole, "loss")
    return {"loss": losses[step]}, min(at for at, loss in losses.items() if loss <= losses[step])


@pytest.mark.parametrize("family", LOOPS)
def test_a_run_ends_at_the_first_evaluation_that_reaches_its_target(tmp_path, family):
    conf = {**SMALL, **FAMILIES[family], "checkpoint_interval": 3}
    whole = simulate(tmp_path / "whole", conf)
    target, step = target_of(whole)
    run = simulate(tmp_path / "run", conf | {"stop_at": target})
    for _ in range(2):  # the second time, as after a crash behind its last checkpoint
        assert (early_end(run)["cause"], early_end(run)["step"], checkpoints(run)[-1]) == ("stop_at", step, step)
        assert trajectory(run) == until(step, whole)
        assert json.loads((run / "ps" / "model.json").read_text())["step"] == step
        assert (run / "ps" / "private.safetensors").exists() == (family == "fedper")
        simulate(run, conf | {"stop_at": target}, resume=True)


@pytest.mark.parametrize("family, more", [
    ("parameter_server", {}), ("diloco", {}), ("osgp", {}), ("fedper", {}), ("learn", {}), ("byzsgd_median", {}),
    ("fedbuff", {"clock": "virtual"}),
    ("all_reduce_top_k", {"compressor": "none", "num_workers": 2, "transport": "collective", "security": "none"}),
])
def test_processes_end_where_a_simulation_does(tmp_path, family, more):
    conf = {**SMALL, **FAMILIES[family], **more, "checkpoint_interval": 3}
    whole = simulate(tmp_path / "whole", conf | {"transport": "mesh"})
    target, step = target_of(whole)
    servers = {"ps_ip": ["localhost:2"]} if "num_servers" in conf else {}
    job = forked.Forked(write_spec(tmp_path, "job", conf | {"stop_at": {"loss": target["loss"] + 1e-6}}, 2, **servers))
    if family in ("osgp", "byzsgd_median"):  # only rank 0's checkpoint says that the run has ended
        job.resume()
    run = job.succeeded()
    assert early_end(run)["step"] == step and not absences_in(run)
    assert [end["step"] for end in events(run, "end", "worker_2")] == [step]
    assert checkpoints(run, "worker_2")[-1:] == ([] if family in ("fedbuff", "byzsgd_median") else [step])
    assert (run / "worker_2" / "private.safetensors").exists() == (family == "fedper")
    assert "transport" in more or trajectory(run) == until(step, whole)


PLAIN = {**SMALL, "algorithm": "parameter_server", "num_workers": 2, "steps": 40, "validation": 0.2}


def test_a_target_may_be_a_score_or_a_number_of_a_step(tmp_path):
    whole = simulate(tmp_path / "whole", PLAIN | {"optimizer": {"sgd": {"lr": 0.5}}})
    for name, values, sign in (("top_1", scores(whole, "top_1"), 1), ("training_loss", scores(whole, "loss", "step"), -1)):
        expected = min(step for step in range(2, 41, 2) if sign * values[step] >= sign * values[20])
        conf = PLAIN | {"optimizer": {"sgd": {"lr": 0.5}}, "stop_at": {name: values[20]}, "eval_at_bytes": ["100kB"]}
        assert early_end(simulate(tmp_path / name, conf))["step"] == expected > 2


def test_patience_counts_evaluations_without_improvement_across_a_resume(tmp_path):
    conf = PLAIN | {"optimizer": {"sgd": {"lr": 2.0}}}
    values = list(scores(simulate(tmp_path / "whole", conf), "validation_top_1").values())
    count = next(count for count in range(4, 20) if max(values[count - 3 : count]) <= max(values[: count - 3]))
    run = simulate(tmp_path / "run", conf | {"patience": 3}, pause_at=2 * count - 2)
    assert early_end(simulate(run, conf | {"patience": 3}, resume=True)) == {
        "cause": "patience", "reason": "validation_top_1 has not improved for 3 evaluations", "step": 2 * count, "steps": 40}


def test_a_private_run_has_spent_the_epsilon_of_the_rounds_that_it_ran(tmp_path):
    conf = {**SMALL, **FAMILIES["central_dp"]}
    spent = scores(simulate(tmp_path / "short", conf | {"rounds": 4}), "epsilon", "step")
    run = simulate(tmp_path / "run", conf | {"rounds": 50, "stop_at": {"epsilon": spent[3]}})
    assert early_end(run)["step"] == 4 and load_study(run).rows()[0]["epsilon"] == spent[4]


PLATEAU = {"_target_": "torch.optim.lr_scheduler.ReduceLROnPlateau", "patience": 0, "factor": 0.3, "threshold": 0.05}
TINY = """
import torch
from torch.utils.data import TensorDataset

def sets():
    x = torch.randn(3, 32, 4, generator=torch.Generator().manual_seed(0))
    return [(each, (each.sum(1) > 0).long()) for each in x]

def load():
    return dict(zip(("train", "test", "validation"), (TensorDataset(*each) for each in sets())))

def net():
    made = torch.nn.Linear(4, 2)
    torch.nn.init.zeros_(made.weight), torch.nn.init.zeros_(made.bias)
    return made
"""


@pytest.mark.parametrize("length, algorithm, local_steps", [
    ("steps", "parameter_server", 1),
    ("steps", {"diloco": {"local_steps": 2, "outer_lr": 1, "outer_momentum": 0}}, 1),
    ("rounds", {"fedavg": {"clients_per_round": 1, "overcommit": 1.0, "local_steps": 3}}, 3),
])
def test_plateau_equals_a_plain_pytorch_loop_across_a_resume(tmp_path, monkeypatch, length, algorithm, local_steps):
    """One worker whose batch is its whole data."""
    (tmp_path / "plateau_objects.py").write_text(TINY)
    monkeypatch.syspath_prepend(tmp_path)
    own = importlib.import_module("plateau_objects")
    model, (train, _, validation) = own.net(), own.sets()
    optimizer = torch.optim.SGD(model.parameters(), lr=0.5)
    scheduler = torch.optim.lr_scheduler.ReduceLROnPlateau(optimizer, patience=1, factor=0.3, threshold=0.2)
    for step in range(1, 25):
        for _ in range(local_steps):
            optimizer.zero_grad()
            torch.nn.functional.cross_entropy(model(train[0]), train[1]).backward()
            optimizer.step()
        if step % 2 == 0:
            scheduler.step(torch.nn.functional.cross_entropy(model(validation[0]), validation[1]).item())
    assert optimizer.param_groups[0]["lr"] < 0.1
    conf = {
        "model": {"_target_": "plateau_objects.net"}, "dataset": {"_target_": "plateau_objects.load"}, "num_workers": 1,
        "optimizer": {"_target_": "torch.optim.SGD", "lr": 0.5}, "schedule": PLATEAU | {"patience": 1, "threshold": 0.2},
        "algorithm": algorithm, length: 24, "eval_interval": 2, "batch_size": 32}
    for pause_at in (14, 16, None):
        simulate(tmp_path, conf, pause_at, resume=pause_at != 14, allow=["plateau_objects"])
    torch.testing.assert_close(load_file(tmp_path / "ps" / "model.safetensors"), dict(model.state_dict()))


@pytest.mark.parametrize("family", ["scaffold", "fedbuff", "diloco", "byzsgd"])
def test_plateau_is_the_same_in_processes(tmp_path, family):
    conf = {**SMALL, **FAMILIES[family], "validation": 0.2, "eval_interval": 1}
    conf |= {"clock": "virtual"} if family == "fedbuff" else {}
    servers = {"ps_ip": ["localhost:2"]} if "num_servers" in conf else {}
    run = forked.follow(write_spec(tmp_path, "job", conf | {"schedule": PLATEAU}, 2, **servers))
    assert trajectory(run) == trajectory(simulate(tmp_path / "simulated", conf | {"schedule": PLATEAU}))
    assert trajectory(run) != trajectory(simulate(tmp_path / "constant", conf))


OWN = PLAIN | {"metrics": {"miss": {"_target_": "torch.nn.CrossEntropyLoss"}}, "validation": 0.2}
PRIVATE = {**SMALL, **FAMILIES["central_dp"], "validation": 0.2}


@pytest.mark.parametrize("conf, says", [
    (PLAIN | {"stop_at": {"top1": 90}}, "did you mean 'top_1'"),
    (PLAIN | {"stop_at": {"top_1": 190}}, "in percent"),
    (PLAIN | {"stop_at": {"validation_top1": 90}, "validation": 0.2}, "did you mean 'validation_top_1'"),
    (OWN | {"stop_at": {"miss": 0.1}}, "{miss: {at_most: 0.1}}"),
    (OWN | {"patience": 2, "primary_metric": "miss"}, "{miss: min}"),
    (OWN | {"schedule": PLATEAU, "primary_metric": "miss"}, "{miss: min}"),
    (PLAIN | {"stop_at": {"train_loss": {"at_most": 1}}}, "write training_loss"),
    (PLAIN | {"stop_at": 90}, "must be a mapping"),
    (PLAIN | {"stop_at": {"top_1": "90%"}}, "a finite number"),
    (PLAIN | {"stop_at": {"nodes_worst": 90}}, r"scores: \[nodes\]"),
    (PLAIN | {"stop_at": {"epsilon": 1}}, "needs central_dp"),
    (PLAIN | {"patience": 2, "validation": 0}, "validation: 0.1"),
    (PLAIN | {"schedule": PLATEAU, "validation": 0}, "validation: 0.1"),
    (PLAIN | {"schedule": PLATEAU, "algorithm": "all_reduce"}, "needs a server"),
    (PRIVATE | {"stop_at": {"training_loss": 1}}, "central_dp does not allow"),
    (PRIVATE | {"stop_at": {"validation_top_1": 90}}, "held out of the clients' data"),
    (PRIVATE | {"patience": 2}, "held out of the clients' data"),
    (PRIVATE | {"schedule": PLATEAU}, "held out of the clients' data"),
    (PRIVATE | {"stop_at": {"top_1": 90}, "partition": "natural"}, "belong to clients"),
])
def test_check_refuses(tmp_path, conf, says):
    with pytest.raises(SpecError, match=says):
        compose(load(write_spec(tmp_path, "job", conf, 0), simulate=True), True, "run")


@pytest.mark.parametrize("bound, step", [("at_most", 2), ("at_least", None)])
def test_a_stated_direction_decides(tmp_path, bound, step):
    run = simulate(tmp_path, OWN | {"stop_at": {"miss": {bound: 100}}})
    assert (early_end(run) or {}).get("step") == step


def test_a_fork_gets_no_credit_for_its_parents_steps_or_for_an_attack_that_it_never_met(tmp_path):
    attacked = {"aggregator": "median", "attack": "sign_flip", "num_byzantine": 1}
    conf = PLAIN | {"num_workers": 4}
    runs = load_study(simulate(tmp_path / "a", conf), simulate(tmp_path / "b", conf | attacked))
    worst = table(runs, "aggregator,num_byzantine,f", "", worst_over="attack")
    assert not any(entry.best for entry in worst.cells.values())
    runs[1].config["job"]["parent"] = {"step": 2}
    assert [read_at(runs, "top_1", Budget(X.ROUND, step)).runs[1].evaluations[-1]["top_1"] for step in (2, 4)] == ["not evaluated", runs[1].values[2]]


def test_a_metric_that_check_cannot_rule_out_fails_the_run_at_its_first_evaluation(tmp_path):
    with pytest.raises(ExceptionGroup) as raised:
        simulate(tmp_path, PLAIN | {"stop_at": {"rmse": 1}})
    assert raised.group_contains(SpecError, match="needs the metric rmse") and list(scores(tmp_path, "loss")) == [2]


def test_tables_and_curves_mark_runs_that_ended_early(tmp_path):
    conf = PLAIN | {"optimizer": {"sgd": {"lr": 0.5}}, "steps": 20}
    early = [simulate(tmp_path / f"early{seed}", conf | {"seed": seed, "stop_at": {"top_1": 30}}) for seed in (1, 2)]
    full = [simulate(tmp_path / "full", conf), simulate(tmp_path / "paused", conf | {"seed": 1}, pause_at=4)]
    assert early_end(early[0])["step"] != early_end(early[1])["step"]
    runs = load_study(*early, *full)
    entries = list(table(runs).cells.values())
    assert sorted(entry.remark for entry in entries) == ["1 of 2 missing", "ended early"]
    assert not any(entry.best for entry in entries)
    assert average(runs)[0].title == "stop_at=top_1 30 (2 of 2 ended early)"


def test_a_run_that_diverged_before_its_pause_is_not_missing(tmp_path):
    run = simulate(tmp_path, PLAIN | {"optimizer": {"sgd": {"lr": 1e6}}}, pause_at=4)
    assert [entry.remark for entry in table(load_study(run)).cells.values()] == ["diverged"]


@pytest.mark.parametrize("keep", ["last", "best"])
def test_a_copy_of_a_model_that_the_run_has_replaced_is_refused(tmp_path, keep):
    conf = PLAIN | {"optimizer": {"sgd": {"lr": 0.5}}, "checkpoint_interval": 20, "save_model": keep}
    about = simulate(tmp_path, conf | {"steps": 2}) / "ps" / "model.json"
    copied = about.read_bytes()
    runs = load_study(simulate(tmp_path, conf | {"steps": 20}, resume=True))
    runs.model()
    about.write_bytes(copied)
    with pytest.raises(RecordError, match="model of step [02], which the run replaced"):
        runs.model()


def test_wandb_marks_a_pause_until_the_run_has_finished(tmp_path, monkeypatch):
    from kuiper.record.trackers import wandb

    monkeypatch.setenv("WANDB_MODE", "offline")
    monkeypatch.setenv("WANDB_ERROR_REPORTING", "false")
    tracker = wandb.start(simulate(tmp_path, PLAIN, pause_at=4) / "ps", load_study(tmp_path)[0].config)
    try:
        tracker._mark_early_end()
        assert "paused" in tracker._run.tags and tracker._run.summary["early_end"] == "paused at step 4 of 40"
        simulate(tmp_path, PLAIN, resume=True)
        tracker._mark_early_end()
        assert "paused" not in tracker._run.tags and tracker._run.summary["early_end"] == ""
    finally:
        tracker.close(failed=False)


def test_commands_say_why_a_run_ended(tmp_path):
    spec = write_spec(tmp_path, "early", PLAIN | {"checkpoint_interval": 10}, 0)
    done = manager("submit", str(spec), "--simulate", "--follow", "-o", "stop_at.loss=10")
    said = "ended early at step 2 of 40: loss reached 10"
    assert done.returncode == 0 and "SUCCEEDED" in done.stdout and said in done.stdout, done.stdout + done.stderr
    job = only(manager("status", "early", "--json"))
    assert (job["state"], job["degraded"], job["early_end"]["cause"]) == ("SUCCEEDED", [], "stop_at")
    for command in ("status", "show"):
        assert said in manager(command, "early").stdout
    assert "has a length of 40" in manager("run", "early", "--from-step", "999").stderr
    assert "did you mean 'steps'" in manager("resume", "early", "-o", "step=80").stderr
    assert "-o steps=80 -o stop_at=null" in manager("resume", "early", "-o", "steps=80").stderr


@pytest.mark.parametrize("cause, state", [("pause", State.STOPPED), ("patience", State.SUCCEEDED)])
def test_a_paused_job_has_not_succeeded(cause, state):
    end = {"cause": cause, "reason": "", "step": 4, "steps": 10}
    status = job_status([ProcessStatus("ps", "localhost", State.SUCCEEDED, early_end=end)], submitting=False)
    assert (status.state, status.early_end) == (state, end)
