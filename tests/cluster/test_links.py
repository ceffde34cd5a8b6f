"""Links that are cut, for a while and for good: what the mesh makes of it, and what one sees over ssh."""

import signal
import subprocess
import time
from pathlib import Path

import pytest

from kuiper.agent import processes
from tests.cluster.jobs import LONG, begin, few, held, recorded, spec, status, step, submit, trains
from tests.cluster.lab import Lab
from tests.cluster.namespaces import NamespaceHost
from tests.support import forked
from tests.support.faults import wait_for
from tests.support.jobs import events, manager, trajectory, wait_over, write_spec

pytestmark = pytest.mark.usefixtures("forked_jobs")
ROBUST = {**LONG, "aggregator": "multi_krum", "num_workers": 8, "num_byzantine": 2, "attack": "alie", "steps": 30,
          "eval_interval": 10, "batch_size": 16, "schedule": "held"}
SILENCE = 5
BOUND = 90
"""Twice what the silence of 30 s, the default, takes to be noticed, and the time that a process needs to end."""


@pytest.mark.usefixtures("real_speed")
def test_a_day_in_the_life_of_a_job(network: Lab, tmp_path: Path) -> None:
    """Its submitter is killed, a link is cut for 10 s, an sshd is ended: it has the bits of a simulation."""
    limit = held(tmp_path)
    limit.write_text("30")
    simulated = forked.follow(write_spec(tmp_path, "simulated", ROBUST, 0, allow=["held"]), simulate=True)
    limit.write_text("10")
    server, _, cut, down = network.hosts
    path = spec(network, tmp_path, "day", ROBUST, allow=["held"])
    follower = begin("submit", str(path), "-f", stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    wait_for(lambda: manager("status", "day").returncode == 0)
    job = status("day")
    wait_for(lambda: step(server, job) == 10)
    complaints = tmp_path / "complaints"
    logs = begin("logs", "day", "-f", text=True, stdout=subprocess.PIPE, stderr=complaints.open("w"))
    follower.send_signal(signal.SIGKILL)
    follower.wait()
    down.stop()
    cut.cut()
    limit.write_text("20")
    time.sleep(10)  # what is promised
    assert step(server, job) < 20
    cut.mend()
    wait_for(lambda: step(server, job) == 20)
    seen = status("day")
    assert seen["state"] == "RUNNING" and not seen["processes"][3]["reached"]
    unreached = f"{down.address} port 22: it cannot be reached: "
    wait_for(lambda: unreached in complaints.read_text())  # it may have waited for the cut link first
    down.start()
    limit.write_text("30")
    assert wait_over("day", timeout=200) == 0
    collected = manager("collect", "day")
    assert collected.returncode == 0, collected.stderr
    assert trajectory(job["run_dir"]) == trajectory(simulated)
    assert not events(job["run_dir"], "gone") and not events(job["run_dir"], "late")
    said, _ = logs.communicate(timeout=60)
    assert logs.returncode == 0 and said.count("training begins") == 4


def test_what_one_sees_over_a_link_that_is_cut(network: Lab, tmp_path: Path) -> None:
    """And with the silence that is the default, its process ends by itself."""
    server, other, lost = network.hosts[:3]
    job = submit(spec(few(network), tmp_path, "cut", {**LONG, "num_workers": 4}))
    wait_for(lambda: step(server, job) > 5)
    lost.cut()
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    asked = {verb: begin(verb, "cut", **pipes) for verb in ("status", "logs", "collect")}
    for verb, one in asked.items():
        said, _ = one.communicate(timeout=100)
        assert one.returncode == 104 and f"{lost.address} port 22: it cannot be reached" in said, verb
    stopped = manager("stop", "cut")
    assert stopped.returncode == 104 and lost.address in stopped.stderr
    wait_for(lambda: not server.processes and not other.processes, 60)
    wait_for(lambda: not lost.processes, BOUND)
    lost.mend()
    for verb in ("status", "stop", "logs", "collect"):
        assert manager(verb, "cut").returncode == 0, verb
    assert status("cut")["processes"][2]["state"] in ("FAILED", "STOPPED")


def test_a_link_that_is_cut_for_good(network: Lab, tmp_path: Path) -> None:
    """Who tolerates it goes on, who does not ends and says why; and nothing stays behind the cut for long."""
    server, lost, other = network.hosts[:3]
    common = {key: value for key, value in LONG.items() if key not in ("f", "aggregator")}
    common |= {"num_workers": 3, "silence": SILENCE}
    jobs = {name: submit(spec(lab, tmp_path, name, {**common, **conf}, **more))
            for name, lab, conf, more in (
                ("robust", few(network), {"aggregator": "average", "f": 1}, {}),
                ("gossip", few(network), {"algorithm": "elastic_gossip"}, {}),
                ("all", few(network), {"algorithm": "all_reduce"}, {}),
                ("again", Lab(network.folder, [server, lost]), {}, {"on_failure": {"retry": 1}}))}

    def runs(name: str, host: NamespaceHost) -> bool:
        return any(who["pid"] in host.processes for who in processes.marked(KUIPER_RUN=jobs[name]["run_id"]))

    for job in jobs.values():
        trains(server, job)
    lost.cut()
    for name in ("robust", "gossip", "all"):
        wait_for(lambda name=name: not runs(name, lost), BOUND)
    wait_for(lambda: not runs("all", server))
    lost.mend()
    for name in ("robust", "gossip", "again"):
        trains(server, jobs[name])
    assert [event["rows"] for event in recorded(server, jobs["robust"], "step")[-1:]] == [2]
    assert [event["nodes"] for event in recorded(server, jobs["again"], "joined")] == [[0, 1, 2]]
    seen = {name: status(name) for name in jobs}
    assert [seen[name]["state"] for name in jobs] == ["RUNNING", "RUNNING", "FAILED", "RUNNING"]
    assert f"worker_1 was silent for {SILENCE} s" in seen["all"]["reason"]
    for name in ("robust", "gossip", "all"):
        worker = seen[name]["processes"][1]
        assert worker["state"] == "FAILED" and f"was silent for {SILENCE} s: its host" in worker["reason"]

    other.cut()
    wait_for(lambda: not runs("robust", server), BOUND)
    wait_for(lambda: not runs("robust", other), BOUND)
    other.mend()
    reason = status("robust")["reason"]
    assert "all workers that it waits for are lost" in reason and "worker_2 was silent" in reason
    for name in jobs:
        assert manager("stop", name).returncode == 0
