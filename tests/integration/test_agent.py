"""The agent by itself, with real processes; each is a few lines of python or sh."""

from __future__ import annotations

import json
import os
import shlex
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import pytest

from kuiper.cluster.hosts.connect import LocalHost
from kuiper.cluster.launchers.batch import Batch
from kuiper.cluster.remote import files, processes, protocol, supervisor
from tests.support.agents import AGENT, LONG, RUN_ID, SLEEP, Case, series_of, sh, sleepers, until

pytestmark = pytest.mark.cluster


@pytest.fixture
def case(tmp_path: Path) -> Case:
    return Case(tmp_path / "run $(touch hacked); 'a b'" / "ps")


def test_a_run_that_succeeds_outlives_its_starter_and_is_started_once(case: Case) -> None:
    waits = [*sh('echo begin; until test -e "$0/go"; do sleep 0.05; done; echo end'), str(case.folder)]
    began = time.time()
    assert case.start(waits) == "ready"
    assert case.agent("start", str(case.folder)).stdout.strip() == "already supervised"
    proc, lock = case.json("proc.json"), case.json("agent.lock")
    assert processes.alive(proc) and processes.alive(lock)
    assert os.getsid(lock["pid"]) == lock["pid"] != os.getsid(0)
    assert began <= case.json("heartbeat")["time"] <= time.time()
    (case.folder / "go").touch()
    ended = case.ended()
    assert (ended["code"], ended["signal"], ended["reason"]) == (0, None, "finished")
    assert ended["first_error"] is None
    assert case.log == "begin\nend\n"
    assert case.agent("start", str(case.folder)).stdout.strip() == "already ended"
    assert case.log == "begin\nend\n"


def test_strings_reach_the_process_as_they_are(case: Case) -> None:
    hostile = ["a b", "$(touch hacked)", "; touch hacked", "'\"`touch hacked`", "new\nline", "", "ü\\", "-n"]
    code = "import json, os, sys; print(json.dumps([sys.argv[1:], os.environ['HOSTILE'], os.getcwd()]))"
    home = case.folder.parent
    argv = [sys.executable, "-c", code, *hostile]
    setup = ["export FROM_SETUP='it works'", "echo \"$FROM_SETUP, $# arguments\""]
    case.start(argv, env={"HOSTILE": "\n".join(hostile)}, cwd=str(home), setup_commands=setup)
    assert case.ended()["code"] == 0, case.log
    said, values = case.log.splitlines()
    assert said == "it works, 0 arguments"
    assert json.loads(values) == [hostile, "\n".join(hostile), str(home)]
    assert not list(home.rglob("hacked"))


def test_a_setup_command_that_fails_is_the_first_error(case: Case) -> None:
    case.start(sh("echo never"), setup_commands=["true", "test 1 = 2 # 'unbalanced", "echo never"])
    ended = case.ended()
    assert (ended["code"], ended["reason"]) == (1, "failed")
    case_2 = Case(case.folder.parent / "worker_1")
    case_2.start(sh("echo never"), setup_commands=["true", "cd /nowhere"])
    assert case_2.ended()["first_error"] == "setup command failed: cd /nowhere"
    assert "never" not in case.log + case_2.log


@pytest.mark.parametrize("line", ["exit 0", "exit 124", "set -u; echo $NOT_SET", "nowhere activate base", "source <(echo exit 9)"])
def test_a_setup_command_that_ends_the_shell_has_failed(line: str) -> None:
    """Whatever code it ends with: 0 is no success of the process, and others mean something to those who ask."""
    done = subprocess.run(supervisor.with_setup(["set -e", "false || true", line], ["echo", "never"]), capture_output=True, text=True)
    assert (done.returncode, done.stdout) == (1, "") and done.stderr.endswith(f"setup command failed: {line}\n")


def test_setup_commands_leave_standard_input_to_the_process() -> None:
    commands = ["cat", "read answer || true", "(exit 3) || true", "trap 'exit 4' EXIT", "set -e"]
    done = subprocess.run(supervisor.with_setup(commands, ["cat"], choose=True), input="for it\n", capture_output=True, text=True)
    assert (done.returncode, done.stdout, done.stderr) == (0, "for it\n", "")


@pytest.mark.parametrize(("setup", "choose", "taken"), [
    (["PATH={env}:$PATH"], True, "{env}/python3"),
    (["export PATH={old}:$PATH", "rm {env}/python3", "PATH={env}:$PATH"], True, "{old}/python3"),
    (["PATH={env}:$PATH"], False, "given"), (["export A=b"], True, "given"), (["PATH=$PATH:{env}"], True, "given"),
], ids=["activated", "the first", "the spec names one", "another matter", "behind"])
def test_setup_commands_may_choose_the_python(setup: list[str], choose: bool, taken: str, case: Case) -> None:
    """As activating an environment does, unless the spec names one."""
    folders = {name: case.folder.parent / name for name in ("env", "old", "bin")}
    for folder in folders.values():
        folder.mkdir()
        for name in ("python3", "python"):
            (folder / name).write_text("#!/bin/sh\necho $0\n")
            (folder / name).chmod(0o755)
    words = {name: shlex.quote(str(folder)) for name, folder in folders.items()}
    case.start(sh("echo given"), choose_python=choose, env={"PATH": f"{folders['bin']}:/usr/bin:/bin"},
               setup_commands=[command.format(**words) for command in setup])
    assert case.ended()["code"] == 0 and case.log.strip() == taken.format(**folders)


def test_secrets_are_read_once_and_removed(case: Case) -> None:
    (case.folder / "secrets.json").write_text('{"TOKEN": "s3cret"}')
    case.start(sh('test "$TOKEN" = s3cret'))
    assert case.ended()["code"] == 0
    assert not (case.folder / "secrets.json").exists()


def test_what_cannot_be_started(case: Case) -> None:
    case.start(["/no/such/python"])
    ended = case.ended()
    assert ended["reason"] == "not started" and "/no/such/python" in ended["first_error"]


def test_a_killed_process_and_what_it_left_in_a_session_of_its_own(case: Case) -> None:
    case.start(sh("setsid sleep 600 & wait"))
    until(lambda: len(processes.marked(KUIPER_RUN=RUN_ID, KUIPER_PROCESS="ps")) == 3)
    os.kill(case.json("proc.json")["pid"], signal.SIGKILL)
    ended = case.ended()
    assert (ended["code"], ended["signal"], ended["reason"]) == (None, 9, "failed")
    assert processes.marked(KUIPER_RUN=RUN_ID) == []


@pytest.mark.parametrize("error_json", [None, {"type": "QuorumLost", "message": "2 of 3"}])
def test_the_first_error(case: Case, error_json: dict[str, str] | None) -> None:
    code = "def f():\n  raise ValueError('loss is nan')\n"
    script = code + (
        "import traceback\n"
        "try: f()\nexcept ValueError: traceback.print_exc(); print('bye'); raise SystemExit(7)"
    )
    if error_json:
        path = str(case.folder / "error.json")
        script = f"import json; json.dump({error_json!r}, open({path!r}, 'w'))\n" + script
    case.start([sys.executable, "-u", "-c", script])
    ended = case.ended()
    assert ended["code"] == 7
    assert ended["first_error"] == ("QuorumLost: 2 of 3" if error_json else "ValueError: loss is nan")


def test_an_error_of_an_attempt_before_is_not_told_again(case: Case) -> None:
    case.start([*sh('cd "$0"; test -e tried && kill -9 $$; touch tried; echo "ValueError: loss is nan"; exit 1'), str(case.folder)], retry=1)
    ended = case.ended()
    assert (ended["signal"], ended["attempts"], ended["first_error"]) == (9, 2, None)


def test_nothing_is_started_again_once_the_server_has_finished(case: Case) -> None:
    (case.folder / "finished").touch()
    worker = Case(case.folder.with_name("worker_1"))
    worker.start(sh("kill -9 $$"), retry=1)
    assert (worker.ended()["signal"], worker.ended()["attempts"]) == (9, 1)


def test_the_heartbeat_tells_of_a_suspended_process(case: Case) -> None:
    case.start(sh("kill -STOP $$"))
    until(lambda: case.json("heartbeat")["suspended"])
    os.kill(case.json("proc.json")["pid"], signal.SIGCONT)
    assert case.ended()["code"] == 0


def test_retry(case: Case) -> None:
    case.start([*sh('cd "$0"; echo x >> tries; test $(wc -l < tries) = 2')[:3], str(case.folder)], retry=2)
    ended = case.ended()
    assert (ended["code"], ended["attempts"]) == (0, 2)


@pytest.mark.parametrize(("code", "told"), [(1, True), (3, True), (4, False), (100, False), (0, False)])
def test_the_server_is_told_of_a_process_that_failed_by_itself(code: int, told: bool, case: Case) -> None:
    """Also of one that is not started again, as a data set is missing; not where the job has failed."""
    case.start([*sh(f'test $# = 0 || exec touch "$0/told"; exit {code}'), str(case.folder)],
               server=str(case.folder / "endpoint.json"), final_codes=[3, 100], retry=0)
    assert case.ended()["code"] == code
    assert (case.folder / "told").exists() == told


def test_what_is_reserved_is_written_in_place(case: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    """As on a full disk: a new file cannot be begun."""
    path = case.folder / "exit.json"
    files.reserve(str(path))
    place = os.stat(files.RESERVED % path).st_ino
    monkeypatch.setattr(os, "urandom", bytes)
    (case.folder / f".exit.json.{bytes(8).hex()}.tmp").mkdir()  # where a new file would begin
    files.persist(str(path), {"code": 1}, tries=1)
    assert case.json("exit.json") == {"code": 1} and os.stat(path).st_ino == place


def test_duration(case: Case) -> None:
    case.start(sh("trap '' TERM; sleep 600 & wait; sleep 600"), duration=0.5, grace=0.5)
    ended = case.ended()
    assert (ended["reason"], ended["signal"]) == ("duration", 9)
    assert "0.5 s" in ended["first_error"]


def behind(case: Case, name: str, *before: Case, **plan: Any) -> Case:
    """A process that leaves a file `ran` and sleeps, started behind other runs."""
    folder = case.folder.parent.parent / f"{name} [1]" / "ps"
    queued = Case(folder, f"{RUN_ID}-{name}")
    series = series_of(queued, *before)
    assert queued.start(["sh", "-c", 'touch "$0/ran"; sleep 600', str(folder)], series=series, **plan) == "ready"
    return queued


def ran(case: Case) -> bool:
    return (case.folder / "ran").exists()


def test_a_queue_keeps_its_order_however_each_of_it_ends(case: Case) -> None:
    case.start(SLEEP)
    second = behind(case, "second", case)
    third = behind(case, "third", case, second, duration=1)
    fourth = behind(case, "fourth", case, second, third)
    assert second.look()["after"] == third.look()["after"] == str(case.folder.parent)
    assert second.stop().returncode == 0
    assert second.json("exit.json")["reason"] == "stopped"
    os.kill(case.json("agent.lock")["pid"], signal.SIGKILL)  # its process goes on, so those behind it do not
    time.sleep(1.5)  # more than third may take: its wait is not counted
    assert third.look()["after"] == str(case.folder.parent) and not (third.folder / "exit.json").exists()
    os.kill(case.json("proc.json")["pid"], signal.SIGKILL)
    ended = third.ended()
    assert ended["reason"] == "duration" and ended["ended"] - ended["started"] >= 1
    until(lambda: (fourth.folder / "proc.json").exists())
    assert fourth.json("proc.json")["started"] >= ended["ended"] and ran(third) and not ran(second)
    assert fourth.stop(grace=1).returncode == 0


def test_nothing_in_a_queue_waits_for_what_is_gone(case: Case) -> None:
    """A killed agent's lock, another boot's, a pid that is somebody else's now, no folder at all."""
    mine = processes.identity(os.getpid())
    assert mine is not None
    before = []
    for index, who in enumerate([{**mine, "boot_id": "another boot"}, {**mine, "start_time": 1}]):
        before.append(Case(case.folder.parent.parent / f"gone {index}" / "ps"))
        for name in ("agent.lock", "proc.json"):
            (before[-1].folder / name).write_text(json.dumps(who))
    queued = behind(case, "queued", *before)
    until(lambda: ran(queued))
    killed = behind(case, "killed", queued)
    os.kill(killed.json("agent.lock")["pid"], signal.SIGKILL)
    until(lambda: not processes.alive(killed.json("agent.lock")))
    last = behind(case, "last", queued, killed)
    assert last.look()["after"] == str(queued.folder.parent) and killed.look()["agent_alive"] is False
    assert queued.stop(grace=1).returncode == 0
    until(lambda: ran(last))
    assert last.stop(grace=1).returncode == 0 and not ran(killed)


def test_a_port_is_kept_from_the_queue_to_the_process(case: Case) -> None:
    """Who connects while its process waits is answered when its turn has come; the port is nobody else's."""
    answer = ("import os, socket; listener = socket.socket(fileno=int(os.environ['KUIPER_LISTENER']))\n"
              "for _ in range(2): listener.accept()[0].sendall(os.environ['KUIPER_QUEUED'].encode())")
    case.start(SLEEP)
    queued = Case(case.folder.parent.parent / "queued" / "ps", f"{RUN_ID}-queued")
    listen = {"address": "127.0.0.1", "host": "10.0.0.1", "ports": None}
    queued.start([sys.executable, "-c", answer], series=series_of(queued, case), listen=listen)
    endpoint = queued.json("endpoint.json")
    assert endpoint["host"] == "10.0.0.1"
    with socket.create_connection(("127.0.0.1", endpoint["port"]), 150) as early:
        taken = Case(case.folder.parent.parent / "taken" / "ps", f"{RUN_ID}-taken")
        ports = f"{endpoint['port']}-{endpoint['port']}"
        (taken.folder / "agent.json").write_text(json.dumps(
            {"run_id": taken.run_id, "process": "ps", "argv": SLEEP, "listen": {**listen, "ports": ports}}))
        refused = taken.agent("start", str(taken.folder))
        assert refused.returncode == protocol.PORTS_TAKEN
        assert f"ports {ports}: Address already in use" in refused.stderr
        assert not (queued.folder / "proc.json").exists()
        assert case.stop(grace=1).returncode == 0
        assert early.recv(1) == b"1"
    with socket.create_connection(("127.0.0.1", endpoint["port"]), 150) as late:
        assert late.recv(1) == b"1"
    assert queued.ended()["code"] == 0


def test_a_process_that_cannot_listen_on_its_node_of_slurm(case: Case) -> None:
    """Nobody starts it who would hear that: the others learn it from its exit.json."""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        case.start(SLEEP, listen={"address": "127.0.0.1", "host": "127.0.0.1", "ports": f"{port}-{port}"})
        env = {**os.environ, "SLURM_PROCID": "0", "SLURM_JOB_ID": "7"}
        subprocess.run([*AGENT, "task", str(case.folder)], env=env, timeout=60, check=True)
    ended = case.json("exit.json")
    assert ended["reason"] == "not started" and ended["first_error"].startswith("cannot listen")


def test_a_task_does_not_wait_for_ever_for_a_server_whose_task_has_died(case: Case) -> None:
    worker = Case(case.folder.with_name("worker_1"))
    (worker.folder / "agent.json").write_text(json.dumps({"join_timeout": 0.1}))
    env = {**os.environ, protocol.RANK: "1"}
    subprocess.run([*AGENT, "task", str(case.folder), str(worker.folder)], env=env, timeout=60, check=True)
    assert case.json("exit.json")["reason"] == "not started"


def test_a_process_that_its_scheduler_has_forgotten_is_stopped(case: Case) -> None:
    class Forgetful(Batch):
        def jobs(self, host: object, names: object) -> dict[str, Any]:
            return {}

    case.start(SLEEP)
    Forgetful().stop(LocalHost(), {str(case.folder): case.run_id}, 5.0)
    assert case.ended()["reason"] == "stopped"


def test_the_log_is_rotated_while_it_is_written(case: Case) -> None:
    code = "import os, sys, time\nwhile not os.path.exists(sys.argv[1]): print('x' * 99, flush=True); time.sleep(0.01)"
    case.start([sys.executable, "-c", code, str(case.folder / "log.1")], log_bytes=1000, log_keep=2)
    assert case.ended()["code"] == 0
    logs = sorted(path.name for path in case.folder.glob("log*"))
    assert logs == ["log", "log.1"]
    assert len(case.log) < len((case.folder / "log.1").read_text()) and set(case.log) <= {"x", "\n"}


def test_stop_finds_everything_and_only_that(case: Case, tmp_path: Path) -> None:
    other = Case(tmp_path / "other" / "ps", RUN_ID + "0")  # one whose id begins alike
    other.start(SLEEP)
    stubborn = "signal.signal(signal.SIGTERM, signal.SIG_IGN); print('up', flush=True); time.sleep(600)"
    argv = ["setsid", sys.executable, "-c", "import signal, time; " + stubborn]
    case.start([sys.executable, "-c", f"import subprocess; subprocess.run({argv!r})"])
    until(lambda: "up" in case.log)
    began = time.monotonic()
    assert json.loads(case.stop(grace=1).stdout) == {"left": []}
    assert time.monotonic() - began < 60
    assert case.json("exit.json")["reason"] == "stopped" and case.look()["alive"] is False
    assert processes.marked(KUIPER_RUN=RUN_ID) == []
    before = (case.folder / "exit.json").read_bytes()
    assert case.stop().returncode == 0
    assert (case.folder / "exit.json").read_bytes() == before
    assert other.look()["alive"] is True
    assert other.stop().returncode == 0


def test_stop_of_one_host_of_two_on_one_machine(case: Case) -> None:
    """A process of the other host is not killed behind its agent's back, who would call that a failure."""
    other = Case(case.folder.parent / "worker_0")
    case.start(SLEEP)
    other.start(SLEEP)
    assert json.loads(case.stop().stdout) == {"left": []}
    assert other.look()["alive"] and other.look()["agent_alive"]
    assert json.loads(other.stop().stdout) == {"left": []}
    assert [one.ended()["reason"] for one in (case, other)] == ["stopped", "stopped"]


def test_stop_when_the_agent_was_killed(case: Case) -> None:
    case.start(sh("setsid sleep 600 & exec sleep 600"))
    until(lambda: len(processes.marked(KUIPER_RUN=RUN_ID, KUIPER_PROCESS="ps")) == 3)
    os.kill(case.json("agent.lock")["pid"], signal.SIGKILL)
    until(lambda: not case.look()["agent_alive"])
    assert case.look()["alive"] is True
    assert case.stop().returncode == 0
    assert case.json("exit.json")["reason"] == "stopped" and not processes.marked(KUIPER_RUN=RUN_ID)


def test_terminated_together_with_its_agent(case: Case) -> None:
    """As `scancel` does: the process has been stopped, even if it ends before its agent hears of it."""
    case.start(SLEEP, retry=1)
    proc, agent = case.json("proc.json"), case.json("agent.lock")
    os.kill(agent["pid"], signal.SIGSTOP)
    os.kill(proc["pid"], signal.SIGTERM)
    until(lambda: not processes.alive(proc))
    os.kill(agent["pid"], signal.SIGTERM)
    os.kill(agent["pid"], signal.SIGCONT)
    assert case.ended()["reason"] == "stopped"


def test_stop_before_the_start(case: Case) -> None:
    (case.folder / "agent.json").write_text("{}")
    assert case.stop().returncode == 0
    assert case.start(sh("echo never")) == "already ended"
    until(lambda: not processes.marked(KUIPER_RUN=RUN_ID))
    assert not (case.folder / "log").exists() or case.log == ""


def test_signals_before_python_3_9(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(os, "pidfd_open")
    with subprocess.Popen(SLEEP) as process:
        who = processes.identity(process.pid) or {}
        assert not processes.send({**who, "start_time": 1}, signal.SIGKILL)
        assert processes.send(who, signal.SIGKILL)
        assert process.wait(10) == -signal.SIGKILL
        assert not processes.send(who, signal.SIGKILL)


@pytest.mark.parametrize("change", [{"start_time": 1}, {"boot_id": "another boot"}])
def test_a_reused_pid_and_a_reboot_signal_nobody(case: Case, change: dict[str, Any]) -> None:
    with subprocess.Popen(SLEEP) as bystander:
        who = {**(processes.identity(bystander.pid) or {}), **change}
        for name in ("proc.json", "agent.lock"):
            (case.folder / name).write_text(json.dumps(who))
        facts = case.look()
        assert facts["alive"] is facts["agent_alive"] is False
        assert processes.send(who, signal.SIGKILL) is False
        assert case.stop().returncode == 0
        assert bystander.poll() is None and not (case.folder / "exit.json").exists()
        bystander.kill()


@pytest.mark.parametrize(("script", "seconds", "code"), [
    (f"(setsid env -i sleep {LONG} &); setsid -f sleep {LONG}; exit 7", "600", 7),
    (f"trap '' TERM; setsid -f sleep {LONG}; sleep {LONG}", "1", protocol.OVERDUE),
], ids=["ends", "takes too long"])
def test_a_trial_leaves_nothing_behind(script: str, seconds: str, code: int) -> None:
    """Also what has left its session and its environment; also when it takes too long."""
    words = [*AGENT, "trial", seconds, "bash", "-c", f"echo it runs; {script}"]
    before = {who["pid"] for who in sleepers()}
    done = subprocess.run(words, capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stdout) == (code, "it runs\n")
    assert not [who for who in sleepers() if who["pid"] not in before]


STRAYS = f"setsid -f sleep {LONG}; (setsid env -i sleep {LONG} &); trap '' TERM; setsid -f sleep {LONG}; sleep {LONG}"


def supervisors(outer: int) -> list[int]:
    """The pids of the two supervisors of a trial."""
    return [outer, *(pid for pid in processes.pids() if (processes.stat(pid) or "..")[1] == outer)]


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGINT, signal.SIGTERM])
@pytest.mark.parametrize("victim", ["outer", "inner", "group"])
def test_a_trial_whose_supervisor_is_killed_leaves_nothing_behind(victim: str, number: int) -> None:
    with subprocess.Popen([*AGENT, "trial", "600", "bash", "-c", STRAYS], start_new_session=True) as trial:
        until(lambda: len(sleepers()) == 4)
        outer, inner = supervisors(trial.pid)
        os.kill({"outer": outer, "inner": inner, "group": -outer}[victim], number)
    assert trial.returncode
    until(lambda: not sleepers() and not processes.identity(inner))


@pytest.mark.parametrize("later", [["stop", RUN_ID, "1"], ["trial", "60", "true"]], ids=["stop", "trial"])
def test_what_both_supervisors_of_a_trial_leave_is_ended_later(later: list[str]) -> None:
    """But not while they live."""
    with subprocess.Popen([*AGENT, "trial", "600", "bash", "-c", f"setsid -f sleep {LONG}; sleep {LONG}"]) as trial:
        until(lambda: len(sleepers()) == 2)
        subprocess.run([*AGENT, *later], check=True)
        assert len(sleepers()) == 2
        both = supervisors(trial.pid)
        for number in (signal.SIGSTOP, signal.SIGKILL):
            for pid in both:
                os.kill(pid, number)
    subprocess.run([*AGENT, *later], check=True)
    assert not sleepers()
