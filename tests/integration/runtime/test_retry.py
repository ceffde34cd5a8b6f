"""Workers that come back and workers that are slow: they cost their own rows, while they are away."""

import itertools
import json
import signal
from pathlib import Path
from typing import Any

import pytest

from tests.support.faults import at_step, await_failure, kill, pid_of, start, status, wait_for
from tests.support.jobs import events, manager, wait_over, write_spec

LONG = {"dataset": "digits", "model": "softmax", "algorithm": "parameter_server", "worker_momentum": 0.5,
        "num_workers": 3, "f": 1, "steps": 100_000, "eval_interval": 1000, "batch_size": 8, "schedule": "paced"}


def goes_on(job: dict[str, Any], steps: int = 10) -> None:
    before = at_step(job)
    wait_for(lambda: at_step(job) > before + steps)


def test_a_restarted_worker_joins_again_at_the_next_step(tmp_path: Path) -> None:
    conf = {**LONG, "aggregator": "average", "checkpoint_interval": 1000, "join_timeout": 3600}  # longer than the test may take
    job = start(write_spec(tmp_path, "again", conf, 3, on_failure={"retry": 1}))
    run_dir = job["run_dir"]
    kill(job, "worker_2")
    wait_for(lambda: events(run_dir, "joined"))
    goes_on(job)
    [gone], [joined] = events(run_dir, "gone"), events(run_dir, "joined")
    assert gone["nodes"] == joined["nodes"] == [1] and joined["attempt"] == 1
    rows = {event["step"]: event["rows"] for event in events(run_dir, "step")}
    assert rows[joined["step"] - 1] == 2 and rows[joined["step"]] == 3 and rows[max(rows)] == 3
    assert '"msg": "joined: ' in (Path(run_dir) / "ps" / "log").read_text()
    back = [event["step"] for event in events(run_dir, "step", "worker_2") if event["step"] >= joined["step"]]
    assert back[0] == joined["step"]
    assert {p["name"]: p["state"] for p in status(job)["processes"]}["worker_2"] == "RUNNING"

    kill(job, "worker_2")  # once more than it is started again
    wait_for(lambda: {p["name"]: p["state"] for p in status(job)["processes"]}["worker_2"] == "FAILED")
    goes_on(job)
    assert len(events(run_dir, "joined")) == 1 and events(run_dir, "step")[-1]["rows"] == 2
    kill(job, "ps")  # the job begins again without worker_2
    wait_for(lambda: [one["reason"] for one in events(run_dir, "gone")] == ["ended by signal 9"])
    goes_on(job)
    kill(job, "ps")  # without a restart left it is final: no worker is started again to look for it
    assert wait_over("again") == 100
    worker = json.loads((Path(run_dir) / "worker_1" / "exit.json").read_text())
    assert worker["attempts"] == 2 and status(job)["state"] == "FAILED"


def test_a_worker_that_every_step_needs_is_waited_for(tmp_path: Path) -> None:
    conf = {key: value for key, value in LONG.items() if key != "f"} | {"join_timeout": 3600}  # longer than the test may take
    job = start(write_spec(tmp_path, "all", conf, 3, on_failure={"retry": 1}))
    run_dir = job["run_dir"]
    kill(job, "worker_2")
    wait_for(lambda: events(run_dir, "joined"))
    goes_on(job)
    assert {event["rows"] for event in events(run_dir, "step")} == {3}
    kill(job, "worker_2")  # once more than it is started again: there is nothing to wait for
    await_failure(job)
    assert "2 of 3 senders are alive" in status(job)["reason"]


def test_a_killed_peer_joins_again_at_a_checkpoint(tmp_path: Path) -> None:
    """The one in the middle: it connects to those before it and after it, and has its own last model."""
    conf = {key: value for key, value in LONG.items() if key not in ("f", "worker_momentum")}
    conf |= {"algorithm": "d_psgd", "topology": "ring", "checkpoint_interval": 50}
    job = start(write_spec(tmp_path, "peers", conf, 3, on_failure={"retry": 1}))
    run_dir = job["run_dir"]
    wait_for(lambda: at_step(job) > 60)
    kill(job, "worker_2")
    wait_for(lambda: events(run_dir, "joined"))
    goes_on(job)
    [joined] = events(run_dir, "joined")
    assert joined["nodes"] == [1] and joined["step"] % 50 == 1
    rows = {event["step"]: event["rows"] for event in events(run_dir, "step")}
    assert rows[joined["step"] - 1] == 2 and rows[joined["step"]] == rows[max(rows)] == 6
    steps = [event["step"] for event in events(run_dir, "step", "worker_2")]
    assert joined["step"] in steps and joined["step"] - 1 not in steps
    assert manager("stop", "peers").returncode == 0


def test_two_peers_killed_at_once_join_again(tmp_path: Path) -> None:
    """Neighbours of each other: each begins again while the other is away, too."""
    conf = {key: value for key, value in LONG.items() if key not in ("f", "worker_momentum")}
    conf |= {"algorithm": "d_psgd", "topology": "ring", "num_workers": 4, "checkpoint_interval": 20}
    job = start(write_spec(tmp_path, "two", conf, 4, on_failure={"retry": 1}))
    run_dir = job["run_dir"]
    wait_for(lambda: at_step(job) > 25)
    for name in ("worker_2", "worker_3"):
        kill(job, name)
    wait_for(lambda: len(events(run_dir, "joined")) == 2)
    goes_on(job)
    assert sorted(event["nodes"] for event in events(run_dir, "joined")) == [[1], [2]]
    assert events(run_dir, "step")[-1]["rows"] == 8
    assert {process["state"] for process in status(job)["processes"]} == {"RUNNING"}
    assert manager("stop", "two").returncode == 0


@pytest.mark.parametrize(
    ("conf", "why"), [({"algorithm": "choco", "compressor": "none"}, "go back to a checkpoint"), ({"algorithm": "d_psgd"}, "at a checkpoint")]
)
def test_peers_need_checkpoints_to_come_back(conf: dict[str, Any], why: str, tmp_path: Path) -> None:
    settings = {key: value for key, value in LONG.items() if key not in ("f", "worker_momentum")} | conf
    spec = write_spec(tmp_path, "peers", settings, 2, on_failure={"retry": 1})
    refused = manager("check", str(spec))
    assert refused.returncode == 3 and why in refused.stdout + refused.stderr


@pytest.mark.parametrize("rule", [{"quorum": 2}, {"deadline": 0.8}])
def test_a_worker_that_is_stopped_for_a_while(rule: dict[str, Any], tmp_path: Path) -> None:
    job = start(write_spec(tmp_path, "slow", {**LONG, "aggregator": "average", **rule}, 3))
    run_dir = job["run_dir"]
    kill(job, "worker_3", signal.SIGSTOP)
    wait_for(lambda: "(stopped)" in Path(f"/proc/{pid_of(job, 'worker_3')}/status").read_text())
    goes_on(job, 2)  # past the last row that it has sent
    wait_for(lambda: events(run_dir, "step")[-1]["rows"] == 2)
    stopped, left = at_step(job), len(events(run_dir, "step", "worker_3"))
    goes_on(job, 3 if "deadline" in rule else 300)
    away = events(run_dir, "step")[stopped + 1 :]
    assert all((event["rows"], event["late"]) == (2, 1) for event in away)
    kill(job, "worker_3", signal.SIGCONT)
    wait_for(lambda: len(events(run_dir, "step", "worker_3")) > left + 20)
    done = [event["step"] for event in events(run_dir, "step", "worker_3")]
    gaps = [later - step for step, later in itertools.pairwise(done)]
    assert max(gaps) > 1  # what it was too late for
    assert not events(run_dir, "gone") and status(job)["state"] == "RUNNING"
    if "deadline" in rule:
        steps = {event["step"] for event in away}
        late = [event for event in events(run_dir, "late") if event["step"] in steps]
        assert len(late) == len(away) and all((e["nodes"], e["deadline"]) == ([2], 0.8) for e in late)
        assert "nodes [2], deadline 0.8" in (Path(run_dir) / "ps" / "log").read_text()
        wait_for(lambda: events(run_dir, "step")[-1]["rows"] == 3)
    assert manager("stop", "slow").returncode == 0
