"""Labs for the tests of a folder, and a submitter of its own for each test."""

import json
import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from kuiper.agent import processes, timeouts
from kuiper.cluster.hosts.connect import connect
from kuiper.cluster.hosts.login import Login, jump_host
from tests.cluster import namespaces, slurm_lab
from tests.cluster.jobs import cmdline
from tests.cluster.lab import SSHD, Lab
from tests.cluster.sites import Site, Slurm, Ssh
from tests.cluster.slurm_lab import SlurmLab
from tests.support import fork_server, jobs
from tests.support.faults import wait_for
from tests.support.jobs import manager
from tests.support.time_scale import SHORT, real_speed, short_waits  # noqa: F401 - fixtures

HOSTS = 4
SAID = 30
"""Lines of each job's log in the report of a test that failed."""


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Iterator[None]:
    """Add to the report of a test that failed what its jobs are and have said: it may be all that CI keeps."""
    report: pytest.TestReport = yield
    if report.failed and report.when == "call" and {"lab", "network", "home"} & set(item.fixturenames):
        try:
            report.sections.append(("jobs", about_jobs()))
        except Exception as error:  # a report without it is better than none
            report.sections.append(("jobs", repr(error)))
    return report


def about_jobs() -> str:
    said = []
    for job in json.loads(manager("list", "--json").stdout or "[]"):
        said.append(manager("status", job["run_id"]).stdout)
        said += manager("logs", job["run_id"]).stdout.splitlines()[-SAID:]
    return "\n".join(said)


def shared_lab(folder: Path, namespaces: bool = False) -> Lab:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv(timeouts.SCALE, SHORT)
        lab = Lab.up(folder, HOSTS, namespaces)
    lab.share_kernels()
    return lab


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    if SSHD is None:
        if os.environ.get("CI"):
            pytest.fail("there is no sshd: .ci/run installs openssh-server")
        pytest.skip("there is no sshd: install openssh-server")
    lab = shared_lab(tmp_path_factory.mktemp("lab"))
    yield lab
    lab.down()


@pytest.fixture(scope="session")
def networks(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    """A lab whose hosts have real links."""
    if problem := namespaces.lacking():
        pytest.skip(problem)
    lab = shared_lab(tmp_path_factory.mktemp("network"), namespaces=True)
    yield lab
    lab.down()


def slurm_lab_or_skip(nodes: int, **options: str | int) -> SlurmLab:
    """A Slurm cluster, unless this machine lets nobody have one."""
    if problem := slurm_lab.lacking():
        pytest.skip(problem)
    try:
        return SlurmLab.up(nodes, **options)
    except slurm_lab.Unusable as error:
        pytest.skip(f"Slurm does not work on this machine: {error}")


@pytest.fixture(scope="session")
def nodes() -> Iterator[SlurmLab]:
    lab = slurm_lab_or_skip(5)
    yield lab
    lab.down()


@pytest.fixture
def trust(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[Lab], None]:
    """A submitter that knows nobody, and what makes it know the hosts of a lab."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.chdir(tmp_path)
    connect.cache_clear()
    Login.of.cache_clear()

    def trust(lab: Lab) -> None:
        known = tmp_path / "state" / "kuiper" / "known_hosts"
        known.parent.mkdir(parents=True)
        known.write_text(lab.known_hosts())

    return trust


@pytest.fixture
def forked_jobs(monkeypatch: pytest.MonkeyPatch) -> None:
    """Have the hosts, which are all this machine, fork the processes of jobs from a warmed one."""
    monkeypatch.setenv(jobs.PYTHON, str(fork_server.python()))


@pytest.fixture
def lab(cluster: Lab, trust: Callable[[Lab], None]) -> Iterator[Lab]:
    """The lab, trusted, every sshd up; the test ends with nothing of its jobs alive."""
    trust(cluster)
    yield cluster
    for host in cluster.hosts:
        if not host.listens:
            host.start()
    runs = {Path(path).name for host in cluster.hosts for path in Path(host.home).glob("kuiper/runs/*/*")}
    left = [run for run in runs if processes.marked(KUIPER_RUN=run)]
    for run in left:
        for who in processes.marked(KUIPER_RUN=run):
            processes.send(who, 9)
    for host in cluster.hosts:
        for folder in list(Path(host.home).glob("*/runs")):  # under any exp_path, or a later test would find them
            shutil.rmtree(folder, ignore_errors=True)
    assert not left, "the test left processes behind"


@pytest.fixture
def own_lab(cluster: Lab, trust: object, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Lab]:
    """Two hosts that the test may reconfigure. The submitter has an empty home and knows no host key."""
    (tmp_path / "submitter" / ".ssh").mkdir(parents=True)
    (tmp_path / "submitter" / ".ssh" / "config").touch()
    lab = Lab.up(tmp_path / "own_lab", 2)
    lab.share_kernels()
    monkeypatch.setenv("HOME", str(tmp_path / "submitter"))
    monkeypatch.delenv("SSH_AUTH_SOCK", raising=False)
    jump_host.cache_clear()
    yield lab
    lab.down()


@pytest.fixture
def master_lab(own_lab: Lab) -> Lab:
    """An `own_lab` whose last host can be reached only through an open master connection."""
    own_lab.master_only(own_lab.hosts[-1], Path.home())
    return own_lab


@pytest.fixture
def network(networks: Lab, trust: Callable[[Lab], None]) -> Iterator[Lab]:
    """The lab whose hosts have real links, trusted; the test ends with nothing at all running on them."""
    trust(networks)
    try:
        yield networks
        for host in networks.hosts:
            if host.was_cut and host.listens:  # sshd keeps the shell of a connection whose end was lost in the cut
                host.drop_connections()
        try:  # A second look could find a command that a watcher has started since, such as `look`.
            wait_for(lambda: not any(host.processes for host in networks.hosts), 60)
        except AssertionError:
            left = [f"{host.name}: {cmdline(pid)}" for host in networks.hosts for pid in host.processes]
            pytest.fail("\n".join(["the test left processes behind:", *left]))
    finally:
        for host in networks.hosts:
            host.reboot()
            shutil.rmtree(Path(host.home, "kuiper", "runs"), ignore_errors=True)


@pytest.fixture
def slurm(nodes: SlurmLab, tmp_path: Path, trust: object, monkeypatch: pytest.MonkeyPatch) -> Iterator[SlurmLab]:
    """The Slurm cluster, every node up; the test ends with no job and nothing of one alive."""
    monkeypatch.setenv("SLURM_CONF", str(nodes.conf))
    yield nodes
    runs = [path.parent.name for path in tmp_path.glob("logs/*/*/job.json")]
    left = [run for run in runs if processes.marked(KUIPER_RUN=run)]
    nodes.clear()
    assert not left, "the test left processes behind"


@pytest.fixture
def login(slurm: SlurmLab, tmp_path: Path, trust: Callable[[Lab], None], monkeypatch: pytest.MonkeyPatch) -> Iterator[Lab]:
    """A login node, and a submitter that reaches Slurm through it only."""
    if SSHD is None:
        pytest.skip("there is no sshd: install openssh-server")
    monkeypatch.delenv("SLURM_CONF")
    lab = Lab.up(slurm.folder / "login", 1)
    [host] = lab.hosts
    wait_for(lambda: host.listens and Path(host.folder, "sshd.pid").read_text())
    host.stop()
    conf = Path(host.folder, "sshd_config")
    conf.write_text(conf.read_text().replace("SetEnv ", f"SetEnv SLURM_CONF={slurm.conf} "))
    host.start()
    lab.share_kernels()
    trust(lab)
    yield lab
    lab.down()


@pytest.fixture
def signalling(trust: object, monkeypatch: pytest.MonkeyPatch) -> Iterator[SlurmLab]:
    """A cluster in which the partition `urgent` preempts jobs by their own signal, with a grace time."""
    lab = slurm_lab_or_skip(2, settings="SlurmctldParameters=preempt_send_user_signal\nPartitionName=urgent Nodes=ALL PriorityTier=2\n")
    lab.run("scontrol", "update", "PartitionName=all", "GraceTime=40")
    monkeypatch.setenv("SLURM_CONF", str(lab.conf))
    yield lab
    lab.down()


@pytest.fixture
def accounted(trust: object, monkeypatch: pytest.MonkeyPatch) -> Iterator[SlurmLab]:
    """A cluster of two nodes with a database."""
    lab = slurm_lab_or_skip(2, accounts=True)
    monkeypatch.setenv("SLURM_CONF", str(lab.conf))
    yield lab
    lab.down()


@pytest.fixture
def site(launcher: str, request: pytest.FixtureRequest, forked_jobs: None) -> Site:
    """Where a launcher's jobs run."""
    if launcher == "processes":
        request.getfixturevalue("trust")
        return Site()
    return Ssh(request.getfixturevalue("lab")) if launcher == "ssh" else Slurm(request.getfixturevalue("slurm"))
