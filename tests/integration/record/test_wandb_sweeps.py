"""Jobs under the real `wandb agent`, wandb's Stop button, and the user's own wandb settings and service."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

import kuiper
from tests.cluster.jobs import LONG, SHORT
from tests.support import fork_server
from tests.support.faults import wait_for
from tests.support.jobs import ROOT, events, manager, only, write_spec
from tests.wandb_server import KEY, WandbServer, log_in, serve  # noqa: F401 - the fixture `server`

SMALL = {"dataset": "iris", "num_workers": 2, "f": 0, "tracker": "wandb"}
ONLINE = {"tracker": {"wandb": {"mode": "online"}}}


def start_trial(run_id: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Set what the agent sets, without its seconds between two trials."""
    file = Path(f"wandb/sweep-s/config-{run_id}.yaml").absolute()
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text("wandb_version: 1\n")
    for name, value in {"SWEEP_ID": "s", "RUN_ID": run_id, "SWEEP_PARAM_PATH": str(file), "PROJECT": "p"}.items():
        monkeypatch.setenv(f"WANDB_{name}", value)


def losses(job: dict[str, Any]) -> list[tuple[int, float]]:
    return [(event["step"], event["loss"]) for event in events(job["run_dir"], "evaluation")]


def test_the_agent_prunes_one_trial_and_the_next_is_the_run_of_its_job(tmp_path: Path, server: WandbServer) -> None:
    log_in(server)
    spec = write_spec(tmp_path, "demo", LONG | SMALL, 0, mode="simulate", recover=True)
    server.command = [str(fork_server.python()), str(ROOT / "manager.py"), "submit", str(spec), "${args_no_hyphens}"]
    server.trials = {"one": {"optimizer.lr": 0.01}, "two": {"steps": 2}}
    words = [sys.executable, "-m", "wandb", "agent", "--count", "2", "ann/p/s"]
    agent = subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    try:
        wait_for(lambda: list(tmp_path.glob("logs/demo/*/ps/wandb.json")))  # A stopped job does not wait for `wandb.init`.
        first = only(manager("status", "demo", "--json"))
        server.pruned.add("one")
        output = agent.communicate(timeout=120)[0]
    finally:
        agent.kill()
    assert only(manager("status", first["run_id"], "--json"))["state"] == "STOPPED", output
    one, two = server.runs.values()
    assert "stopped" in one.tags and json.loads(one.config)["optimizer.lr"]["value"] == 0.01
    assert two.points("test/loss") == losses(only(manager("status", "demo", "--json"))) and two.sweep == "s"
    assert "diverged" not in two.tags
    assert {word.rpartition("/")[2] for word in output.split() if "/p/runs/" in word} == {"one", "two"}


@pytest.mark.parametrize("seed", [1, [1, 2]], ids=["job", "mean"])
def test_a_trial_with_nested_and_null_parameters_diverges_and_gets_a_tag(seed: Any, tmp_path: Path, server: WandbServer) -> None:
    log_in(server)
    conf = SHORT | SMALL | {"model": "mlp", "optimizer": {"sgd": {"momentum": 0.5}}, "clip_grad_norm": 1.0, "seed": seed}
    spec = write_spec(tmp_path, "demo", conf, 0, mode="simulate")
    server.command = [str(fork_server.python()), str(ROOT / "manager.py"), "submit", str(spec), "${args_no_hyphens}"]
    server.trials = {"one": {"optimizer": {"lr": 1e30, "nesterov": True}, "clip_grad_norm": None}}
    subprocess.run([sys.executable, "-m", "wandb", "agent", "--count", "1", "ann/p/s"], timeout=120, check=True)
    used = kuiper.load("demo")[0].config["conf"]
    assert [used["optimizer"][key] for key in ("lr", "nesterov", "momentum")] == [1e30, True, 0.5] and used.get("clip_grad_norm") is None
    assert "ann/p/one" in server.runs and all("diverged" in run.tags for run in server.runs.values())
    assert "optimizer.lr" in manager("check", str(spec), "optimizer={'lr': 0.01}").stderr  # outside an agent


def test_a_cancelled_sweep_stops_its_jobs_and_frees_their_name(tmp_path: Path, server: WandbServer, monkeypatch: pytest.MonkeyPatch) -> None:
    log_in(server)
    spec = write_spec(tmp_path, "demo", LONG | SMALL | {"seed": [1, 2], "schedule": "paced"}, 0, mode="simulate")
    server.command = [sys.executable, str(ROOT / "manager.py"), "submit", str(spec), "${args_no_hyphens}"]
    server.trials = {"one": {"optimizer.lr": 0.01}}
    agent = subprocess.Popen([sys.executable, "-m", "wandb", "agent", "ann/p/s"])
    try:
        wait_for(lambda: "ann/p/one" in server.runs, 120)
        first = [job["run_id"] for job in json.loads(manager("status", "demo", "--json").stdout)]
        server.is_cancelled = True
        agent.wait(120)
    finally:
        agent.kill()
    start_trial("two", monkeypatch)
    second = only(manager("submit", str(spec), "-o", "steps=2", "-o", "seed=1", "--json"))
    assert (second["job_name"], second["state"]) == ("demo", "SUCCEEDED")
    assert [only(manager("status", run_id, "--json"))["state"] for run_id in first] == ["STOPPED"] * 2


def test_a_trial_gets_the_mean_over_its_seeds_also_if_they_are_reused(
        tmp_path: Path, server: WandbServer, monkeypatch: pytest.MonkeyPatch) -> None:
    log_in(server)
    spec = write_spec(tmp_path, "demo", SHORT | SMALL | {"seed": [2, 3]}, 0, mode="simulate")
    for name in ("one", "two"):
        start_trial(name, monkeypatch)
        jobs = json.loads(manager("submit", str(spec), "--json").stdout)
        mean = [(step, pytest.approx((a + b) / 2)) for (step, a), (_, b) in zip(*map(losses, jobs), strict=True)]
        trial = server.runs.pop(f"ann/p/{name}")
        assert trial.points("test/loss") == mean and json.loads(trial.summary)["test/loss"] == mean[-1][1]
        assert trial.sweep == "s" and trial.exit_code == 0
    runs = {path: (run.sweep, run.points("test/loss")) for path, run in server.runs.items()}
    assert runs == {f"ann/p/{job['run_id']}": (None, losses(job)) for job in jobs}
    start_trial("three", monkeypatch)
    done = manager("submit", str(spec), "-o", "seed=2", "--set", "batch_size=4,8")
    assert "no score" in done.stderr and "differ in batch_size" in done.stderr and "ann/p/three" not in server.runs


@pytest.mark.parametrize(("mode", "workers"), [("online", 1), ("forward", 0)])
def test_the_stop_button_stops_a_job_that_recovers(mode: str, workers: int, tmp_path: Path, server: WandbServer) -> None:
    log_in(server)
    spec = write_spec(tmp_path, "demo", LONG | SMALL | {"tracker.wandb.mode": mode}, workers, recover=True)
    manager("submit", str(spec), *([] if workers else ["--simulate"]))
    wait_for(lambda: server.runs)
    [run] = server.runs.values()
    run.stopped = True
    assert manager("wait", "demo", timeout=120).returncode == 103
    job = only(manager("status", "demo", "--json"))
    assert {process["state"] for process in job["processes"]} == {"STOPPED"} and not events(job["run_dir"], "resumed")
    assert list(Path(job["run_dir"]).glob("ps/checkpoint*")) and "stopped" in run.tags and run.exit_code == 0


@pytest.mark.parametrize(("command", "verb"), [("offline", ["submit", "--follow"]), ("disabled", ["run"])])
def test_wandbs_own_commands_prevent_uploads(
        command: str, verb: list[str], tmp_path: Path, server: WandbServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WANDB_API_KEY", KEY)
    subprocess.run([sys.executable, "-m", "wandb", command], check=True)
    spec = write_spec(tmp_path, "demo", SHORT | SMALL | ONLINE, 0, mode="simulate")
    done = manager(*verb, str(spec))
    assert done.returncode == 0 and "went off" not in done.stdout and not server.requests
    assert len(list(tmp_path.glob("logs/demo/*/ps/wandb/offline-run-*"))) == (command == "offline")


def test_a_job_outlives_the_wandb_service_of_its_script(tmp_path: Path, server: WandbServer) -> None:
    log_in(server)
    spec = write_spec(tmp_path, "demo", SHORT | SMALL | ONLINE, 0, mode="simulate")
    script = f"import kuiper, wandb; wandb.login(); wandb.init(project='mine'); kuiper.submit({str(spec)!r})"
    subprocess.run([sys.executable, "-c", script], check=True)
    assert manager("wait", "demo").returncode == 0
    job = only(manager("status", "demo", "--json"))
    assert server.runs[f"ann/kuiper/{job['run_id']}"].points("test/loss") == losses(job)
