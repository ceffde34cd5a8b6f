"""Real jobs with a process that starts slowly or is killed."""

import json
import shutil
from pathlib import Path

import pytest

import kuiper
from tests.support.faults import at_step, kill, status, wait_for
from tests.support.jobs import events, follow, gate_at, manager, only, own_choice, trajectory, wait_over, write_spec

CONF = {"dataset": "digits", "model": "softmax", "algorithm": "d_psgd", "num_workers": 4, "steps": 12,
        "eval_interval": 6, "batch_size": 8, "schedule": "paced"}
SLOW_IMPORT = """
import os, time

while os.environ.get("KUIPER_PROCESS") == "worker_2" and os.path.exists({gate!r}):
    time.sleep(0.02)

def paced(step, steps):
    return 1.0
"""


def slow_spec(folder: Path, conf: dict) -> tuple[Path, Path]:
    """Return a spec whose second worker imports the user's module only once the gate file is removed, and that file."""
    spec, gate = write_spec(folder, "slow", conf, 2), folder / "gate"
    gate.touch()
    own_choice(folder, "schedule", "paced", SLOW_IMPORT.format(gate=str(gate)))
    return spec, gate


def test_a_process_that_is_still_starting_is_waited_for(tmp_path: Path) -> None:
    spec, gate = slow_spec(tmp_path, CONF)
    job = only(manager("submit", str(spec), "--json"))
    try:
        told = "waiting up to 600 s for the other processes; worker_2 is importing your modules"
        wait_for(lambda: status(job)["reason"].startswith(told))
        assert told in manager("status", "slow").stdout
        wait_for(lambda: status(job)["processes"][1]["device"] and "worker_1" not in status(job)["reason"])
    finally:
        gate.unlink()
    assert wait_over("slow") == 0
    assert (status(job)["degraded"], status(job)["reason"]) == ([], "")
    simulated = follow(spec, "--simulate")
    assert trajectory(job["run_dir"])["evaluations"] == trajectory(simulated["run_dir"])["evaluations"]


@pytest.mark.quick
def test_a_run_without_one_process_is_marked_and_not_reused(tmp_path: Path) -> None:
    spec = write_spec(tmp_path, "study", {**CONF, "seed": [1, 2]}, 2)
    gate = gate_at(spec, 4)
    first, _ = json.loads(manager("submit", str(spec), "--json").stdout)
    try:
        wait_for(lambda: at_step(first) >= 3)
        kill(first, "worker_2")
        wait_for(lambda: events(first["run_dir"], "gone"))
    finally:
        gate.unlink()
    assert wait_over("study") == 0
    seen = status(first)
    [absence] = seen["degraded"]
    assert (seen["state"], absence["nodes"], absence["back_at"]) == ("SUCCEEDED", [2, 3], None)
    assert absence["missing_from"] in (4, 5)
    for command in (["list", "--all"], ["status", "study"], ["status", first["run_id"]], ["wait", "study"]):
        done = manager(*command)
        assert (done.stdout + done.stderr).count("degraded: nodes 2-3 missing from step") == 1, command
    assert "nodes 2-3 missing" in manager("show", first["run_id"]).stdout
    for flags, seeds in (([], [2]), (["--include-degraded"], [1, 2])):
        [row] = json.loads(manager("plot", "study", "-o", str(tmp_path / "a.png"), "--json", *flags).stdout)["configurations"]
        assert (sorted(row["seeds"]), row["degraded"]) == (seeds, {first["run_dir"]: [absence]})

    run_dir = Path(first["run_dir"])
    for path in run_dir.glob("*/degraded.json"):  # as release 0.3.0 stored it
        path.unlink()
    record = json.loads((run_dir / "job.json").read_text())
    del record["final"]["degraded"]
    (run_dir / "job.json").write_text(json.dumps(record))
    assert status(first)["degraded"] == [absence] == list(kuiper.load(run_dir)[0].degraded)
    planned = json.loads(manager("plan", str(spec), "job_conf.join_timeout=1h", "--json").stdout)
    assert [(job["need"], job["because"]) for job in planned] == [("again", "the earlier run is degraded"), ("done", "")]

    shutil.rmtree(run_dir / "ps")  # as if it were on another host
    (run_dir / "job.json").write_text(json.dumps(record))
    assert "degraded: process 2 failed" in manager("list", "--all").stdout and "1 degraded" in manager("list").stdout


@pytest.mark.parametrize("momentum, degraded", [("none", False), ("damped", True)])
def test_a_restart_degrades_a_run_only_if_state_was_lost(momentum: object, degraded: bool, tmp_path: Path) -> None:
    conf = {**CONF, "algorithm": "parameter_server", "clock": "virtual", "worker_momentum": momentum}
    spec = write_spec(tmp_path, "restart", conf, 2, on_failure={"retry": 1})
    gate = gate_at(spec, 4)
    job = only(manager("submit", str(spec), "--json"))
    try:
        wait_for(lambda: at_step(job) >= 3)
        kill(job, "worker_2")
        wait_for(lambda: events(job["run_dir"], "gone"))
    finally:
        gate.unlink()
    assert wait_over("restart") == 0
    assert [absence["state_reset"] for absence in status(job)["degraded"]] == [True] * degraded
    simulated = follow(spec, "--simulate")
    assert (trajectory(job["run_dir"]) != trajectory(simulated["run_dir"])) == degraded
