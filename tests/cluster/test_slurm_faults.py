"""Faults on Slurm that come together or at a bad moment, each exactly; test_slurm_sequences has random ones."""

import json
import os
import re
import signal
import subprocess
from pathlib import Path

import pytest

from kuiper.cluster.restart import resume
from kuiper.cluster.runs import ledger, watch
from kuiper.results.degraded import absences_in
from tests.cluster.jobs import LONG, held, nothing_left, status, submit
from tests.cluster.sites import Slurm
from tests.cluster.slurm_lab import SECONDS, SlurmLab
from tests.support import forked
from tests.support.faults import at_step, wait_for
from tests.support.jobs import events, manager, trajectory, write_spec

pytestmark = [pytest.mark.slurm, pytest.mark.usefixtures("forked_jobs")]
CONF = {**LONG, "dataset": "iris", "num_workers": 4, "checkpoint_interval": 10}
also_with_gpus = pytest.mark.parametrize("starting", [0, 1], ids=["task", "beside"], indirect=True)
"""With GPUs the server is a child of the job's script, and not a task of srun."""


class Starting:
    """A job whose server never comes to listen, and whose worker waits for it."""

    def __init__(self, lab: SlurmLab, folder: Path, gpus: int) -> None:
        self.lab, self.site = lab, Slurm(lab)
        options = ["-o", "launcher.slurm.extra=[--hold]", "-o", f"launcher.slurm.gpus={gpus}"]  # or the submit would wait for the worker
        never = 'test "$KUIPER_PROCESS" != ps || exec sleep 987'
        self.job = submit(self.site.spec(folder, "job", CONF, 1, "1h", setup_commands=[never]), *options)
        self.number = lab.job(self.job["run_id"], "%i")
        self.server = self.site.folder(self.job, "ps")
        lab.run("scontrol", "release", self.number)
        wait_for(lambda: self.pids("sleep 987 ") and (self.server / "heartbeat").exists(), SECONDS)

    def pids(self, end: str) -> list[int]:
        return [pid for pid, command in self.site.processes().items() if command.endswith(end)]

    def ends(self) -> str:
        """Wait until Slurm has nothing of it; return its state and the reason."""
        wait_for(lambda: not self.lab.run("squeue", "-h"), SECONDS)
        nothing_left(self.job)
        return "{state} {reason}".format(**status("job")).strip()


@pytest.fixture
def starting(slurm: SlurmLab, tmp_path: Path, request: pytest.FixtureRequest) -> Starting:
    return Starting(slurm, tmp_path, getattr(request, "param", 0))


@also_with_gpus
def test_the_servers_agent_is_killed(starting: Starting) -> None:
    [agent] = starting.pids(f"supervise {starting.server} ")
    os.kill(agent, signal.SIGKILL)
    assert starting.ends() == "FAILED ps: signal 15: its agent died"


def test_the_servers_node_fails_before_it_listens(starting: Starting) -> None:
    task = re.compile(r"\S+ -I \S+ slurm-task ")
    wait_for(lambda: len(list(filter(task.match, starting.site.processes().values()))) == 2, SECONDS)
    starting.site.lose(starting.job, "ps")
    assert starting.ends().startswith("LOST ps: node failure")


@also_with_gpus
def test_the_time_limit_comes_before_the_server_listens(starting: Starting) -> None:
    starting.lab.run("scancel", "--signal=USR1", "--batch", starting.number)
    assert starting.ends().startswith("FAILED ps: duration")


@also_with_gpus
def test_term_for_the_script_alone_and_a_second_start(starting: Starting) -> None:
    starting.lab.run("scancel", "--signal=TERM", "--batch", starting.number)
    assert starting.ends() == "STOPPED"

    for name in ("exit.json", "stop"):  # as a controller that has crashed kills a job, and starts it again
        (starting.server / name).unlink()
    starting.lab.run("scontrol", "release", starting.lab.run("sbatch", "--parsable", str(starting.server.with_name("batch.sh"))))
    starting.ends()
    assert "twice" in starting.server.with_name("slurm.log").read_text()


def test_a_suspended_job_waits_and_is_stopped(starting: Starting) -> None:
    starting.lab.run("scontrol", "suspend", starting.number)
    assert status("job")["reason"] == "in Slurm's queue: suspended"
    assert manager("stop", "job").returncode == 0
    assert starting.ends() == "STOPPED"


@also_with_gpus
def test_a_preempted_job_says_so(starting: Starting) -> None:
    starting.lab.run("scontrol", "create", "PartitionName=urgent", "Nodes=ALL", "PriorityTier=2")
    starting.lab.run("srun", "--partition=urgent", f"--nodes={len(starting.lab.nodes)}", "true")
    assert starting.ends() == "STOPPED ps: ended by Slurm: preemption"
    assert len(re.findall(r"\bps[\w, ]*: ended by Slurm: preemption", manager("status", "job").stdout)) == 1


def test_a_preempted_packed_study_says_so(slurm: SlurmLab, tmp_path: Path) -> None:
    study = {"on_workers": True, "grid": {"seed": [1, 2]}}
    path = write_spec(tmp_path, "job", CONF, 0, ps_ip=[], study=study, launcher={"slurm": {"pack": 1}})
    assert manager("submit", str(path)).returncode == 0
    wait_for(lambda: status("job/seed=1")["processes"][0]["step"], SECONDS)
    slurm.run("scontrol", "create", "PartitionName=urgent", "Nodes=ALL", "PriorityTier=2")
    slurm.run("srun", "--partition=urgent", f"--nodes={len(slurm.nodes)}", "true")
    assert "preemption" in manager("status", "job").stdout


def test_submit_mentions_the_run_that_lost_a_worker_but_not_one_that_never_trained(slurm: SlurmLab, tmp_path: Path) -> None:
    site = Slurm(slurm)
    job = submit(path := site.spec(tmp_path, "job", CONF, 1))
    wait_for(lambda: list(site.folder(job, "ps").glob("checkpoint/*.checkpoint")), SECONDS)
    site.lose(job, "worker_1")
    wait_for(lambda: not slurm.run("squeue", "-h"), SECONDS)
    assert "worker_1: node failure" in status("job")["reason"]
    for has_trained in (True, False):
        done = manager("submit", str(path), "-o", "launcher.slurm.extra=[--hold]")
        assert done.returncode == manager("stop", "job").returncode == 0
        assert (" resume " in done.stderr) is has_trained, done.stderr


def test_others_meet_a_resume_half_way(slurm: SlurmLab, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A second resume is refused, and a command that had read the record before does not put the old end back."""
    submit(Slurm(slurm).spec(tmp_path, "job", CONF), "-o", "launcher.slurm.extra=[--hold]")
    assert manager("stop", "job").returncode == 0
    before, start_all = ledger.find("job"), resume.start_all
    second: list[subprocess.CompletedProcess] = []

    def start_late(*arguments: object, **options: object) -> None:
        second.append(manager("resume", "job"))
        start_all(*arguments, **options)

    monkeypatch.setattr(resume, "start_all", start_late)
    resume.resume(ledger.find("job"))
    assert second[0].returncode == 5 and slurm.run("squeue", "-h", "-o", "%T") == "PENDING"
    assert watch.observe(before)[0].state == "QUEUED"

    before[0].final = {"state": "LOST", "reason": "as it seemed while Slurm did not know the job"}
    before[0].save()
    assert status("job")["state"] == "QUEUED"
    assert manager("stop", "job").returncode == 0


@pytest.mark.parametrize("kind", ["retry", "plain", "packed"])
def test_preemption_by_the_signal_of_the_time_limit_fails_no_job(kind: str, signalling: SlurmLab, tmp_path: Path) -> None:
    """The job has written no checkpoint when it is preempted."""
    lab, limit = signalling, held(tmp_path)
    limit.write_text("5")
    conf = {**CONF, "steps": 8, "model": "softmax", "schedule": "held"}
    options = {"allow": ["held"], "on_failure": {"retry": int(kind != "plain")}, "limits": {"grace": "1s"}}
    if kind == "packed":
        study = {"on_workers": True, "grid": {"seed": [1]}}
        job = submit(write_spec(tmp_path, "job", conf, 0, ps_ip=[], study=study, launcher={"slurm": {"pack": 1}}, **options))
    else:
        job = submit(Slurm(lab).spec(tmp_path, "job", conf, 1, **options))
    wait_for(lambda: at_step(job) == 5)
    number = lab.run("squeue", "-h", "-o", "%i")
    lab.run("srun", "--partition=urgent", f"--nodes={len(lab.nodes)}", "true")
    if kind == "plain":
        assert manager("wait", "job").returncode == 103 and "ended by Slurm: preemption" in manager("status", "job").stdout
        return
    wait_for(lambda: lab.run("squeue", "-h", "-o", "%T") == "PENDING", SECONDS)
    limit.write_text("8")
    lab.run("scontrol", "update", f"JobId={number}", "StartTime=now+2")
    assert manager("wait", "job").returncode == 0 and at_step(job) == 8


class Recovering:
    """A job with `retry` and checkpoints on two nodes, which waits at the step that `hold` names."""

    CONF = {**CONF, "algorithm": "parameter_server", "worker_momentum": 0.5, "steps": 40, "eval_interval": 10,
            "model": "softmax", "engine": "sequential", "schedule": "held"}

    def __init__(self, lab: SlurmLab, folder: Path) -> None:
        self.lab, self.site, self.limit = lab, Slurm(lab), held(folder)
        self.limit.write_text("15")
        has_secret = 'test "$KUIPER_PROCESS" = survey || test "$TOKEN" = secret'
        self.spec = self.site.spec(folder, "job", self.CONF, 1, allow=["held"], on_failure={"retry": 1},
                                   secrets=["TOKEN"], setup_commands=[has_secret])
        self.job = submit(self.spec)
        self.number, self.server = lab.job(self.job["run_id"], "%i"), self.site.folder(self.job, "ps")
        self.hold(15)

    def hold(self, step: int) -> None:
        self.limit.write_text(str(step))
        wait_for(lambda: at_step(self.job) == step)

    def preempt(self, mode: str) -> None:
        self.lab.run("scontrol", "update", "PartitionName=all", f"PreemptMode={mode}")
        self.lab.run("scontrol", "create", "PartitionName=urgent", "Nodes=ALL", "PriorityTier=2")
        self.lab.run("srun", "--partition=urgent", f"--nodes={len(self.lab.nodes)}", "true")
        self.lab.run("scontrol", "update", "PartitionName=all", "PreemptMode=CANCEL")

    def is_requeued(self) -> None:
        """Wait until Slurm has queued it again, without a final state meanwhile; then skip Slurm's two minutes."""
        def queued() -> bool:
            state = status("job")["state"]
            assert state in ("RUNNING", "STOPPING", "QUEUED")
            return state == "QUEUED" and self.lab.job(self.job["run_id"]) == "PENDING"

        wait_for(queued, SECONDS)
        self.lab.run("scontrol", "update", f"JobId={self.number}", "StartTime=now+2")


@pytest.fixture
def recovering(slurm: SlurmLab, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Recovering:
    monkeypatch.setenv("TOKEN", "secret")
    return Recovering(slurm, tmp_path)


def test_a_job_with_retry_is_requeued_after_preemption_and_lost_nodes(recovering: Recovering) -> None:
    job = recovering.job
    recovering.preempt("CANCEL")
    for step, process in ((25, "ps"), (35, "worker_1")):
        recovering.is_requeued()
        recovering.hold(step)
        recovering.site.lose(job, process)
    recovering.is_requeued()
    recovering.hold(40)
    assert manager("wait", "job").returncode == 0
    run_dir = Path(job["run_dir"])
    assert [event["step"] for event in events(run_dir, "resumed")] == [10, 20, 30] and not absences_in(run_dir)
    assert trajectory(run_dir) == trajectory(forked.follow(recovering.spec, "job_name=alone", simulate=True))
    assert not list(run_dir.glob("*/secrets.json"))
    assert "preemption, node failure (2 times)" in manager("status", "job").stdout


@pytest.mark.parametrize("is_step_killed", [False, True])
def test_a_job_is_requeued_if_a_node_returns_before_slurm_marks_it_down(recovering: Recovering, is_step_killed: bool) -> None:
    if is_step_killed:  # srun does this if it happens to notice the fault.
        recovering.lab.run("scancel", "--signal=KILL", f"{recovering.number}.0")
    else:
        [node] = (one["host"] for one in status("job")["processes"] if one["name"] == "worker_1")
        recovering.lab.kill(node)
        recovering.lab.heal(node)
    wait_for(lambda: "is lost" in recovering.server.with_name("slurm.log").read_text(), SECONDS)
    recovering.is_requeued()
    recovering.hold(40)
    assert manager("wait", "job").returncode == 0
    run_dir = Path(recovering.job["run_dir"])
    assert [event["step"] for event in events(run_dir, "resumed")] == [10] and not absences_in(run_dir)
    assert trajectory(run_dir) == trajectory(forked.follow(recovering.spec, "job_name=alone", simulate=True))


def test_a_failed_job_frees_its_nodes_if_a_node_returns_before_slurm_marks_it_down(slurm: SlurmLab, tmp_path: Path) -> None:
    site = Slurm(slurm)
    job = submit(site.spec(tmp_path, "job", {**CONF, "silence": 5}, 1, "1h"))
    wait_for(lambda: list(site.folder(job, "ps").glob("checkpoint/*.checkpoint")), SECONDS)
    [node] = (one["host"] for one in status("job")["processes"] if one["name"] == "worker_1")
    slurm.kill(node)
    slurm.heal(node)
    wait_for(lambda: not slurm.run("squeue", "-h"), SECONDS)
    assert status("job")["state"] == "FAILED"
    nothing_left(job)


def test_a_job_with_retry_stays_cancelled_after_an_earlier_preemption(recovering: Recovering) -> None:
    recovering.preempt("REQUEUE")
    recovering.is_requeued()
    assert "Slurm: preemption" in manager("status", "job").stdout
    recovering.hold(25)
    recovering.lab.run("scancel", recovering.number)
    assert manager("wait", "job").returncode == 103
    wait_for(lambda: not recovering.lab.run("squeue", "-h"), SECONDS)
    assert json.loads((recovering.server / "exit.json").read_text())["reason"] == "stopped"
    assert not list(recovering.server.parent.glob("*/secrets.json"))
    nothing_left(recovering.job)


def test_no_secret_is_left_when_slurm_kills_a_job_within_its_grace(slurm: SlurmLab, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The job is stuck in a step, so it cannot reach its last checkpoint before `KillWait` is over."""
    monkeypatch.setenv("TOKEN", "secret")
    held(tmp_path).write_text("15")
    job = submit(Slurm(slurm).spec(tmp_path, "job", Recovering.CONF, 1, allow=["held"], recover=True, secrets=["TOKEN"]))
    wait_for(lambda: at_step(job) == 15)
    assert list(Path(job["run_dir"]).glob("*/secrets.json"))
    slurm.run("scancel", slurm.job(job["run_id"], "%i"))
    assert manager("wait", "job").returncode == 103
    assert not list(Path(job["run_dir"]).glob("*/secrets.json"))
