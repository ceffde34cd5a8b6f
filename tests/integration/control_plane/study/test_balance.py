"""Waiting cells of a study move to a host that has nothing left to start, and each runs once, whoever dies meanwhile.

Both hosts are this machine, each with a folder of its own; the agents and their queues are real.
"""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from kuiper.cluster.hosts import ssh
from kuiper.cluster.hosts.connect import connect
from kuiper.cluster.prepare.hosts import PreparedHost
from kuiper.cluster.restart.resume import resume
from kuiper.cluster.runs import ledger, watch
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.states import State
from kuiper.cluster.runs.stop import stop_all
from kuiper.cluster.study import balance
from kuiper.cluster.study.balance import Balancer
from kuiper.spec.address import Address
from tests.support.balance import CELLS, prepared, ran, share_out, submitted, until
from tests.support.folder_hosts import Reachable


@pytest.fixture
def hosts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[dict[str, PreparedHost]]:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setattr(ssh, "SshHost", Reachable)
    connect.cache_clear()
    yield prepared(tmp_path, *(Address(name, base=str(tmp_path / name)) for name in ("slow", "quick")))
    stop_all(ledger.find("study"), grace=0)
    connect.cache_clear()


def test_a_quick_host_takes_what_waits_at_a_slow_one(tmp_path: Path, hosts: dict[str, PreparedHost]) -> None:
    share_out(tmp_path, hosts)


def test_hosts_whose_memory_is_full_do_not_pass_a_job_back_and_forth(tmp_path: Path, hosts: dict[str, PreparedHost]) -> None:
    """Each has cores for all cells, and memory for one."""
    (tmp_path / "slow" / "shut").unlink()
    for host, cell in (("slow", 2), ("quick", 5)):
        gate = Path(hosts[host].run_dir(tmp_path / "logs" / "study" / f"seed={cell}.shut"))
        gate.parent.mkdir(parents=True, exist_ok=True)
        gate.touch()
    memory = {"key": "same", "gpu": None, "host": 1 << 24, "sharing": "measured", "processes": 1}
    jobs = submitted(tmp_path, hosts, at_once=CELLS, memory=memory)
    until(lambda: ran(tmp_path, hosts) == [2, 3] and "waiting for memory" in watch.observe(jobs)[4].reason)
    assert Balancer().observe(jobs)[4].state is State.QUEUED and jobs[4].processes[0].host == "quick"


def dies(jobs: list[Job], step: str) -> None:
    """Follow a study in a process that is killed when it has done a step of its first move."""
    pid = os.fork()
    if pid == 0:
        original = getattr(balance, step)
        setattr(balance, step, lambda *args: (original(*args), os._exit(9)))
        with suppress(BaseException):
            until(lambda: Balancer().observe(jobs) is None)
        os._exit(1)
    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 9


def test_movers_that_die_lose_no_cell_and_none_runs_twice(tmp_path: Path, hosts: dict[str, PreparedHost]) -> None:
    """One after the other, each a step further; the last one as it starts what was left."""
    jobs = submitted(tmp_path, hosts)
    for step in ("withdrawn", "write_files", "_forget_secrets", "start_again"):
        dies(jobs, step)
    (tmp_path / "slow" / "shut").unlink()
    balancer = Balancer()
    until(lambda: all(status.state is State.SUCCEEDED for status in balancer.observe(jobs)))
    assert sum(ran(tmp_path, hosts)) == CELLS


def test_a_mover_that_is_interrupted_or_fails_puts_back_what_it_took(
    tmp_path: Path, hosts: dict[str, PreparedHost], monkeypatch: pytest.MonkeyPatch
) -> None:
    jobs = submitted(tmp_path, hosts)

    def interrupted(*_: object) -> None:
        raise KeyboardInterrupt

    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(balance, "write_files", interrupted)
        until(lambda: Balancer().observe(jobs) is None)
    assert [status.state for status in watch.observe(jobs)[0::2]] == [State.RUNNING, State.QUEUED, State.QUEUED]


def test_what_a_dead_mover_left_is_stopped_with_its_study(tmp_path: Path, hosts: dict[str, PreparedHost]) -> None:
    jobs = submitted(tmp_path, hosts)
    dies(jobs, "withdrawn")
    stop_all(jobs, grace=0)
    begun = ran(tmp_path, hosts)
    assert not any(status.alive for status in Balancer().observe(jobs, detailed=True)) and ran(tmp_path, hosts) == begun


def test_resume_fills_the_gaps_where_it_can_while_a_host_is_gone(
    tmp_path: Path, hosts: dict[str, PreparedHost], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TOKEN", "secret")
    (tmp_path / "quick" / "shut").touch()
    jobs = submitted(tmp_path, hosts)
    until(lambda: ran(tmp_path, hosts) == [1, 1])
    stop_all(jobs[1::2], grace=0)
    (tmp_path / "quick" / "shut").unlink()
    (tmp_path / "ran").unlink()
    (tmp_path / "slow" / "gone").touch()
    told: list[str] = []
    assert resume(jobs, lambda line, host="": told.append(line)) == jobs[1::2]
    assert told[0] == "3 jobs are left alone, as their hosts cannot be reached: slow"
    until(lambda: all(status.state is State.SUCCEEDED for status in Balancer().observe(jobs)[1::2]))
    (tmp_path / "slow" / "gone").unlink()
    until(lambda: [status.state for status in Balancer().observe(jobs)].count(State.SUCCEEDED) == CELLS - 1)
    assert ran(tmp_path, hosts) == [0, CELLS - 1]


def test_a_job_that_is_resumed_while_its_study_runs_waits_behind_the_others(
    tmp_path: Path, hosts: dict[str, PreparedHost], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TOKEN", "secret")
    jobs = submitted(tmp_path, hosts)

    def started() -> list[str]:
        return [Path(line).parent.name for line in (tmp_path / "ran").read_text().splitlines() if "/slow/" in line]

    until(lambda: ran(tmp_path, hosts) == [1, 3])
    stop_all(jobs[:1], grace=0)
    until(lambda: len(started()) == 2)
    assert resume(jobs) == jobs[:1]
    assert [status.state for status in watch.observe(jobs[::2])] == [State.QUEUED, State.RUNNING, State.QUEUED]
    (tmp_path / "slow" / "shut").unlink()
    until(lambda: all(status.state is State.SUCCEEDED for status in watch.observe(jobs)))
    assert started() == ["seed=0", "seed=2", "seed=4", "seed=0"]
