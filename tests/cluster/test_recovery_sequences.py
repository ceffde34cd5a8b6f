"""Faults under `recover` during which the user acts, or that look like other faults, on real SSH servers.

There is one sequence for each kind of observation and action that tests/support/modelled_cluster.py models. Decisions
are tested in that model, by tests/laws/control_plane/test_recovery_model.py.
"""

import json
import os
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
import yaml

from kuiper.agent import processes
from kuiper.cluster.files import names_locked, records_locked
from kuiper.cluster.runs import ledger
from tests.cluster.jobs import LONG, begin, few, spec, status, step, submit, there
from tests.cluster.lab import Lab
from tests.cluster.masters import open_master, ssh
from tests.support import forked
from tests.support.disks import Disk, disk  # noqa: F401
from tests.support.faults import kill_together, wait_for
from tests.support.jobs import events, manager, only, own_choice, write_spec

pytestmark = pytest.mark.usefixtures("forked_jobs")
CONF = {**LONG, "dataset": "iris", "num_workers": 4, "f": 0, "steps": 12, "eval_interval": 2, "schedule": "gated",
        "checkpoint_interval": 4, "worker_momentum": 0.9, "engine": "sequential"}
GATED = """
import os, sys, time
import torch

def gated(step, steps):
    while step >= 6 and os.path.exists({gate!r}):
        time.sleep(0.05)
    return 1.0

def train_step(model, batch, step):
    if step == 7 and os.environ.get("KUIPER_PROCESS", "").startswith("worker_1"):
        {fault}
    return torch.nn.functional.cross_entropy(model(batch[0]), batch[1])
"""
SECONDS = 180


class Scene:
    """A job with `recover` that waits after step 6 until `finish` is called."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.gate = folder, folder / "gate"

    def write(self, lab: Lab, hosts: int = 2, fault: str = "", conf: dict[str, Any] | None = None, **more: Any) -> Path:
        self.conf = CONF | (conf or {}) | ({"train_step": {"_target_": "gated.train_step"}} if fault else {})
        own_choice(self.folder, "schedule", "gated", GATED.format(gate=str(self.gate), fault=fault or "pass"))
        recover = {"every": "5s", "spares": [{"host": host.address, "port": host.port} for host in lab.hosts[hosts:]]}
        path = spec(few(lab, hosts), self.folder, "job", self.conf, allow=["gated"], limits={"grace": 0}, recover=recover)
        path.write_text(yaml.safe_dump(yaml.safe_load(path.read_text()) | more))
        self.gate.touch()
        return path

    def start(self, lab: Lab, **options: Any) -> None:
        self.path = self.write(lab, **options)
        self.job = submit(self.path)
        self.run_dir = Path(self.job["run_dir"])
        wait_for(lambda: step(lab.hosts[0], self.job) >= 6, SECONDS)

    @property
    def watcher(self) -> Any:
        return json.loads((self.run_dir / "watcher.json").read_text())["process"]

    @property
    def log(self) -> str:
        return (self.run_dir / "watcher.log").read_text()

    def logs(self, text: str) -> None:
        wait_for(lambda: text in self.log, SECONDS)

    def kill(self, name: str) -> None:
        """Kill a process with its agent."""
        kill_together([who["pid"] for who in processes.marked(KUIPER_RUN=self.job["run_id"], KUIPER_PROCESS=name)])

    def finish(self, *command: str) -> list[str]:
        """Let the job end, compare it with an undisturbed simulation, and return its last hosts."""
        self.gate.unlink(missing_ok=True)
        done = manager(*command or ("wait", "job"))
        assert done.returncode == 0, done.stdout + done.stderr + self.log
        calm = forked.follow(write_spec(self.folder, "calm", self.conf, 0, allow=["gated"]), simulate=True)
        found, expected = ([one["digest"] for one in events(Path(run), "evaluation")] for run in (self.run_dir, calm))
        assert found == expected
        return [process["host"] for process in status("job")["processes"]]


@pytest.fixture
def scene(tmp_path: Path) -> Iterator[Scene]:
    yield Scene(tmp_path)
    for who in processes.marked(KUIPER_WATCHER=str(tmp_path / "state" / "kuiper")):
        processes.send(who, signal.SIGKILL)


def shown(*words: str) -> str:
    return " ".join(manager(*words).stdout.split())


def addresses(lab: Lab, *numbers: int) -> list[str]:
    return [lab.hosts[number].address for number in numbers]


def test_a_run_that_awaits_recovery_is_neither_replaced_nor_cleaned_and_can_be_stopped(network: Lab, scene: Scene) -> None:
    scene.start(network)
    with names_locked({"job+recovery"}):  # The watcher is alive, and has not acted yet.
        for host in network.hosts[:2]:
            host.reboot()
        seen = status("job")
        assert seen["state"] == "LOST" and seen["awaits_recovery"] and only(manager("list", "--json"))["awaits_recovery"]
        assert "LOST awaits recovery" in shown("status", "job")
        again = manager("submit", str(scene.path))
        assert again.returncode == 5 and "awaits recovery" in again.stderr
        assert manager("clean", "--older-than", "0s", "--yes").returncode == 0
        assert manager("clean", "job", "--yes").returncode == 5
        assert (there(network.hosts[0], scene.job, "ps") / "checkpoint" / "4.checkpoint").exists()
        assert manager("stop", "job").returncode == 0
    assert manager("wait", "job").returncode == 100 and not status("job")["awaits_recovery"]
    assert ledger.find("job")[0].resumes == 0

    ledger.update(ledger.find("job"), created=scene.job["created"] - 8 * 86400)
    assert manager("clean", "job", "--older-than", "7d", "--yes").returncode == 0 and scene.run_dir.exists()

    newer = submit(scene.path)
    (scene.run_dir / "stopped").unlink()  # Release 0.5.0 accepted that submit while the first run awaited recovery.
    (scene.run_dir / "watcher.json").write_text(json.dumps({"process": scene.watcher, "log": "watcher.log"}))
    stopped = json.loads(manager("stop", "job", "--json").stdout)
    assert {one["run_id"]: one["awaits_recovery"] for one in stopped} == {newer["run_id"]: False, scene.job["run_id"]: False}


def test_a_refused_login_is_named_and_not_repeated(master_lab: Lab, scene: Scene, trust: Any) -> None:
    trust(master_lab)
    scene.start(master_lab)
    host = master_lab.hosts[1]
    ssh(Path.home(), "-O", "exit", host.address)
    scene.logs("is refused")
    assert f"the login to {host.address} is refused" in shown("status", "job") and "requires a second key" in scene.log
    sshd_log = Path(host.folder, "sshd.log")
    before = sshd_log.read_text().count("authenticating user")
    assert manager("wait", "job", "--recover", "--give-up-after", "0", "--timeout", "4").returncode == 101
    assert 0 < sshd_log.read_text().count("authenticating user") - before <= 3, "one try with ssh and Paramiko"
    open_master(host, Path.home())
    assert scene.finish() == addresses(master_lab, 0, 1) and "recovering" not in scene.log


@contextmanager
def ssh_agent(key: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    with tempfile.TemporaryDirectory() as folder, subprocess.Popen(["ssh-agent", "-D", "-a", f"{folder}/s"], stdout=subprocess.PIPE) as agent:
        try:
            agent.stdout.readline()
            monkeypatch.setenv("SSH_AUTH_SOCK", f"{folder}/s")
            subprocess.run(["ssh-add", "-q", str(key)], check=True)
            yield
        finally:
            agent.terminate()


@pytest.mark.usefixtures("real_speed")
@pytest.mark.parametrize("command", ["wait job", "resume job --follow"])
def test_a_command_that_can_log_in_replaces_a_watcher_that_cannot(command: str, own_lab: Lab, scene: Scene, trust: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    trust(own_lab)
    with ssh_agent(own_lab.key, monkeypatch):
        scene.start(own_lab, auth={"ssh_user": own_lab.user})
        wait_for((scene.run_dir / "worker_1" / "checkpoint").exists, SECONDS)
    first = scene.watcher
    own_lab.hosts[1].drop_connections()
    scene.kill("worker_1")
    with ssh_agent(own_lab.key, monkeypatch):
        wait_for(lambda: "is refused" in status("job")["watcher"]["note"], SECONDS)
        assert scene.finish(*command.split()) == addresses(own_lab, 0, 1)
    assert scene.watcher != first and "ssh-agent" in scene.log and "trust" not in scene.log


def test_a_submitter_that_was_offline_gives_up_no_host(network: Lab, scene: Scene) -> None:
    scene.start(network)
    route = ["blackhole", f"{network.switch.address(0)}/25"]
    subprocess.run(["ip", "route", "add", *route], check=True)
    try:
        scene.logs("nor any other host answers")
    finally:
        subprocess.run(["ip", "route", "del", *route], check=True)
    assert scene.finish() == addresses(network, 0, 1) and "giving it up" not in scene.log


@pytest.mark.parametrize("silent", [1, 0])
def test_a_silent_host_that_takes_part_in_steps_is_kept(silent: int, lab: Lab, tmp_path: Path) -> None:
    job = submit(spec(few(lab, 2), tmp_path, "job", {**CONF, "schedule": "paced", "steps": 10**6}, limits={"grace": 0}))
    wait_for(lambda: all(one["step"] for one in status("job")["processes"]), SECONDS)
    lab.hosts[silent].stop()
    done = manager("wait", "job", "--recover", "--give-up-after", "0", "--timeout", "0")
    lab.hosts[silent].start()
    assert manager("stop", job["run_id"]).returncode == 0
    assert done.returncode == 101 and "is silent" in done.stderr and "giving it up" not in done.stderr, done.stderr


def test_a_device_error_on_one_host_moves_the_job_to_a_spare(lab: Lab, scene: Scene) -> None:
    scene.start(lab, fault=f"if {lab.hosts[1].home!r} in sys.argv[1]: raise torch.OutOfMemoryError('of the test')")
    assert scene.finish() == addresses(lab, 0, 2)


def test_a_worker_that_is_killed_on_any_host_drops_only_one(lab: Lab, scene: Scene) -> None:
    scene.start(lab, hosts=3, fault="os.kill(os.getpid(), 9)")
    scene.gate.unlink()
    scene.logs("no attempt is left")
    assert manager("wait", "job").returncode == 100
    seen = status("job")
    assert [one["host"] for one in seen["processes"]] == addresses(lab, 0, 3, 2) and not seen["awaits_recovery"]
    assert "more memory" in seen["watcher"]["note"] and "more memory" in shown("status", "job")


def test_the_watcher_follows_a_renamed_project(lab: Lab, scene: Scene, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    old, new = tmp_path / "old", tmp_path / "new"
    old.mkdir()
    monkeypatch.chdir(old)
    scene.folder = old
    scene.start(lab)
    wait_for((scene.run_dir / "worker_1" / "checkpoint").exists, SECONDS)
    scene.folder, scene.run_dir = old.rename(new), new / scene.run_dir.relative_to(old)
    scene.logs(f"was moved to {new}")
    scene.kill("worker_1")
    scene.logs("job continues from step")
    assert scene.finish() == addresses(lab, 0, 1)


def test_a_watcher_that_is_suspended_or_has_no_space_says_so_and_goes_on(lab: Lab, scene: Scene, disk: Disk) -> None:  # noqa: F811
    scene.start(lab, log_path=str(disk.folder))
    with records_locked():  # Otherwise `status` may have to continue it.
        os.kill(scene.watcher["pid"], signal.SIGSTOP)
        wait_for(lambda: processes.suspended(scene.watcher["pid"]))
    assert "but it is suspended" in shown("status", "job")
    assert manager("wait", "job", "--timeout", "0").returncode == 101 and not processes.suspended(scene.watcher["pid"])

    wait_for(lambda: disk.fill(leaving=0) or "No space left on device; free space" in shown("status", "job"))
    scene.kill("worker_1")
    done = manager("wait", "job", "--recover", "--timeout", "0")
    assert done.returncode == 101 and "nothing can be recovered while" in done.stderr, done.stderr
    disk.ballast.unlink()
    assert scene.finish() == addresses(lab, 0, 1) and scene.log.count("recovering") == 1


def test_resume_replaces_a_host_that_the_user_has_given_up_in_one_move(network: Lab, scene: Scene) -> None:
    scene.start(network, recover=True)
    dead, other = network.hosts[1], network.hosts[2]
    wait_for(lambda: len(list(scene.run_dir.glob("*/checkpoint/4.checkpoint"))) == 2, SECONDS)
    dead.stop()
    scene.kill("worker_1")
    assert manager("stop", "job", "--give-up", dead.address).returncode == 0
    scene.logs("given up")  # The watcher is first.
    resuming = begin("resume", "job", "-o", f"worker_ips=[{{host: {other.address}, port: {other.port}}}]")
    wait_for(lambda: ledger.find("job")[0].moves, SECONDS)
    with names_locked({"job+recovery"}):  # A watcher gets its turn only after the start.
        [job] = ledger.find("job")
        assert job.resumes == 1 and job.submitter is None
    assert resuming.wait() == 0
    assert scene.finish() == addresses(network, 0, 2) and ledger.find("job")[0].moves == 1


@pytest.mark.parametrize("has_copy", [True, False])
def test_resume_replaces_a_damaged_checkpoint_or_says_that_it_begins_again(has_copy: bool, lab: Lab, scene: Scene) -> None:
    scene.start(lab)
    assert manager("stop", "job").returncode == 0
    wait_for(lambda: not processes.alive(scene.watcher), SECONDS)
    for path in scene.run_dir.glob("*/checkpoint/*"):
        path.unlink()
    if has_copy:
        assert manager("collect", "job", "--checkpoints").returncode == 0
    (there(lab.hosts[1], scene.job, "worker_1") / "checkpoint" / "4.checkpoint").write_bytes(b"damaged")
    said = manager("resume", "job").stderr
    assert ("step 4" in said, "begins again" in said) == (has_copy, not has_copy), said
    scene.finish()
    assert [event["step"] for event in events(scene.run_dir, "resumed")] == [4] * has_copy
