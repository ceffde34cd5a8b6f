"""Several servers, or none, as real processes: up to f that die cost nothing, and resume brings all back."""

import re
from pathlib import Path

import pytest

from tests.support.faults import await_failure, kill, start, status, wait_for
from tests.support.jobs import events, manager, wait_over, write_spec

CONF = {"dataset": "digits", "model": "softmax", "algorithm": "byzsgd", "aggregator": "median", "num_workers": 3,
        "num_servers": 4, "f_servers": 1, "steps": 100_000, "eval_interval": 5, "checkpoint_interval": 5,
        "batch_size": 8, "schedule": "paced"}


def trained(job: dict) -> int:
    return events(job["run_dir"], "step")[-1]["step"]


@pytest.mark.parametrize("variant", ["servers", "median"])
def test_up_to_f_servers_die_and_resume_brings_all_back(tmp_path: Path, variant: str) -> None:
    conf = {**CONF, "algorithm": {"byzsgd": {"variant": variant}}}
    job = start(write_spec(tmp_path, "servers", conf, 1, ps_ip=["localhost:4"]))
    kill(job, "ps_3")
    wait_for(lambda: events(job["run_dir"], "gone"))
    assert [event["nodes"] for event in events(job["run_dir"], "gone")] == [[5]]
    before = trained(job)
    wait_for(lambda: trained(job) > before + 15)
    assert set(events(job["run_dir"], "evaluation")[-1]["servers"]) <= {"3", "4", "6"}
    wait_for(Path(job["run_dir"], "ps_3", "exit.json").exists)
    seen = status(job)
    assert (seen["state"], {one["name"]: one["state"] for one in seen["processes"]}["ps_3"]) == ("RUNNING", "FAILED")

    kill(job, "ps")  # the others may see it go, or see each other go first
    assert wait_over("servers") == 100
    seen = status(job)
    assert {one["state"] for one in seen["processes"]} == {"FAILED"}
    assert seen["state"] == "FAILED" and "ps: signal 9" in seen["reason"], seen
    others = [one["reason"] for one in seen["processes"] if one["name"] not in ("ps", "ps_3")]
    assert all("the server is gone" in reason for reason in others), others
    stopped = trained(job)
    resumed = manager("resume", job["run_id"])
    assert resumed.returncode == 0, resumed.stderr
    wait_for(lambda: trained(job) > stopped + 15)
    assert {one["state"] for one in status(job)["processes"]} == {"RUNNING"}
    last = events(job["run_dir"], "evaluation")[-1]
    assert last["loss"] < 1.5 and last["consensus_distance"] < 0.1
    assert manager("stop", job["run_id"]).returncode == 0


def test_up_to_f_peers_die(tmp_path: Path) -> None:
    conf = {**CONF, "algorithm": {"learn": {"asynchronous": True, "non_iid": True}}, "num_workers": 4, "f": 1,
            "num_servers": None, "f_servers": None}
    conf = {key: value for key, value in conf.items() if value is not None}
    job = start(write_spec(tmp_path, "peers", conf, 4))
    kill(job, "worker_2")
    wait_for(lambda: events(job["run_dir"], "gone"))
    before = trained(job)
    wait_for(lambda: trained(job) > before + 15)  # over checkpoints, too
    assert events(job["run_dir"], "evaluation")[-1]["loss"] < 1.5
    kill(job, "worker_3")
    await_failure(job)
    assert re.search("[012] of 4 senders are alive, 3 are needed", status(job)["reason"])  # the others end, too


def test_more_than_f_servers_are_a_failure(tmp_path: Path) -> None:
    job = start(write_spec(tmp_path, "servers", CONF, 1, ps_ip=["localhost:4"]))
    kill(job, "ps_2")
    kill(job, "ps_4")
    await_failure(job)
    reason = status(job)["reason"]
    if "ps_3 ended with an error" in reason:  # the other survivor lost its quorum first
        assert "1 of 4 senders are alive, 3 are needed" in reason
        error = Path(job["run_dir"], "ps_3", "error.json")
        wait_for(error.exists)
        reason = error.read_text()
    assert "2 of 4 senders are alive, 3 are needed" in reason
