"""`fork`, `resume -o steps=N` and `run --from-step`, as a user runs them."""

import json
import shutil
from pathlib import Path
from typing import Any

import yaml

import kuiper
from kuiper.analysis.curves import average
from kuiper.analysis.groups import by_configuration
from tests.support.jobs import events, follow, manager, only, own_choice, trajectory, write_spec

CONF = {
    "dataset": "digits", "model": "softmax", "algorithm": "parameter_server", "num_workers": 4, "num_byzantine": 1,
    "aggregator": "centered_clipping", "attack": "sign_flip", "worker_momentum": 0.5, "security": "none",
    "optimizer": {"sgd": {"lr": 0.5, "momentum": 0.9}}, "steps": 7, "eval_interval": 2, "checkpoint_interval": 3,
}  # fmt: skip
FAILING = """
import os

def failing(step, steps):
    return 1 / (step != 4 or "KUIPER_MENDED" in os.environ)
"""


def done(*words: str) -> dict[str, Any]:
    ended = manager(*words, "--follow", "--json")
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return only(ended)


def refused(*words: str, code: int = 3) -> str:
    ended = manager(*words)
    assert ended.returncode == code, ended.stdout + ended.stderr
    return ended.stderr


def files(run_dir: str) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in Path(run_dir).rglob("*") if path.is_file()}


def test_real_processes_are_forked_and_trained_longer(tmp_path: Path) -> None:
    spec = write_spec(tmp_path, "parent", CONF, 2)
    parent = follow(spec, "-o", "optimizer.lr=0.1")
    assert "nothing to train" in refused("fork", "parent")
    assert "its checkpoints: 7, 6, 3" in refused("fork", "parent", "--from-step", "4", code=5)
    assert "cannot change model" in refused("fork", "parent", "-o", "model=mlp", "-o", "steps=9")
    assert "divide the nodes differently" in refused("fork", "parent", "-o", "worker_ips=[localhost:1]", "-o", "steps=9")
    before = files(parent["run_dir"])

    same = done("fork", "parent", "--from-step", "3", "-o", "job_name=same")
    assert trajectory(same["run_dir"]) == trajectory(parent["run_dir"])
    changed = done("fork", "parent", "--simulate", "-o", "aggregator=median", "-o", "attack=alie", "-o", "steps=9")
    about = yaml.safe_load(Path(changed["run_dir"], "config.yaml").read_text())["job"]["parent"]
    assert (changed["job_name"], about["run_id"], about["step"]) == ("parent-fork", parent["run_id"], 7)
    [fresh] = events(changed["run_dir"], "not_inherited")
    assert all(name.startswith("rule ") for name in fresh["state"])
    assert f"forked from parent {parent['run_id']} at 7" in manager("show", "parent-fork").stdout
    assert manager("run", "parent-fork", "--from-step", "0").stdout.startswith("all 2 digests equal")
    assert files(parent["run_dir"]) == before
    [ordinary], [fork] = kuiper.load(parent["run_dir"]), kuiper.load(same["run_dir"])
    both = kuiper.load(parent["run_dir"], changed["run_dir"])
    assert any("parent-fork of parent@7" in str(note) for note in both.notes) and "forked at step 7" in average(both)[1].title
    fork.config["conf"]["seed"] += 1
    assert len(by_configuration([ordinary, fork])) == 2

    assert "cannot become smaller" in refused("resume", "parent", "-o", "steps=5")
    assert "counts its length in steps" in refused("resume", "parent", "-o", "rounds=9")
    assert "--checkpoints needs --follow" in refused("resume", "parent", "--checkpoints", code=2)
    assert "step 9/9" in manager("resume", "parent", "-o", "steps=9", "--follow", "--checkpoints").stderr
    longer = only(manager("status", "parent", "--json"))
    long = follow(spec, "--simulate", "-o", "optimizer.lr=0.1", "-o", "steps=9", "-o", "job_name=long")
    assert longer["run_id"] == parent["run_id"] and trajectory(longer["run_dir"]) == trajectory(long["run_dir"])
    assert follow(spec, "--needed", "-o", "optimizer.lr=0.1", "-o", "steps=9")["run_id"] == parent["run_id"]
    plan = manager("plan", str(spec), "-o", "optimizer.lr=0.1", "--json")
    assert same["run_id"] not in plan.stdout and plan.returncode == 0  # a fork is not reused as an ordinary run


def test_a_study_is_trained_longer_unless_the_length_has_entered_its_steps(tmp_path: Path) -> None:
    cosine = {"_target_": "torch.optim.lr_scheduler.CosineAnnealingLR", "T_max": "${steps}"}
    study = {"grid": {"schedule": ["constant", "cosine", cosine]}}
    spec = write_spec(tmp_path, "study", CONF, 0, study=study, mode="simulate")
    jobs = json.loads(manager("submit", str(spec), "--follow", "--json").stdout)
    before = files(jobs[0]["run_dir"])
    said = refused("resume", "study", "-o", "steps=9")
    assert "schedule.T_max is computed from steps" in said and f"fork {jobs[2]['run_id']} -o steps=9" in said
    assert "the schedule cosine depends on the length" in refused("resume", jobs[1]["run_id"], "-o", "steps=9")
    assert files(jobs[0]["run_dir"]) == before

    assert manager("submit", str(spec), "--set", "schedule=constant,step", "--follow").returncode == 0
    assert manager("resume", "study", "-o", "steps=9", "--follow").returncode == 0
    assert "nothing to do" in manager("submit", str(spec), "--set", "schedule=constant,step", "-o", "steps=9").stdout
    assert [each["step"] for each in events(jobs[0]["run_dir"], "evaluation")] == [0, 2, 4, 6, 8, 9]


def test_a_seed_that_was_trained_longer_is_not_averaged_with_the_others(tmp_path: Path) -> None:
    spec = write_spec(tmp_path, "study", CONF, 0, study={"grid": {"seed": [1, 2]}}, mode="simulate")
    jobs = json.loads(manager("submit", str(spec), "--follow", "--json").stdout)
    done("resume", jobs[1]["run_id"], "-o", "steps=9")
    for runs in (kuiper.load("study"), kuiper.load(*(job["run_dir"] for job in jobs))):
        assert runs.axes["steps"] == ["7", "9"] and [len(curve.runs) for curve in average(runs)] == [1, 1]
        assert [entry.count for entry in kuiper.table(runs).cells.values()] == [1, 1]


def test_a_replay_meets_the_failure_and_verifies_a_published_run(tmp_path: Path, monkeypatch: Any) -> None:
    own_choice(tmp_path, "schedule", "failing", FAILING)
    spec = write_spec(tmp_path, "broken", CONF | {"schedule": "failing"}, 0, allow=["failing"], mode="simulate")
    run_dir = only(manager("submit", str(spec), "--follow", "--json"))["run_dir"]
    said = refused("run", "broken", "--from-step", "5", code=100)
    assert "from step 3" in said and "step 4: digest" in said and f'{tmp_path / "failing.py"}", line 5' in said

    published = shutil.copytree(run_dir, tmp_path / "published", ignore=shutil.ignore_patterns("checkpoint"))
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("KUIPER_MENDED", "1")
    assert "--allow failing" in refused("run", "published", "--from-step", "5")
    assert manager("run", "published", "--from-step", "5", "--allow", "failing").stdout.startswith("all 3 digests")
    metrics, environment = published / "ps" / "metrics.jsonl", published / "environment.json"
    metrics.write_text(metrics.read_text().replace(events(published, "evaluation")[1]["digest"], "0" * 16))
    environment.write_text(json.dumps(json.loads(environment.read_text()) | {"cpu": "Z80", "cpu_kind": {"vendor": "Zilog"}}))
    ended = manager("run", "published", "--from-step", "0", "--allow", "failing")
    assert ended.returncode == 100 and "first difference at step 2: digest" in ended.stdout and "Z80" in ended.stdout


def test_an_override_of_a_fork_selects_a_file_of_the_defaults_list(tmp_path: Path) -> None:
    (tmp_path / "optimizer").mkdir()
    (tmp_path / "optimizer/heavy.yml").write_text("sgd: {lr: 0.5, momentum: 0.9}")
    (tmp_path / "optimizer/sgd.yml").write_text("lr: 0.03")
    conf = {key: value for key, value in CONF.items() if key != "optimizer"}
    spec = write_spec(tmp_path, "parent", conf, 0, mode="simulate", defaults=[{"optimizer": "heavy"}])
    follow(spec, "-o", "optimizer.weight_decay=0.01")
    fork = done("fork", "parent", "optimizer=sgd", "steps=9")
    used = yaml.safe_load(Path(fork["run_dir"], "config.yaml").read_text())["conf"]["optimizer"]
    assert (used["lr"], used["momentum"], used["weight_decay"]) == (0.03, 0, 0.01)
