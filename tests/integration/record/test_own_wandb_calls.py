"""The user's own `wandb.log` beside `tracker: wandb`, the names of runs, and `stop`."""

import json
from pathlib import Path

import pytest

import kuiper
from kuiper.cluster.prepare.trial_build import build_once
from kuiper.config.compose import compose
from kuiper.config.load import load
from tests.support import fork_server
from tests.support.faults import wait_for
from tests.support.jobs import PYTHON, events, manager, only, write_spec
from tests.support.trackers import record
from tests.wandb_server import log_in, serve  # noqa: F401 - the fixture `server`

MINE = """
import os, time, torch, wandb
from wandb import log

def step(model, batch, node, step):
    loss = torch.nn.functional.cross_entropy(model(batch[0]), batch[1])
    log({"mine": torch.tensor(10.0 * step + node), "train/loss": -1, "step": 0})
    if wandb.run is not None:
        wandb.run.log({"nested": {"text": f"of {step}"}}, step=1000)
    if step > 4 and "SLOW" in os.environ:
        time.sleep(0.05)
    fails = step == 5 and os.path.exists(os.environ.get("FAIL", ""))
    while fails and wandb.run.disabled:  # A failing job hardly waits for a tracker that is still starting.
        time.sleep(0.05)
    assert not fails
    return loss

def scores(model, batches):
    wandb.log({"scored": 1, "mine": -5})
    return {"one": 1.0}

def model():
    wandb.log({"size": 15})
    return torch.nn.Linear(4, 3)
"""
CONF = {"algorithm": "parameter_server", "num_workers": 4, "dataset": "iris", "model": "softmax", "batch_size": 4, "steps": 6,
        "eval_interval": 2, "checkpoint_interval": 3, "task": "classification", "train_step": {"_target_": "mine.step"},
        "evaluate": {"_target_": "mine.scores"}, "primary_metric": "top_1",
        "tracker": {"wandb": {"mode": "online"}}, "pool": None}
MEANS = [(step, 10 * step + 1.5) for step in range(1, 7)]


@pytest.fixture(autouse=True)
def own_state(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv(PYTHON, str(fork_server.python()))


def follow(*words):
    done = manager(*map(str, words), "--follow", "--json")
    assert done.returncode == 0, done.stdout + done.stderr
    return Path(only(done)["run_dir"])


def spec(folder, processes=0, **conf):
    (folder / "mine.py").write_text(MINE)
    return write_spec(folder, "own", CONF | conf, processes, allow=["mine"])


def assert_has_the_record(run, run_dir):
    assert run.points("train/loss") == [(each["step"], each["loss"]) for each in events(run_dir, "step")]
    assert run.points("test/top_1") == [(each["step"], each["top_1"]) for each in events(run_dir, "evaluation")]
    assert [json.loads(line)["_step"] for line in run.lines] == list(range(7)) and run.exit_code == 0


@pytest.mark.parametrize("pool", [None, 2])
def test_both_kinds_of_rows_arrive_once_at_their_steps_also_after_a_resume(pool, tmp_path, server, monkeypatch):
    log_in(server)
    (tmp_path / "fail").touch()
    monkeypatch.setenv("FAIL", str(tmp_path / "fail"))
    assert manager("submit", str(spec(tmp_path, pool=pool)), "--simulate", "--follow").returncode
    (tmp_path / "fail").unlink()
    run_dir = follow("resume", "own")
    assert [each["step"] for each in events(run_dir, "resumed")] == [3]
    [run] = server.runs.values()
    assert_has_the_record(run, run_dir)
    assert run.points("mine") == MEANS and run.points("user/train/loss") == [(step, -1) for step in range(1, 7)]
    assert run.points("nested.text") == [(step, f"of {step}") for step in range(1, 7)]
    assert run.points("scored") == [(step, 1) for step in (0, 2, 4, 6)]
    assert run.points("evaluate/mine") == [(step, -5) for step in (0, 2, 4, 6)]
    assert ("calls wandb" in (run_dir / "ps" / "log").read_text()) == bool(pool)


def test_a_worker_process_keeps_its_numbers_in_its_record(tmp_path, server):
    log_in(server)
    run_dir = follow("submit", spec(tmp_path, processes=1))
    [run] = server.runs.values()
    assert_has_the_record(run, run_dir)
    lines = map(json.loads, (run_dir / "worker_1" / "metrics.jsonl").read_text().splitlines())
    logged = sorted((line["step"], line["logged"]["mine"]) for line in lines if "logged" in line)
    assert logged == [(step, 10 * step + node) for step in range(1, 7) for node in range(4)]


def test_a_forwarded_job_in_this_process_records_the_numbers_and_restores_wandb(tmp_path, server):
    import wandb

    before = wandb.log
    [run] = kuiper.simulate(spec(tmp_path, tracker={"wandb": {"mode": "forward"}}, model={"_target_": "mine.model"}), in_process=True)
    assert events(run.folder, "evaluation")[0]["logged"]["size"] == 15
    assert [(each["step"], each["logged"]["mine"]) for each in events(run.folder, "step")] == MEANS
    assert wandb.run is None and wandb.log is before and not server.requests


def test_config_and_summary_from_before_the_trackers_start_reach_its_run(tmp_path, server):
    log_in(server)
    path = spec(tmp_path)
    (tmp_path / "mine.py").write_text(MINE + """
if wandb.run is not None:
    wandb.config.update({"weight": 3})
    wandb.summary["size"] = 15

def step(model, batch, step):
    while step == 4 and wandb.run.disabled:
        time.sleep(0.01)
    log({"weight": wandb.config.get("weight", 1)})
    return torch.nn.functional.cross_entropy(model(batch[0]), batch[1])
""")
    follow("submit", path, "--simulate", "self_check=false")
    [run] = server.runs.values()
    assert run.points("weight") == [(step, 3) for step in range(1, 7)] and json.loads(run.summary)["size"] == 15


def test_settings_have_readable_names_that_the_users_code_may_use_for_its_own(tmp_path, server):
    log_in(server)
    path = spec(tmp_path, optimizer={"sgd": {"lr": 0.25}}, seed=4, batch_size=8)
    (tmp_path / "mine.py").write_text(MINE + """
def step(model, batch, step):
    while step == 4 and wandb.run.disabled:
        time.sleep(0.01)
    if step == 4:
        wandb.config.update({"batch_size": 99})
    log({"seed": wandb.config.get("seed", -1)})
    return torch.nn.functional.cross_entropy(model(batch[0]), batch[1])
""")
    follow("submit", path, "--simulate", "self_check=false")
    [run] = server.runs.values()
    config = {name: each["value"] for name, each in json.loads(run.config).items()}
    expected = {"algorithm": "parameter_server", "optimizer": "sgd", "optimizer.lr": 0.25, "seed": 4, "batch_size": 99,
                "train_step": "mine.step", "dataset": "iris"}
    assert {name: config[name] for name in expected} == expected and config["conf"]["batch_size"] == 8
    assert {value for _, value in run.points("seed")} == {-1}


def test_a_trial_build_accepts_the_calls(tmp_path, server):
    one = load(spec(tmp_path), simulate=True)
    assert build_once(one, compose(one))["parameters"] == 15 and not server.requests


@pytest.mark.parametrize("options, cell, name, group", [
    ({}, "", "from shell", "week1"), ({"name": "mine", "group": "paper", "tags": ["c"]}, "seed: [4]", "mine seed=4", "paper"),
])
def test_name_group_and_tags_come_from_the_spec_or_the_submitters_variables(options, cell, name, group, tmp_path, server, monkeypatch):
    log_in(server)
    with monkeypatch.context() as shell:
        for variable, value in (("WANDB_NAME", "from shell"), ("WANDB_RUN_GROUP", "week1"), ("WANDB_TAGS", "a, b")):
            shell.setenv(variable, value)
        path = spec(tmp_path, tracker={"wandb": {"mode": "online", **options}}, seed=[4] if cell else 4)
        config = compose(load(path, simulate=True).each()[0], run_id="r1")
    record(tmp_path, ["wandb"], range(1, 3), config)
    [run] = server.runs.values()
    assert (run.name, run.group) == (name, group) and {"a", "b", "iris", *options.get("tags", ())} <= set(run.tags)


@pytest.mark.parametrize("interval", [None, 3])
def test_stop_leaves_the_last_evaluated_model_and_no_failure_and_resume_names_an_edit(interval, tmp_path, server, monkeypatch):
    monkeypatch.setenv("SLOW", "1")
    log_in(server)
    path = spec(tmp_path, steps=10_000, checkpoint_interval=interval)
    assert manager("submit", str(path), "--simulate").returncode == 0
    run_dir = Path(only(manager("status", "own", "--json"))["run_dir"])
    ps = run_dir / "ps"
    wait_for(lambda: (ps / "exit.json").exists() or ((ps / "wandb.json").exists() and len(events(run_dir, "evaluation")) > 2))
    assert manager("stop", "own").returncode == 0
    [run] = server.runs.values()
    assert run.exit_code == 0 and "stopped" in run.tags
    step = json.loads((run_dir / "ps" / "model.json").read_text())["step"]
    assert step in [each["step"] for each in events(run_dir, "evaluation")[-2:]]  # It may have been stopped during the last one.
    whole = follow("submit", path, "--simulate", f"steps={step}", "tracker.wandb.mode=offline", "job_name=whole")
    assert (run_dir / "ps" / "model.safetensors").read_bytes() == (whole / "ps" / "model.safetensors").read_bytes()
    if interval:
        path.write_text(path.read_text().replace("batch_size: 4", "batch_size: 5"))
        said = manager("resume", "own").stderr
        assert manager("stop", "own").returncode == 0
        assert "own.yml has changed" in said and "fork" in said
