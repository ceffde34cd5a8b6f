"""More hosts, and more logins at once, than there may be connections."""

from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from kuiper.agent import processes
from kuiper.cluster.hosts import login, ssh
from kuiper.cluster.hosts.parallel import ConnectionLimit
from kuiper.cluster.hosts.shell import ShellPool
from kuiper.cluster.paths import known_hosts
from kuiper.cluster.runs import watch
from kuiper.cluster.runs.stop import stop
from tests.cluster.idle import counted, submit_idle, write_spec
from tests.cluster.lab import Lab
from tests.support.addresses import address

HOSTS, CONNECTIONS = 8, 6
LOGINS = 60


def test_more_hosts_than_connections(lab: Lab, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(login, "CONNECTIONS", ConnectionLimit(CONNECTIONS))
    many = Lab.up(tmp_path / "many", HOSTS)
    try:
        known_hosts().write_text(many.known_hosts())
        with counted(many) as most:
            job = submit_idle(write_spec(many, "many", HOSTS))
            [status] = watch.observe([job])
            assert Counter(process.state for process in status.processes) == {"RUNNING": HOSTS}
            assert stop(job, grace=5).state == "STOPPED"
        assert not processes.marked(KUIPER_RUN=job.run_id)
        assert CONNECTIONS / 2 < most() <= CONNECTIONS
    finally:
        many.down()


def test_a_busy_sshd_is_asked_again(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    """By default sshd drops some of those who have not logged in yet from the eleventh on (MaxStartups)."""
    monkeypatch.setattr(login, "CONNECTIONS", ConnectionLimit(LOGINS))
    monkeypatch.setattr(login, "TRIES", 10)  # it drops more while this machine is busy, too
    where = address(lab, lab.hosts[1])

    def log_in(number: int) -> str:
        host, own = ssh.SshHost(where), login.Login(where.host, where.user, where.port, where.key)
        host._shells = ShellPool(own)  # as a submitter of its own
        try:
            return host.run(["echo", str(number)], 20).out
        finally:
            own.close()

    with ThreadPoolExecutor(LOGINS) as pool:
        assert list(pool.map(log_in, range(LOGINS))) == [f"{number}\n" for number in range(LOGINS)]
    log = Path(lab.hosts[1].folder, "sshd.log").read_text()
    assert "past MaxStartups" in log
