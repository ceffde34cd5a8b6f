"""Jobs over ssh, as a user runs them: `manager.py` in a process of its own, real training, real faults."""

import contextlib
import json
import os
import pty
import re
import signal
import subprocess
from pathlib import Path

import numpy as np
import pytest
import torch
import yaml

from kuiper.agent import processes
from kuiper.analysis.saved_model import load
from kuiper.errors import JobFailed
from tests.cluster.idle import submit_idle
from tests.cluster.jobs import (
    LONG,
    SHORT,
    asleep,
    begin,
    few,
    idle,
    nothing_left,
    recorded,
    spec,
    status,
    step,
    submit,
    there,
    trains,
)
from tests.cluster.lab import Lab
from tests.support import forked
from tests.support.families import COMMON, FAMILIES
from tests.support.faults import wait_for
from tests.support.jobs import events, manager, trajectory, wait_over, write_spec
from tests.support.virtual import ATTACKED, QUORUMS

pytestmark = pytest.mark.usefixtures("forked_jobs")
COMPARED = {"algorithm": "parameter_server", "num_workers": 2, "model": "softmax", "steps": 5, "batch_size": 2}
MORE = {
    "byzsgd_quorums": {**QUORUMS["byzsgd_median"], "clock": "virtual"},
    "ctma_mu2": {**ATTACKED, "algorithm": "parameter_server", "aggregator": {"ctma": {"base": "median"}},
                 "worker_momentum": "mu2", "optimizer": "anytime", "clock": "virtual"},
}


@pytest.mark.parametrize("family", ["parameter_server", "elastic_gossip", "fedavg", "byzsgd", *MORE])
def test_hosts_change_no_bit(family: str, lab: Lab, tmp_path: Path) -> None:
    conf = {**COMMON, **(FAMILIES | MORE)[family]}
    simulated = forked.follow(write_spec(tmp_path, "simulated", conf, 0), simulate=True)
    servers = [{"host": host.address, "port": host.port, "processes": 2} for host in lab.hosts[:2]]
    several = {"ps_ip": servers} if "num_servers" in conf else {}
    over = submit(spec(few(lab), tmp_path, "over", conf, **several))
    assert wait_over("over") == 0
    collected = manager("collect", "over")
    assert collected.returncode == 0, collected.stderr
    assert trajectory(over["run_dir"]) == trajectory(simulated)


def test_weights_travel_to_every_host_and_back(lab: Lab, tmp_path: Path) -> None:
    conf = {**COMMON, **FAMILIES["elastic_gossip"]}
    first = forked.follow(write_spec(tmp_path, "first", conf, 0), simulate=True)
    conf["init_from"] = str(first)
    over = submit(spec(few(lab, 2), tmp_path, "over", conf))
    simulated = forked.follow(write_spec(tmp_path, "simulated", conf, 0), simulate=True)
    assert wait_over("over") == 0
    times = [json.loads(line) for line in manager("logs", "over", "--phases", "--json").stdout.splitlines()]
    assert times[0]["process"] == "ps" and len(times) > 1 and any(one["steps"] for one in times[1:])
    assert manager("collect", "over").returncode == 0
    assert trajectory(over["run_dir"]) == trajectory(simulated)
    assert manager("plot", "over", "-o", str(tmp_path / "plot.png")).returncode == 0
    assert "environment.json" in os.listdir(over["run_dir"])
    again = json.loads(manager("collect", "over", "--json").stdout)
    assert sum(one["bytes"] for one in again) == 0
    weights = [load(run).state_dict() for run in (over["run_dir"], simulated)]
    assert all(torch.equal(weights[0][name], weights[1][name]) for name in weights[1])


def test_several_servers_or_none(lab: Lab, tmp_path: Path) -> None:
    """Peers on hosts have the simulation's bits. Of four servers on two hosts one is killed, which costs nothing."""
    confs = {family: {**COMMON, **FAMILIES[family]} for family in ("learn", "collectives")}
    peers = {name: submit(spec(few(lab), tmp_path, name, conf)) for name, conf in confs.items()}
    conf = {**LONG, "algorithm": {"byzsgd": {"variant": "median"}}, "aggregator": "median", "num_workers": 4, "f": 1,
            "num_servers": 4, "f_servers": 1}
    servers = [{"host": host.address, "port": host.port, "processes": 2} for host in lab.hosts[:2]]
    first, second = lab.hosts[:2]
    job = submit(spec(few(lab, 2), tmp_path, "servers", conf, ps_ip=servers))
    trains(first, job)
    os.kill(json.loads((there(second, job, "ps_4") / "proc.json").read_text())["pid"], signal.SIGKILL)
    wait_for(lambda: recorded(first, job, "gone"))
    trains(first, job)
    wait_for((there(second, job, "ps_4") / "exit.json").exists)
    assert {one["name"]: one["state"] for one in status("servers")["processes"]}["ps_4"] == "FAILED"
    assert manager("stop", "servers").returncode == 0
    for name, over in peers.items():
        assert wait_over(name) == 0 and manager("collect", name).returncode == 0
        simulated = forked.follow(write_spec(tmp_path, f"{name}-simulated", confs[name], 0), simulate=True)
        assert trajectory(over["run_dir"]) == trajectory(simulated)


def test_the_job_needs_its_submitter_no_more(lab: Lab, tmp_path: Path) -> None:
    """Nor any connection: the submitter is killed, connections are dropped, and then an sshd ends."""
    server, _, down = hosts = lab.hosts[:3]
    path = spec(few(lab), tmp_path, "alone", LONG)
    follower = begin("submit", str(path), "--follow", "-q", stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    wait_for(lambda: manager("status", "alone").returncode == 0 and status("alone")["state"] == "RUNNING")
    follower.send_signal(signal.SIGKILL)
    follower.wait()
    for host in hosts:
        host.drop_connections()
    job = status("alone")
    trains(server, job)
    seen = status("alone")
    assert {process["state"] for process in seen["processes"]} == {"RUNNING"} and seen["processes"][0]["step"]
    assert [process["host"] for process in seen["processes"]] == [host.address for host in hosts]
    logs = manager("logs", "alone")
    assert {line.split()[0] for line in logs.stdout.splitlines()} == {"ps", "worker_1", "worker_2"}

    down.stop()
    trains(server, job)
    seen = status("alone")
    worker = seen["processes"][2]
    assert seen["state"] == "RUNNING" and not worker["reached"] and worker["state"] == "RUNNING"
    assert "cannot be reached" in worker["reason"]
    waited = manager("wait", "alone", "--timeout", "3")
    assert waited.returncode == 101 and waited.stderr.count("cannot be reached") == 1
    stopped = manager("stop", "alone")
    assert stopped.returncode == 104 and f"{down.address} port" in stopped.stderr
    partly = manager("collect", "alone")
    assert partly.returncode == 104 and down.address in partly.stderr
    assert events(job["run_dir"], "step")
    down.start()
    stopped = manager("stop", "alone")
    assert stopped.returncode == 0 and "all its processes have exited" in stopped.stdout
    nothing_left(seen)
    assert manager("collect", "alone").returncode == 0


def test_seeds_take_turns_on_every_host(lab: Lab, tmp_path: Path) -> None:
    """The submitter has done its part once all are queued; each seed runs as by itself, bit for bit."""
    conf = {**COMMON, **FAMILIES["parameter_server"]}
    jobs = submit(spec(few(lab), tmp_path, "turns", {**conf, "seed": [1, 2]}))
    assert [job["job_name"] for job in jobs] == ["turns/seed=1", "turns/seed=2"]
    assert wait_over("turns") == 0 and manager("collect", "turns").returncode == 0
    for seed, job in enumerate(jobs, start=1):
        alone = forked.follow(write_spec(tmp_path, f"alone{seed}", {**conf, "seed": seed}, 0), simulate=True)
        assert trajectory(job["run_dir"]) == trajectory(alone)
    for host in lab.hosts[1:3]:
        ends = [next(there(host, job, "").glob("worker_*/exit.json")) for job in jobs]
        first, second = (json.loads(path.read_text()) for path in ends)
        assert second["started"] >= first["ended"]


def test_a_worker_whose_turn_comes_early_waits_for_its_server(lab: Lab, tmp_path: Path) -> None:
    """On one host the first seed has failed, and is tolerated: there the second begins before elsewhere."""
    conf = {**LONG, "seed": [1, 2], "num_workers": 4}
    server, early = lab.hosts[:2]
    first, second = submit(spec(few(lab), tmp_path, "early", conf))
    wait_for(lambda: step(server, first) > 5)
    config = there(early, second, "config.yaml")  # only this worker gets a short timeout: the others have to start in time
    impatient = yaml.safe_load(config.read_text())
    impatient["conf"]["join_timeout"] = 0.5
    config.write_text(yaml.safe_dump(impatient))
    folder = there(early, first, "worker_1")
    processes.send(json.loads((folder / "proc.json").read_text()), signal.SIGKILL)
    doing = there(early, second, "worker_1") / "starting.json"
    wait_for(lambda: doing.exists() and "up to 0.5 s" in doing.read_text())
    trains(server, first, 30)  # of 0.1 s or more each: longer than it would wait for a server that has had its turn
    seen = status("early/seed=2")
    assert seen["state"] == "QUEUED" and status("early/seed=1")["state"] == "RUNNING"
    assert [one["state"] for one in seen["processes"]] == ["QUEUED", "RUNNING", "QUEUED"]
    assert manager("stop", "early/seed=1").returncode == 0
    wait_for(lambda: step(server, second) > 5)
    assert manager("stop", "early").returncode == 0 and manager("collect", "early/seed=2").returncode == 0
    assert [one["rows"] for one in events(second["run_dir"], "step")[:5]] == [4] * 5  # later ones see the stop
    for job in (first, second):
        nothing_left(job)


def test_a_process_that_cannot_start_rolls_all_back(lab: Lab, tmp_path: Path) -> None:
    """It has ended before the submitter looks at it; one that ends later is a matter of `on_failure`."""
    failing = lab.hosts[2]

    def until_ended(line: str, host: str = "") -> None:
        if line == "worker_2 started":
            wait_for(lambda: any(Path(failing.home).glob("kuiper/runs/broken/*/worker_2/exit.json")))

    path = spec(few(lab), tmp_path, "broken", LONG, setup_commands=["test $KUIPER_PROCESS != worker_2"])
    with pytest.raises(JobFailed, match=f"worker_2 on {failing.address} .*setup command failed"):
        submit_idle(path, progress=until_ended)
    nothing_left(status("broken"))


def test_what_a_setup_command_left_behind_is_swept(lab: Lab, tmp_path: Path) -> None:
    path = spec(few(lab, 2), tmp_path, "sessions", LONG, setup_commands=["setsid -f sleep 987", idle(tmp_path)])
    job = submit(path)
    wait_for(lambda: len(asleep(job)) == 2)
    assert manager("stop", "sessions", "--grace", "1").returncode == 0
    nothing_left(job)


def test_a_line_per_host(lab: Lab, tmp_path: Path) -> None:
    """On a terminal each is updated in place; elsewhere every step is a line."""
    lab = few(lab, 2)
    path = spec(lab, tmp_path, "lines", LONG, setup_commands=[idle(tmp_path)])
    master, slave = pty.openpty()
    submitting = begin("submit", str(path), stdout=subprocess.DEVNULL, stderr=slave)
    os.close(slave)
    said = b""
    with contextlib.suppress(OSError):  # how a terminal ends
        while data := os.read(master, 65536):
            said += data
    os.close(master)
    assert submitting.wait() == 0
    assert all(said.count(host.address.encode()) > 1 for host in lab.hosts)  # drawn again and again
    last = said.decode().rpartition("staged")[2]
    assert all(re.search(rf"\d s  {host.address} +RUNNING \(1\)", last) for host in lab.hosts), last
    manager("stop", "lines")
    plain = manager("submit", str(path)).stderr
    for host in lab.hosts:
        steps = re.findall(rf"\d s  {host.address}: (\w+)", plain)
        assert [step for step in steps if not step.startswith(("ps", "worker"))] == [
            "reached", "python", "code", "staged", "RUNNING"], plain
    manager("stop", "lines")


def test_code_is_sent_once(lab: Lab, tmp_path: Path) -> None:
    def bytes_to(name: str) -> int:
        before = sum(sent.values()) if (sent := wrote()) else 0
        submit(spec(few(lab, 2), tmp_path, name, LONG, setup_commands=[idle(tmp_path)], exp_path="~/sent"))
        assert manager("stop", name).returncode == 0
        return sum(wrote().values()) - before

    def wrote() -> dict[str, int]:
        files = [path for host in lab.hosts for path in Path(host.home, "sent").rglob("*") if path.is_file()]
        return {str(path): path.stat().st_size for path in files if "code" in path.parts or "agents" in path.parts}

    assert bytes_to("first") > 0
    assert bytes_to("second") == 0


def test_secrets_stay_secret(lab: Lab, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("API_KEY", "it's $(secret); \"x\"")
    path = spec(few(lab, 2), tmp_path, "secret", SHORT, secrets=["API_KEY"],
                setup_commands=['printf %s "$API_KEY" | sha256sum'])
    job = submit(path, "-v")
    wait_over("secret")
    expected = subprocess.run(["sha256sum"], input=os.environ["API_KEY"], text=True, capture_output=True).stdout
    assert expected.split()[0] in (there(lab.hosts[1], job, "worker_1") / "log").read_text()
    homes = [path for host in lab.hosts for path in Path(host.home).rglob("*") if path.is_file()]
    assert not any(b"$(secret)" in path.read_bytes() for path in [*homes, *Path(job["run_dir"]).rglob("*.json")])


def test_a_host_with_other_files_is_named(lab: Lab, tmp_path: Path) -> None:
    """The same path in each host's own home; the files differ in the test set only."""
    rng = np.random.default_rng(0)
    arrays = {"x_train": rng.random((60, 4)), "y_train": np.arange(60) % 2, "x_test": rng.random((20, 4)),
              "y_test": np.arange(20) % 2}
    lab = few(lab)
    for host in lab.hosts:
        np.savez(Path(host.home, "held.npz"), **arrays)
    _, missing, odd = lab.hosts
    np.savez(Path(odd.home, "held.npz"), **arrays | {"x_test": arrays["x_test"] + 1})
    conf = {**COMPARED, "dataset": {"npz": {"path": "~/held.npz"}}}
    path = spec(lab, tmp_path, "files", conf)
    asked = json.loads(manager("doctor", str(path), "--json").stdout)
    assert [one["host"] for one in asked if (one["subject"], one["verdict"]) == ("dataset", "wrong")] == [odd.address]
    assert not any("survey-" in one["detail"] for one in asked)  # of the other hosts, here on one machine
    Path(missing.home, "held.npz").unlink()
    for verb in (["submit", str(path)], ["plan", str(path), "--ask"]):
        done = manager(*verb)
        assert done.returncode == 4
        assert f"{odd.address}: {odd.home}/held.npz" in done.stderr and "not the same files as on other hosts" in done.stderr
        assert f"{missing.address}: there is no {missing.home}/held.npz" in done.stderr
    assert not (tmp_path / "logs").exists() and not list(Path(odd.home).glob("kuiper/runs/files/*"))
    np.savez(Path(missing.home, "held.npz"), **arrays)
    assert manager("submit", str(path), "--follow", "-o", "allow_different_data=true").returncode == 0
    for host in lab.hosts:
        Path(host.home, "held.npz").unlink()


def test_a_worker_killed_before_it_joins_is_not_waited_for(lab: Lab, tmp_path: Path) -> None:
    """Its agent, on another host than the server, has that told."""
    gate = tmp_path / "gate"
    hold = f"test $KUIPER_PROCESS != worker_2 || until test -e {gate}; do sleep 0.1; done"
    conf = {**SHORT, "num_workers": 4, "join_timeout": "1h"}
    path = spec(few(lab), tmp_path, "killed", conf, setup_commands=[hold])
    job = submit(path)
    folder = there(lab.hosts[2], job, "worker_2")
    os.kill(json.loads((folder / "proc.json").read_text())["pid"], signal.SIGKILL)
    wait_for(lambda: (folder / "exit.json").exists())
    gate.touch()  # for the one that tells it
    assert wait_over("killed", timeout=200) == 0
    seen = status("killed")
    assert [process["state"] for process in seen["processes"]] == ["SUCCEEDED", "SUCCEEDED", "FAILED"]
    [gone] = events(there(lab.hosts[0], job, ""), "gone")
    assert gone["rank"] == 2 and "did not join" not in gone["reason"]
    wait_for(lambda: not processes.marked(KUIPER_RUN=job["run_id"]))


def test_processes_compare_their_samples_at_their_start(lab: Lab, tmp_path: Path) -> None:
    """What nobody could look at before: only this process's setup commands lead to the other file."""
    x = np.eye(12)
    for name, test in (("one", x), ("other", x + 1)):
        np.savez(tmp_path / f"{name}.npz", x_train=x, y_train=np.arange(12) % 2, x_test=test, y_test=np.arange(12) % 2)
    setup = f'ln -sfn {tmp_path}/$(test "$KUIPER_PROCESS" = worker_1 && echo other || echo one).npz ~/mine.npz'
    conf = {**COMPARED, "dataset": {"npz": {"path": "~/mine.npz"}}}
    done = manager("submit", str(spec(few(lab, 2), tmp_path, "late", conf, setup_commands=[setup])), "--follow")
    said = f"worker_1 on {lab.hosts[1].address} holds other data: the test set is"
    assert done.returncode == 100 and said in done.stdout + done.stderr


def test_a_worker_without_its_data_is_not_waited_for(lab: Lab, tmp_path: Path) -> None:
    """Although others may be started again: starting it again would be pointless."""
    np.savez(tmp_path / "most.npz", x_train=np.eye(12), y_train=np.arange(12) % 2, x_test=np.eye(12),
             y_test=np.arange(12) % 2)
    setup = f'ln -sfn {tmp_path}/$(test "$KUIPER_PROCESS" = worker_1 && echo none || echo most).npz ~/most.npz'
    conf = {**COMPARED, "join_timeout": "1h", "dataset": {"npz": {"path": "~/most.npz"}}}
    path = spec(few(lab, 2), tmp_path, "most", conf, setup_commands=[setup], on_failure={"retry": 2})
    done = manager("submit", str(path), "--follow")
    # It may fail before `submit` has seen all processes start, or after.
    cause = r"worker_1( on \S+ ended at its start)?: exit code 3: SpecError: dataset.path: "
    assert done.returncode == 100 and re.search(cause, done.stdout + done.stderr), done.stderr
