"""Hosts that die: `stop --give-up`, `resume` on other hosts, and `wait --recover`."""

import json
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from kuiper.agent import processes
from kuiper.cluster.runs import ledger
from kuiper.cluster.runs.ledger import config_of
from kuiper.identity.configuration import configuration_key
from tests.cluster.jobs import LONG, asleep, begin, few, held, nothing_left, spec, status, step, submit, there
from tests.cluster.lab import Lab, listed
from tests.cluster.sshd import LabHost
from tests.support import forked
from tests.support.faults import wait_for
from tests.support.jobs import events, manager, write_spec

pytestmark = pytest.mark.usefixtures("forked_jobs")
CONF = {**LONG, "dataset": "iris", "num_workers": 4, "f": 0, "steps": 12, "eval_interval": 2, "schedule": "held",
        "checkpoint_interval": 4, "worker_momentum": 0.9, "engine": "sequential"}
MORE: dict[str, Any] = {"allow": ["held"], "limits": {"grace": 0}}


def digests(run_dir: str | Path) -> list[tuple[int, str]]:
    return [(event["step"], event["digest"]) for event in events(Path(run_dir), "evaluation")]


def resumed_at(job: dict[str, Any]) -> list[int]:
    return [event["step"] for event in events(Path(job["run_dir"]), "resumed")]


@pytest.fixture
def limit(tmp_path: Path) -> Path:
    """The file with the last step that jobs may take."""
    limit = held(tmp_path)
    limit.write_text("99")
    return limit


def undisturbed(folder: Path, limit: Path, **conf: Any) -> list[tuple[int, str]]:
    """Simulate the job to its end, then hold later jobs after step 6."""
    found = digests(forked.follow(write_spec(folder, "calm", CONF | conf, 0, allow=["held"]), simulate=True))
    limit.write_text("6")
    return found


@contextmanager
def recovering(name: str) -> Iterator[subprocess.Popen]:
    """Run `wait --recover`, and kill it at the end of the block."""
    waiting = begin("wait", name, "--recover", "--give-up-after", "0")
    try:
        yield waiting
    finally:
        waiting.kill()
        waiting.wait()


def destroy(host: LabHost, name: str) -> None:
    """Take a host away with the processes and files of a job. All hosts of this lab could see them otherwise."""
    host.stop()
    for job in ledger.find(name):
        for process in (one for one in job.processes if one.host == host.address):
            for who in processes.marked(KUIPER_RUN=job.run_id, KUIPER_PROCESS=process.name):
                processes.send(who, 9)
    shutil.rmtree(Path(host.home, "kuiper", "runs"))


def test_resume_moves_checkpoints_and_names_the_state_that_is_gone(lab: Lab, tmp_path: Path, limit: Path) -> None:
    server, first, second, spare = lab.hosts
    expected = undisturbed(tmp_path, limit)
    job = submit(spec(few(lab), tmp_path, "job", CONF, **MORE))
    wait_for(lambda: step(server, job) == 6)
    identity = configuration_key(config_of(*ledger.find("job")))
    destroy(second, "job")
    stopped = manager("stop", "job")
    assert stopped.returncode == 104 and f"--give-up {second.address}" in stopped.stderr
    assert manager("stop", "job", "--give-up", "elsewhere").returncode == 2
    assert manager("stop", "job", "--give-up", second.address).returncode == 0
    assert status("job")["state"] == "LOST"
    assert manager("resume", "job").returncode == 4

    (tmp_path / "workers").write_text(listed([spare]))
    refused = manager("resume", "job", "--workers", "workers")
    assert refused.returncode == 3 and "worker_ips has 1 processes, and job has 2" in refused.stderr
    (tmp_path / "workers").write_text(listed([spare, spare]))
    refused = manager("resume", "job", "--workers", "workers")
    assert refused.returncode == 5 and f"nodes 2-3 (worker_2 on {second.address})" in refused.stderr, refused.stderr

    limit.write_text("99")
    to_first = f"ps_ip={{host: {first.address}, port: {first.port}}}"
    done = manager("resume", "job", "--workers", "workers", "-o", to_first, "--accept-loss", "--follow")
    assert done.returncode == 0, done.stderr
    seen = status("job")
    assert [process["host"] for process in seen["processes"]] == [first.address, spare.address, spare.address]
    [absence] = seen["degraded"]  # worker_1 has moved with its state
    assert (absence["nodes"], absence["back_at"], absence["state_reset"]) == ([2, 3], 5, True)
    found = digests(job["run_dir"])
    assert resumed_at(job) == [4] and found[:3] == expected[:3] and found[-1] != expected[-1]
    assert configuration_key(config_of(*ledger.find("job"))) == identity


@pytest.mark.parametrize("comes_back", [True, False])
def test_stop_names_an_earlier_run_that_is_only_partly_stopped(lab: Lab, tmp_path: Path, comes_back: bool) -> None:
    silent = lab.hosts[2]
    more = {"setup_commands": ['test "$KUIPER_PROCESS" != worker_2 || sleep 987'], "limits": {"grace": 0}}
    conf = {**LONG, "dataset": "iris", "num_workers": 4, "f": 0}
    earlier = submit(spec(few(lab), tmp_path, "job", conf, **more))
    wait_for(lambda: asleep(earlier))
    silent.stop()
    assert manager("stop", "job").returncode == 104
    later = submit(spec(few(lab, 2), tmp_path, "job", conf, **more))
    stopped = manager("stop", "job")
    assert stopped.returncode == 104 and f"--give-up {silent.address}" in stopped.stderr
    nothing_left(later)
    assert asleep(earlier)

    if comes_back:
        silent.start()
    else:
        for who in processes.marked(KUIPER_RUN=earlier["run_id"]):
            processes.send(who, 9)
        assert manager("stop", "job", "--give-up", silent.address).returncode == 0
    assert manager("stop", "job").returncode == 0
    wait_for(lambda: not processes.marked(KUIPER_RUN=earlier["run_id"]))


def test_recovery_replaces_the_host_of_the_server_from_fetched_checkpoints(lab: Lab, tmp_path: Path, limit: Path) -> None:
    """The first `wait` is killed. The code has changed on this machine, so the spare gets it from another host."""
    server, _, _, spare = lab.hosts
    expected = undisturbed(tmp_path, limit)
    job = submit(spec(few(lab), tmp_path, "job", CONF, **MORE))
    with recovering("job"):
        wait_for(lambda: len(list(Path(job["run_dir"]).glob("*/checkpoint/4.checkpoint"))) == 3)
    destroy(server, "job")
    (tmp_path / "held.py").write_text("raise RuntimeError('edited')")
    limit.write_text("99")
    done = manager("wait", "job", "--recover", "--give-up-after", "0", "--spare", spare.known_as)
    assert done.returncode == 0 and "is back" not in done.stderr, done.stderr
    assert digests(job["run_dir"]) == expected and resumed_at(job) == [4]
    seen = status("job")
    assert seen["processes"][0]["host"] == spare.address and not seen["degraded"]
    wait_for(lambda: not processes.marked(KUIPER_RUN=job["run_id"]))


def test_a_host_that_comes_back_does_not_disturb_the_simulations_that_left_it(lab: Lab, tmp_path: Path, limit: Path) -> None:
    """Its job and its queue live on, on a file system that the other host shares."""
    _, stays, leaves, down = lab.hosts
    expected = undisturbed(tmp_path, limit, seed=2)
    down.stop()
    path = spec(lab, tmp_path, "cells", CONF, study={"grid": {"seed": [1, 2, 3, 4]}, "on_workers": True}, **MORE)
    assert manager("submit", str(path)).returncode == 4
    done = manager("submit", str(path), "--skip-unreachable", "--json")
    assert done.returncode == 0 and f"skipping {down.address}" in done.stderr, done.stderr
    jobs = json.loads(done.stdout)
    wait_for(lambda: step(leaves, jobs[1]) == 6)
    leaves.stop()
    with recovering("cells") as waiting:
        wait_for(lambda: [job.resumes for job in ledger.find("cells")] == [0, 1, 0, 1])
        leaves.start()
        wait_for(lambda: not any(job.given_up for job in ledger.find("cells")))
        for job in jobs[1::2]:
            assert not processes.marked(KUIPER_RUN=job["run_id"], KUIPER_PROCESS="ps")
            assert json.loads((there(leaves, job, "ps") / "exit.json").read_text())["reason"] == "stopped"
        limit.write_text("99")
        assert waiting.wait() == 0
    assert digests(jobs[1]["run_dir"]) == expected and resumed_at(jobs[1]) == [4]
    assert {job.processes[0].host for job in ledger.find("cells")} == {stays.address}
    assert manager("clean", "cells", "--yes").returncode == 0
    assert not list(lab.folder.glob("*/home/kuiper/runs/cells/*/*"))


@pytest.mark.parametrize(("more", "steps"), [
    ({}, ([4],)),
    ({"worker_momentum": 0, "checkpoint_interval": 1, "steps": 8}, ([6], [7])),  # It may have answered for step 7.
], ids=["workers with state", "a checkpoint of the first step that it missed"])
def test_recovery_goes_back_to_before_a_tolerated_loss(more: dict[str, Any], steps: Any, lab: Lab, tmp_path: Path, limit: Path) -> None:
    """A worker vanishes with its agent, as in a reboot, and the job ends as a degraded run before anybody looks."""
    expected = undisturbed(tmp_path, limit, f=2, **more)
    job = submit(spec(few(lab), tmp_path, "job", {**CONF, "f": 2, **more}, **MORE))
    wait_for(lambda: step(lab.hosts[0], job) == 6)
    for who in processes.marked(KUIPER_RUN=job["run_id"], KUIPER_PROCESS="worker_2"):
        processes.send(who, 9)
    limit.write_text("99")
    assert manager("wait", "job").returncode == 0 and status("job")["degraded"]
    done = manager("wait", "job", "--recover")
    assert done.returncode == 0 and not status("job")["degraded"], done.stderr
    assert digests(job["run_dir"]) == expected and resumed_at(job) in steps


def test_recovery_ends_the_orphan_of_a_server_that_died_with_its_agent(lab: Lab, tmp_path: Path, limit: Path) -> None:
    server, expected = lab.hosts[0], undisturbed(tmp_path, limit)
    job = submit(spec(few(lab), tmp_path, "job", CONF, setup_commands=["test $KUIPER_PROCESS != ps || setsid -f sleep 987"], **MORE))
    wait_for(lambda: step(server, job) == 6 and asleep(job))
    [orphan] = asleep(job)
    for name in ("agent.lock", "proc.json"):
        who = json.loads((there(server, job, "ps") / name).read_text())
        assert processes.send(who, 9)
        wait_for(lambda: not processes.alive(who))
    limit.write_text("99")
    assert processes.alive(orphan)
    done = manager("wait", "job", "--recover")
    assert done.returncode == 0 and done.stderr.count("recovering") == 1 and not processes.alive(orphan), done.stderr
    assert digests(job["run_dir"]) == expected and resumed_at(job) == [4]


def test_a_job_that_only_waited_uses_no_attempt(trust: object, tmp_path: Path) -> None:
    sleeping = ["test $KUIPER_PROCESS = ps || exit 0; sleep 987"]
    study = {"grid": {"seed": [1, 2]}, "parallel": 1}
    path = write_spec(tmp_path, "cells", {**CONF, "schedule": "constant"}, 0, setup_commands=sleeping, study=study)
    first, second = (Path(job["run_dir"], "ps") for job in submit(path, "--simulate"))

    def recoveries_after(reboot: bool, had_started: bool) -> list[int]:
        """Kill the queue and the job that runs, as a power cut would, and recover once."""
        wait_for((first / "proc.json").exists)
        files = [second / "agent.lock", first / "agent.lock", first / "proc.json"]
        identities = [json.loads(file.read_text()) for file in files]
        for who in (*identities, *processes.marked(KUIPER_RUN=first.parent.name)):
            processes.send(who, 9)
        wait_for(lambda: not any(map(processes.alive, identities)))
        for file, who in zip(files, identities, strict=True) if reboot else ():
            file.write_text(json.dumps({**who, "boot_id": "an earlier boot"}))
        if not had_started:
            (first / "proc.json").unlink()
        done = manager("wait", "cells", "--recover", "--timeout", "0")
        assert done.returncode == 101 and done.stderr.count("recovering") == 2, done.stderr
        return [job.recoveries for job in ledger.find("cells")]

    try:
        assert recoveries_after(reboot=False, had_started=True) == [1, 0]
        assert recoveries_after(reboot=True, had_started=False) == [1, 0]
        assert recoveries_after(reboot=False, had_started=False) == [2, 1], "a queue that always dies must count"
    finally:
        manager("stop", "cells")


def test_recovery_ends_after_its_attempts_and_leaves_stopped_jobs_alone(trust: object, tmp_path: Path) -> None:
    starts = tmp_path / "starts"
    failing = [f"test $KUIPER_PROCESS = ps || exit 0; echo >> '{starts}'; sleep 0.5; false"]
    conf = {**CONF, "schedule": "constant"}
    job = submit(write_spec(tmp_path, "job", conf, 0, setup_commands=failing), "--simulate")
    assert manager("wait", "job", "--attempts", "2").returncode == 2
    for _ in range(2):  # the count is on record
        done = manager("wait", "job", "--recover", "--attempts", "2")
        assert done.returncode == 100 and "no attempt is left" in done.stderr and starts.read_text() == "\n" * 3
    assert manager("stop", "job").returncode == 0
    assert manager("wait", "job", "--recover").returncode == 100 and starts.read_text() == "\n" * 3
    nothing_left(job)


def test_recovery_says_that_a_run_of_an_earlier_release_cannot_move(lab: Lab, tmp_path: Path, limit: Path) -> None:
    limit.write_text("2")
    job = submit(spec(few(lab, 2), tmp_path, "job", CONF, **MORE))
    Path(job["run_dir"], "setup.json").unlink()  # earlier releases wrote none
    lab.hosts[1].stop()
    done = manager("wait", "job", "--recover", "--give-up-after", "0", "--timeout", "0.001")
    lab.hosts[1].start()
    assert manager("stop", "job").returncode == 0
    assert done.returncode == 101 and "cannot be moved" in done.stderr and "before 0.4.0" in done.stderr
