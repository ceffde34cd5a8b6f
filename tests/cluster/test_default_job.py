"""A job without options on real hosts: it is controlled from other machines, loses hosts, and its results come home."""

import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
import torch
import yaml
from safetensors.torch import load_file

import kuiper
from kuiper.agent import processes
from kuiper.cluster.hosts.connect import connect
from kuiper.errors import RecordError
from kuiper.results.caveats import CaveatWarning
from kuiper.spec.address import Address
from tests.cluster import jobs
from tests.cluster.jobs import LONG, few, nothing_left, status
from tests.cluster.lab import Lab
from tests.cluster.sites import Slurm, Ssh
from tests.cluster.slurm_lab import SlurmLab
from tests.cluster.sshd import LabHost
from tests.support.disks import Disk, disk  # noqa: F401
from tests.support.faults import wait_for
from tests.support.jobs import events, manager, only, trajectory
from tests.support.pages import blocks
from tests.support.simulating import simulate

pytestmark = pytest.mark.usefixtures("forked_jobs")

EXACT = "-o", "rounds=400", "-o", "algorithm.local_steps=5"


def run(*words: str, code: int = 0) -> subprocess.CompletedProcess[str]:
    done = manager(*words)
    assert done.returncode == code, f"{words}\n{done.stdout}{done.stderr}"
    return done


@contextmanager
def machine(name: str, spec: Path | None = None, home: str = "") -> Iterator[None]:
    """Work in another folder with another state, which has only the trusted host keys and a copy of a spec."""
    folder = Path(f"{Path.cwd()}-{name}")
    (state := folder / "state" / "kuiper").mkdir(parents=True, exist_ok=True)
    shutil.copy(Path(os.environ["XDG_STATE_HOME"], "kuiper", "known_hosts"), state)
    if spec:
        shutil.copy(spec, folder)
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(folder)
        patch.setenv("XDG_STATE_HOME", str(state.parent))
        patch.setenv("HOME", home or os.environ["HOME"])
        yield


def portable_spec(lab: Lab, conf: dict[str, Any], **more: Any) -> Path:
    path = jobs.spec(lab, Path.cwd(), "job", conf, **more)
    path.write_text(yaml.safe_dump(yaml.safe_load(path.read_text()) | {"log_path": "logs"}))
    return path


def readme_spec() -> str:
    return next(text for _, text in blocks("README.md") if text.startswith("# conf.yml\n"))


def stop_elsewhere_and_resume(server: LabHost) -> tuple[dict[str, Any], int]:
    """Submit conf.yml, stop it from a second machine, and resume it here. Return the job and the round of the stop."""
    job = only(run("submit", "conf.yml", "--json", *EXACT))
    jobs.trains(server, job, 12)
    with machine("second", Path("conf.yml")):
        assert job["run_id"] in run("stop", "conf.yml").stdout
        nothing_left(job)
        assert "training begins" in run("logs", "conf.yml").stdout
        run("collect", "conf.yml")
        assert Path("logs", "demo", job["run_id"], "ps", "model.safetensors").exists()
        assert "was submitted from" in run("resume", "demo", code=5).stderr
    stopped = jobs.step(server, job)
    assert (status("demo")["state"], status("demo")["processes"][0]["checkpoint"]) == ("STOPPED", stopped)
    run("resume", "demo")
    jobs.trains(server, job, 5)
    return job, stopped


def assert_undisturbed(job: dict[str, Any], stopped: int, folder: Path) -> None:
    assert only(run("wait", "demo", "--json"))["degraded"] == []
    conf = yaml.safe_load(readme_spec())["job_conf"] | {"rounds": 400, "algorithm": {"fedavg": {"local_steps": 5}}}
    expected = trajectory(simulate(folder / "alone", conf))["evaluations"]
    assert trajectory(job["run_dir"])["evaluations"] == expected
    assert events(job["run_dir"], "resumed")[-1]["step"] == stopped
    with machine("second"):  # Its copy ends at the stop.
        assert status("demo")["state"] == "SUCCEEDED"
        assert trajectory(Path("logs", "demo", job["run_id"]))["evaluations"] == expected


def test_the_readme_job_survives_a_stop_from_elsewhere_and_a_lost_host(lab: Lab, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    Path("conf.yml").write_text(readme_spec())
    (config := tmp_path / "home" / ".ssh" / "config").parent.mkdir(parents=True)
    config.write_text("".join(
        f"Host node{number}\n  HostName {host.address}\n  Port {host.port}\n  User {lab.user}\n  IdentityFile {lab.key}\n"
        for number, host in enumerate(lab.hosts, 1)
    ))
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    job, stopped = stop_elsewhere_and_resume(lab.hosts[0])
    Ssh(lab).lose(job, "worker_2")
    lab.hosts[2].stop()
    assert only(run("wait", "demo", "--json"))["degraded"]
    run("resume", "demo", "-o", "worker_ips=[node2:2]")
    assert_undisturbed(job, stopped, tmp_path)


@pytest.mark.slurm
def test_the_readme_job_survives_the_same_behind_a_login_node(slurm: SlurmLab, login: Lab, tmp_path: Path) -> None:
    spec, [host] = yaml.safe_load(readme_spec()), login.hosts
    del spec["ps_ip"]
    options = {"workers": len(spec.pop("worker_ips")), "login": {"host": host.address, "port": host.port}}
    Path("conf.yml").write_text(yaml.safe_dump(spec | {"launcher": {"slurm": options}, "auth": login.spec("")["auth"]}))
    job, stopped = stop_elsewhere_and_resume(host)
    slurm.fail(status("demo")["processes"][0]["host"])
    run("wait", "demo", code=100)
    run("resume", "demo")
    assert_undisturbed(job, stopped, tmp_path)
    assert len(list(jobs.there(host, job, "ps").glob("checkpoint/*.checkpoint"))) == 1


@pytest.mark.slurm
def test_a_default_checkpoint_does_not_requeue_a_job_at_its_time_limit(slurm: SlurmLab, tmp_path: Path) -> None:
    site = Slurm(slurm)
    job = jobs.submit(site.spec(tmp_path, "job", LONG, 1))
    site.trains(job)
    slurm.run("scancel", "--signal=USR1", "--batch", slurm.job(job["run_id"], "%i"))
    assert "resume" in run("wait", "job", code=100).stdout
    assert status("job")["processes"][0]["checkpoint"] == site.step(job)


def test_the_model_of_an_earlier_stop_is_refused_until_the_new_one_is_collected(lab: Lab) -> None:
    job = jobs.submit(portable_spec(few(lab, 2), LONG | {"eval_interval": 1}))
    jobs.trains(lab.hosts[0], job, 2)
    for command in ("stop", "collect", "resume"):
        run(command, "job")
    jobs.trains(lab.hosts[0], job, 2)
    run("stop", "job")
    with pytest.raises(RecordError, match="collect"):
        kuiper.load("job").model()
    run("collect", "job")
    assert kuiper.load("job").model()


def test_a_repaired_run_shows_neither_the_degraded_model_nor_its_score(lab: Lab) -> None:
    lab, server = few(lab), lab.hosts[0]
    job = jobs.submit(portable_spec(lab, LONG | {"f": 3, "steps": 100, "worker_momentum": 0.9}))
    jobs.trains(server, job, 2)
    run("stop", "job")  # This leaves the checkpoint for the repair.
    run("resume", "job")
    jobs.trains(server, job, 2)
    Ssh(lab).lose(job, "worker_2")
    assert only(run("wait", "job", "--json"))["degraded"]
    run("collect", "job")
    degraded = kuiper.load("job").model().state_dict()
    assert run("resume", "job", "--follow").stderr.count("100/100") == 1
    with pytest.raises(RecordError, match="collect"):
        kuiper.load("job").model()
    run("collect", "job")
    repaired = kuiper.load("job").model().state_dict()
    for name, expected in load_file(jobs.there(server, job, "ps") / "model.safetensors").items():
        assert torch.equal(repaired[name], expected) and not torch.equal(degraded[name], expected)


def test_a_stop_on_the_servers_host_holds_against_the_watcher(lab: Lab) -> None:
    lab, server = few(lab, 2), lab.hosts[0]
    job = jobs.submit(portable_spec(lab, LONG, recover=True))
    jobs.trains(server, job, 2)
    watcher = json.loads(Path(job["run_dir"], "watcher.json").read_text())["process"]
    processes.send(watcher, signal.SIGSTOP)  # The laptop sleeps.
    Ssh(lab).lose(job, "worker_1")  # This calls for a recovery.
    with machine("server", home=server.home):
        assert lab.hosts[1].address in run("stop", "job").stdout
        assert "collect" not in run("plot", "job").stderr
    run("wait", "job", code=103)
    nothing_left(job)
    assert "recovering" not in Path(job["run_dir"], "watcher.log").read_text() and not processes.alive(watcher)


def test_the_run_of_another_project_needs_its_id(lab: Lab, tmp_path: Path) -> None:
    lab = few(lab, 2)
    spec = portable_spec(lab, LONG, exp_path="~/elsewhere", setup_commands=[jobs.idle(tmp_path)])
    job = jobs.submit(spec)
    try:
        with machine("server", home=lab.hosts[0].home):
            assert status("job")["run_id"] == job["run_id"]
        with machine("second", spec):
            Path(spec.name).write_text(spec.read_text().replace("batch_size: 8", "batch_size: 4"))
            assert job["run_id"] in run("stop", spec.name, code=2).stderr
            run("stop", "job", code=102)
            assert status(job["run_id"])["state"] == "RUNNING"
        with machine("third", spec):  # Its spec lacks the worker's host, which only the description names.
            Path(spec.name).write_text(yaml.safe_dump(yaml.safe_load(spec.read_text()) | {"worker_ips": ["localhost"]}))
            run("status", spec.name, code=2)
            assert [process["host"] for process in status(job["run_id"])["processes"]] == [lab.hosts[0].address]
        with machine("second"):
            run("stop", job["run_id"])
            nothing_left(job)
    finally:
        manager("stop", "job")


def test_a_colleagues_run_is_named_blocks_nothing_and_needs_its_id(lab: Lab, tmp_path: Path) -> None:
    spec = portable_spec(few(lab, 2), LONG, exp_path="~/colleagues", setup_commands=[jobs.idle(tmp_path)])
    theirs, submitter = jobs.submit(spec)["run_id"], f"from {os.uname().nodename}:{Path.cwd()}"
    try:
        with machine("laptop", spec):  # The same user knows the run, but another spec has only its name.
            assert status(spec.name)["run_id"] == theirs
            Path("other.yml").write_text(spec.read_text().replace("batch_size: 8", "batch_size: 4"))
            for _ in range(2):
                assert theirs in run("stop", "other.yml", code=2).stderr
        with machine("colleague", spec, home=str(tmp_path / "colleague")):
            for key in (spec.name, "job"):
                refused = run("stop", key, code=2).stderr
                assert submitter in refused and theirs in refused
            assert submitter in run("status", spec.name).stdout and submitter in run("list").stdout
            said = run("submit", spec.name, "-o", "schedule=constant", "-o", "allow=[]").stderr
            assert submitter in said and " stop " not in said and "kill" not in said
            for key in ("job", spec.name):
                assert only(run("stop", key, "--json"))["run_id"] != theirs
            assert status(theirs)["state"] == "RUNNING"
            assert submitter in run("stop", theirs).stdout
            stopper = f"@{os.uname().nodename}:{Path.cwd()}"
        assert stopper in run("status", "job").stdout and stopper in run("wait", "job", code=103).stdout
        newer = jobs.submit(spec)["run_id"]
        with machine("colleague", home=str(tmp_path / "colleague")):
            assert f"{newer} {submitter}" in run("clean", "--dry-run").stdout
            assert only(run("stop", spec.name, "--json"))["run_id"] not in (theirs, newer)
    finally:
        manager("stop", "job")


def test_a_dead_servers_host_ends_the_wait_and_leaves_the_last_known_score(lab: Lab) -> None:
    lab, server = few(lab, 2), lab.hosts[0]
    job = jobs.submit(portable_spec(lab, LONG | {"eval_interval": 2}))
    jobs.trains(server, job, 3)
    seen = status("job")["evaluation"]["step"]
    jobs.trains(server, job, 4)
    [copy] = kuiper.load("job")
    assert copy.rounds[-1] > seen
    Ssh(lab).lose(job, "ps")
    server.stop()
    end, command = f"ends at step {copy.rounds[-1]}", f"stop {job['run_id']} --give-up {server.address}"
    for name, code in (("wait", 100), ("status", 104), ("plot", 0)):
        done = run(name, "job", code=code)
        assert all(text in done.stdout + done.stderr for text in ("the workers have failed", end, command, f"{copy.values[-1]:.2f}")), done
    assert command in run("submit", "job.yml", code=5).stderr
    run(*command.split())
    with pytest.warns(CaveatWarning, match=end):
        assert [(one.state, one.values) for one in kuiper.load("job")] == [("LOST", copy.values)]


@pytest.mark.parametrize("purged", ["*", "look.py"])
def test_a_long_lived_connection_sends_the_agent_again_after_a_purge(purged: str, lab: Lab, tmp_path: Path) -> None:
    there = lab.hosts[0]
    host = connect(Address(there.address, sys.executable, str(tmp_path / "base"), lab.user, there.port, str(lab.key)))
    for path in list(Path(host.agent).glob(purged)):
        path.unlink()
    assert host.run([host.python, "-I", host.agent, "look"], 60).json()["folders"] == {}


def test_an_agent_whose_entry_point_has_truncated_bytecode_is_repaired(lab: Lab, tmp_path: Path) -> None:
    there = lab.hosts[0]
    host = connect(Address(there.address, sys.executable, str(tmp_path / "base"), lab.user, there.port, str(lab.key)))
    command = [host.python, "-I", host.agent, "look"]
    host.run(command, 60)
    [cached] = Path(host.agent).glob("__pycache__/__main__.*.pyc")
    cached.write_bytes(cached.read_bytes()[:100])
    assert host.run(command, 60).json()["folders"] == {}


def test_the_watcher_outlasts_a_purge_and_a_full_disk(lab: Lab, disk: Disk) -> None:  # noqa: F811
    job = jobs.submit(portable_spec(few(lab, 2), LONG, exp_path=str(disk.folder), recover={"every": "1s", "attempts": 1}))
    log, there = Path(job["run_dir"], "watcher.log"), disk.folder / "runs" / "job" / job["run_id"]
    try:
        wait_for(Path(job["run_dir"], "ps", "checkpoint").exists)
        (disk.folder / "agents").rename(disk.folder / "purged")
        wait_for(lambda: list(disk.folder.glob("agents/*/__main__.py")))
        # The watcher may try a restart before it waits, and that removes exit.json.
        wait_for(lambda: disk.fill(0) or any("disk_full" in path.read_text() for path in there.glob("*/exit.json")), 60)
        wait_for(lambda: disk.fill(0) or "waits for disk space" in log.read_text(), 60)
        disk.ballast.unlink()
        wait_for(lambda: "continues from" in log.read_text(), 60)
    finally:
        run("stop", "job")
