"""The queue of a host: what waits there costs one process, and is started once, in its order, or not at all."""

import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from kuiper.agent import processes, protocol, queue_client
from kuiper.cluster.hosts.agent import FOLDER
from kuiper.cluster.runs.states import State, process_status
from tests.support.agents import AGENT, RUN_ID, SLEEP, Case, _cmdline, series_of, sh, until
from tests.support.disks import Disk

MANY = 500
SMALL = 40 << 20
"""Bytes that the queue may have in memory; a bare python has 10 MB."""


@pytest.fixture
def first(tmp_path: Path) -> Iterator[Case]:
    """A run that is going on."""
    case = Case(tmp_path / "runs" / "job" / "0" / "ps", f"{RUN_ID}-0")
    case.start(SLEEP)
    yield case
    case.stop(grace=0)


def staged(first: Case, number: int, argv: list[str], at_once: int = 1, **plan: Any) -> Case:
    """A run behind all those with a smaller number."""
    job = first.folder.parents[1]
    case = Case(job / str(number) / "ps", f"{RUN_ID}-{number}")
    series = job / "0" / "series.json"
    series.write_text(json.dumps({"at_once": at_once, "runs": [str(job / str(each)) for each in range(MANY + 1)]}))
    order = {"run_id": case.run_id, "process": "ps", "argv": argv, "grace": 5,
             "series": {"file": str(series), "position": number}, **plan}
    (case.folder / "agent.json").write_text(json.dumps(order))
    return case


def start(*cases: Case, **environment: str) -> list[str]:
    """Start them with one command; what it says of each."""
    done = subprocess.run([*AGENT, "start", *(str(case.folder) for case in cases)], capture_output=True, text=True,
                          timeout=120, env={**os.environ, **environment})
    assert not done.returncode, done.stderr
    return done.stdout.split("\n")[:-1]


def stop(*cases: Case) -> None:
    for case in cases:
        (case.folder / "stop").write_text("{}")
    done = cases[-1].agent("stop", cases[-1].run_id, "0", *(str(case.folder) for case in cases))
    assert not done.returncode, done.stderr


def queues() -> list[dict[str, Any]]:
    """The queues that this test has started."""
    found = processes.marked(KUIPER_TEST=os.environ["KUIPER_TEST"])
    return [who for who in found if b"\0queue\0" in _cmdline(who["pid"])]


def state(case: Case) -> State:
    report = json.loads(case.agent("look", str(case.folder)).stdout)
    facts = report["folders"][str(case.folder)]
    return process_status("ps", "here", facts, report["boot_id"], report["time"]).state


def resident(pid: int) -> int:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) << 10 for line in lines if line.startswith("VmRSS"))


def test_many_that_wait_cost_one_small_process(first: Case) -> None:
    log = first.folder.parents[1] / "order"
    says = [staged(first, number, sh(f"echo {number} >> '{log}'")) for number in range(1, 6)]
    more = [staged(first, number, SLEEP) for number in range(6, MANY + 1)]
    before = len(processes.marked(KUIPER_TEST=os.environ["KUIPER_TEST"]))
    assert set(start(*says, *more)) == {"ready"}
    [queue] = queues()
    assert len(processes.marked(KUIPER_TEST=os.environ["KUIPER_TEST"])) == before + 1
    assert resident(queue["pid"]) < SMALL
    assert state(more[-1]) is State.QUEUED and not log.exists()
    stop(says[2], more[7], more[-1])
    assert [one.json("exit.json")["reason"] for one in (says[2], more[7])] == ["stopped"] * 2
    assert first.stop(grace=0).returncode == 0
    until(lambda: (more[0].folder / "proc.json").exists(), 60)
    assert log.read_text().split() == ["1", "2", "4", "5"]
    stop(*more)
    assert [one for one in more if (one.folder / "proc.json").exists()] == more[:1]
    assert {one.json("exit.json")["reason"] for one in more} == {"stopped"}
    until(lambda: not queues())


def test_who_comes_at_once_gets_one_queue_and_each_is_started_once(first: Case) -> None:
    """Also of one folder that two ask to have started."""
    cases = [staged(first, 1, [*sh('echo x >> "$0"; sleep 600'), str(first.folder.parent / f"ran {index}")])
             for index in range(1)]
    for index in range(1, 6):
        folder = first.folder.parents[1] / f"1-{index}" / "ps"
        cases.append(Case(folder, f"{RUN_ID}-1-{index}"))
        order = json.loads((cases[0].folder / "agent.json").read_text())
        order.update(run_id=cases[-1].run_id, argv=[*order["argv"][:-1], str(first.folder.parent / f"ran {index}")])
        (folder / "agent.json").write_text(json.dumps(order))
    asked = [subprocess.Popen([*AGENT, "start", str(case.folder)], stdout=subprocess.PIPE, text=True)
             for case in [*cases, *cases]]
    said = [one.communicate(timeout=60)[0].strip() for one in asked]
    assert sorted(said) == ["already supervised"] * 6 + ["ready"] * 6
    until(lambda: len(queues()) == 1)  # others that came later end by themselves
    assert first.stop(grace=0).returncode == 0
    until(lambda: all((case.folder / "proc.json").exists() for case in cases), 60)
    assert start(*cases) == ["already supervised"] * 6
    until(lambda: sum(bool(path.read_text()) for path in first.folder.parent.glob("ran *")) == 6)
    for case in cases:
        assert case.stop(grace=0).returncode == 0
    assert [path.read_text() for path in sorted(first.folder.parent.glob("ran *"))] == ["x\n"] * 6


def test_what_waited_in_a_killed_queue_is_lost_and_never_started_by_itself(first: Case) -> None:
    lost, also, later = (staged(first, number, SLEEP) for number in (1, 2, 3))
    start(lost, also)
    [queue] = queues()
    processes.send(queue, signal.SIGKILL)
    until(lambda: not processes.alive(queue))
    assert [state(case) for case in (first, lost, also)] == [State.RUNNING, State.LOST, State.LOST]
    start(later)
    assert len(queues()) == 1 and state(later) is State.QUEUED
    assert lost.agent("renew", lost.run_id, str(lost.folder)).returncode == 0
    assert start(lost) == ["ready"] and state(lost) is State.QUEUED  # as `resume` has it
    assert first.stop(grace=0).returncode == 0
    until(lambda: state(lost) is State.RUNNING)
    assert state(later) is State.QUEUED and state(also) is State.LOST
    assert lost.stop(grace=0).returncode == 0
    until(lambda: state(later) is State.RUNNING)
    assert later.stop(grace=0).returncode == 0 and also.stop(grace=0).returncode == 0
    assert not (also.folder / "proc.json").exists()


def test_an_older_version_stops_one_entry_by_a_signal_to_all(first: Case) -> None:
    """It writes `stop`, and TERMs whoever agent.lock names."""
    one, other = (staged(first, number, SLEEP) for number in (1, 2))
    start(one, other)
    (one.folder / "stop").write_text('{"grace": 1}')
    os.kill(one.json("agent.lock")["pid"], signal.SIGTERM)
    until(lambda: (one.folder / "exit.json").exists())
    assert state(one) is State.STOPPED and state(other) is State.QUEUED
    (other.folder / "stop").write_text("{}")  # without a signal: from another machine that shares the folder
    until(lambda: (other.folder / "exit.json").exists())
    until(lambda: not queues())


@pytest.mark.quick(rows=1)
def test_each_gets_its_own_environment_and_secrets_that_are_on_no_disk_while_it_waits(first: Case) -> None:
    cases = []
    for number, value in ((1, "a b\udcff"), (2, "c")):
        cases.append(staged(first, number, sh('echo "$OWN $TOKEN" | od -An -tx1'), retry=0))
        (cases[-1].folder / "secrets.json").write_text(json.dumps({"TOKEN": f"secret{number}"}))
        start(cases[-1], OWN=value)
        assert not (cases[-1].folder / "secrets.json").exists()
    assert len(queues()) == 1
    first.stop(grace=0)
    assert [case.ended()["code"] for case in cases] == [0, 0]
    assert [bytes.fromhex(case.log) for case in cases] == [b"a b\xff secret1\n", b"c secret2\n"]
    assert "KUIPER_RUN" not in os.environ


def test_an_edit_of_the_program_changes_nothing_for_those_who_wait(tmp_path: Path) -> None:
    """As a checkout on the submitter's own machine is edited, or goes."""
    program = tmp_path / "remote"
    shutil.copytree(FOLDER, program)
    words = [sys.executable, "-I", str(program)]
    case, behind = (Case(tmp_path / "runs" / "job" / name / "ps", f"{RUN_ID}-{name}", words) for name in "ab")
    case.start(SLEEP)
    behind.start(sh("exit 7"), series=series_of(behind, case))
    shutil.rmtree(program)
    assert Case(tmp_path / "other", case.run_id).agent("stop", case.run_id, "0", str(case.folder)).returncode == 0
    assert behind.ended()["code"] == 7


def test_what_waits_on_a_full_disk_is_stopped(disk: Disk) -> None:
    case = Case(disk.folder / "runs" / "job" / "0" / "ps", f"{RUN_ID}-0")
    case.start(SLEEP)
    one, other = (staged(case, number, SLEEP) for number in (1, 2))
    start(one, other)
    disk.fill(leaving=0)
    assert one.stop(grace=30).returncode == 0  # sooner than that
    assert state(one) is State.STOPPED and state(other) is State.QUEUED
    assert other.stop(grace=30).returncode == 0 and case.stop(grace=0).returncode == 0
    assert not (one.folder / "proc.json").exists() and not (other.folder / "proc.json").exists()


def test_one_whose_folder_is_gone_holds_up_nobody(first: Case) -> None:
    gone, last = (staged(first, number, SLEEP) for number in (1, 2))
    start(gone, last)
    for path in [*gone.folder.iterdir(), gone.folder]:
        path.rmdir() if path.is_dir() else path.unlink()
    first.stop(grace=0)
    until(lambda: state(last) is State.RUNNING)
    assert last.stop(grace=0).returncode == 0


@pytest.mark.skipif(os.getuid() != 0, reason="only root can be another user")
def test_nothing_is_told_to_a_queue_of_another_user(first: Case) -> None:
    case = staged(first, 1, SLEEP)
    squat = ("import os, socket, sys; os.setuid(65534); door = socket.socket(socket.AF_UNIX)\n"
             "door.bind('\\0kuiper-queue-' + sys.argv[1]); door.listen(); print('there', flush=True)\n"
             "print(len(door.accept()[0].recv(1000)), flush=True)")
    with subprocess.Popen([sys.executable, "-c", squat, queue_client.name_of(str(case.folder))], stdout=subprocess.PIPE,
                          text=True) as other:
        assert other.stdout is not None and other.stdout.readline() == "there\n"
        refused = case.agent("start", str(case.folder))
        assert refused.returncode == 1 and "in use by user 65534" in refused.stderr
        assert other.stdout.readline() == "0\n"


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
    assert ended["reason"] == "duration" and ended["ended"] - ended["started"] >= 1 and (third.folder / "proc.json").exists()
    until(lambda: (fourth.folder / "proc.json").exists())
    assert fourth.json("proc.json")["started"] >= ended["ended"] and not ran(second)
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


def test_a_refusal_by_the_queue_has_its_exit_code(first: Case) -> None:
    """The queue cannot bind the port of one process, and cannot write in the folder of another."""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        listen = {"address": "127.0.0.1", "host": "127.0.0.1", "ports": str(taken.getsockname()[1])}
        no_port, no_log = staged(first, 1, SLEEP, listen=listen), staged(first, 2, SLEEP)
        done = no_port.agent("start", str(no_port.folder))
    assert done.returncode == protocol.PORTS_TAKEN
    assert done.stderr == f"ps: the agent ended at once: cannot listen: ports {listen['ports']}: Address already in use\n"
    (no_log.folder / "agent.lock").mkdir()
    done = no_log.agent("start", str(no_log.folder))
    assert done.returncode == protocol.FAILED and f"cannot write in {no_log.folder}: Is a directory" in done.stderr
