"""Jobs that a process cannot join again go back to a checkpoint as a whole, and end with the same bits."""

import json
from pathlib import Path
from typing import Any

import pytest

from tests.support.families import FAULTY
from tests.support.jobs import events, follow, manager, only, own_choice, trajectory, write_spec

CONF = {"dataset": "digits", "model": "softmax", "engine": "sequential", "num_workers": 4, "steps": 40, "batch_size": 8,
        "eval_interval": 10, "checkpoint_interval": 10, "schedule": "faulty"}
# First ps dies just before it records its end. In the next attempt, ps and a worker die just after that.
AT_THE_END = """
import os

from kuiper.record import Recorder

DIES_IN = {("ps", "0"): "end", ("ps", "1"): "close", ("worker_2", "1"): "close"}
if method := DIES_IN.get((os.environ.get("KUIPER_PROCESS"), os.environ.get("KUIPER_ATTEMPT"))):
    setattr(Recorder, method, lambda *_: os.kill(os.getpid(), 9))

def faulty(step, steps):
    return 1.0
"""
ONCE = [(25, "worker_2")]
JOBS: dict[str, tuple[dict[str, Any], list[tuple[int, str]]]] = {
    "choco": ({"algorithm": "choco", "compressor": "top_k"}, [(3, "worker_1"), (15, "error"), (25, "ps")]),
    "relay_sgd": ({"algorithm": "relay_sgd", "topology": "chain"}, ONCE),
    # These send on two channels, and wait for the second while rows of the first are there.
    "gradient_tracking": ({"algorithm": {"gradient_tracking": {"period": 3}}}, ONCE),
    "learn": ({"algorithm": "learn"}, ONCE),
    "osgp": ({"algorithm": "osgp", "clock": "virtual"}, ONCE),
    "all_reduce": ({"algorithm": "all_reduce"}, ONCE),
    "diloco": ({"algorithm": {"diloco": {"local_steps": 10, "fragments": 2, "delay": 2, "mixing": 0.5}}}, ONCE),
    "byzsgd": ({"algorithm": "byzsgd", "num_servers": 2, "aggregator": "median"}, ONCE),
}


def faulty(folder: Path, conf: dict[str, Any], faults: list[tuple[int, str]], retry: int) -> Path:
    servers = {"ps_ip": ["localhost:2"]} if "num_servers" in conf else {}
    source = FAULTY.format(faults=faults, at="ps_2" if servers else "worker_2", logs=str(folder / "logs"))
    own_choice(folder, "schedule", "faulty", source)
    return write_spec(folder, "back", CONF | conf, 2, on_failure={"retry": retry}, allow=["faulty"], **servers)


def attempts(job: dict[str, Any]) -> int:
    return json.loads((Path(job["run_dir"]) / "ps" / "exit.json").read_text())["attempts"]


@pytest.mark.parametrize("name", JOBS)
def test_a_loss_changes_no_bit(name: str, tmp_path: Path) -> None:
    conf, faults = JOBS[name]
    spec = faulty(tmp_path, conf, faults, retry=len(faults))
    job = follow(spec)
    assert attempts(job) == len(faults) + 1 and events(job["run_dir"], "resumed")[-1]["step"] == 20
    assert trajectory(job["run_dir"]) == trajectory(follow(spec, "--simulate", "-o", "job_name=alone")["run_dir"])


@pytest.mark.parametrize(("faults", "begun"), [([(15, "worker_2"), (25, "worker_2")], 2), ([(15, "failure")], 1)])
def test_a_loss_too_many_and_a_failure_end_the_job(faults: list[tuple[int, str]], begun: int, tmp_path: Path) -> None:
    done = manager("submit", str(faulty(tmp_path, {"algorithm": "choco", "compressor": "none"}, faults, retry=1)), "--follow", "--json")
    assert done.returncode == 100 and "worker_2" in only(done)["reason"] and attempts(only(done)) == begun


def test_all_go_by_the_process_with_the_fewest_restarts(tmp_path: Path) -> None:
    """worker_1 spends its restart before it joins. So nobody goes back when worker_2 is lost, and osgp goes on."""
    once = """setup_commands=['test "$KUIPER_PROCESS $KUIPER_ATTEMPT" != "worker_1 0"']"""
    job = follow(faulty(tmp_path, {"algorithm": "osgp"}, ONCE, retry=1), "-o", once)
    assert attempts(job) == 1 and {gone["rank"] for gone in events(job["run_dir"], "gone")} == {2}
    assert only(manager("status", "back", "--json"))["processes"][1]["reason"] == "started 2 times"


def test_losses_after_the_last_step(tmp_path: Path) -> None:
    spec = faulty(tmp_path, {"algorithm": "choco", "compressor": "none", "steps": 15}, [], retry=2)
    own_choice(tmp_path, "schedule", "faulty", AT_THE_END)
    job = follow(spec)
    assert [step["step"] for step in events(job["run_dir"], "step")] == list(range(1, 16)) and events(job["run_dir"], "end")
    processes = only(manager("status", "back", "--json"))["processes"]
    assert {(one["state"], one["reason"]) for one in processes[1:]} == {("SUCCEEDED", "started 2 times")}
    assert (processes[0]["state"], processes[0]["reason"]) == ("SUCCEEDED", "started 2 times, continued from step 15")
