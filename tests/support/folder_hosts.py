"""Folders of this machine that stand in for hosts; their agents are real."""

import json
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import pytest

from kuiper.agent import processes
from kuiper.agent.folders import write_end
from kuiper.cluster.hosts import ssh
from kuiper.cluster.hosts.connect import LocalHost, connect
from kuiper.cluster.hosts.host import Result
from kuiper.cluster.runs import ledger
from kuiper.cluster.runs.ledger import HostRun, Job
from kuiper.errors import HostError
from kuiper.spec.address import Address
from kuiper.spec.placement import PlacedProcess


class Reachable(LocalHost):
    """A folder of this machine as a host, which can be reached unless it has a file `gone`."""

    def __init__(self, address: Address) -> None:
        super().__init__(address.host)
        self.gone = Path(address.base, "gone")

    def run(self, argv: Sequence[str], timeout: float, env: Mapping[str, str] | None = None) -> Result:
        if self.gone.exists():
            raise HostError(f"{self.name} does not answer", "")
        return super().run(argv, timeout, env)


def job_on(folder: Path, hosts: Sequence[str], name: str = "job", conf: str = "{checkpoint_interval: 10}") -> Job:
    """Record a job with one process on each of these hosts. This process stands in for all of them, so they are RUNNING."""
    run_dir = folder / "logs" / name / f"id-{name}"
    run_dir.mkdir(parents=True)
    (run_dir / "config.yaml").write_text(f"job: {{}}\nconf: {conf}")
    placed = [PlacedProcess(f"worker_{rank}" if rank else "ps", host, rank) for rank, host in enumerate(hosts)]
    runs = [HostRun(Address(host, base=str(folder / host)), str(folder / host / name)) for host in dict.fromkeys(hosts)]
    job = Job(run_dir, name, run_dir.name, "cluster", 0.0, 1.0, placed, runs)
    job.save()
    ledger.register(folder / "logs")
    for process in placed:
        job.at(process).folder.mkdir(parents=True)
        for file in ("agent.json", "agent.lock", "proc.json"):
            (job.at(process).folder / file).write_text(json.dumps(processes.myself()))
    return job


def end(job: Job) -> None:
    """Let all processes of such a job succeed."""
    for process in job.processes:
        folder = job.at(process).folder
        for file in ("agent.lock", "proc.json"):
            (folder / file).unlink(missing_ok=True)
        write_end(str(folder), "finished", 0, attempts=1, started=1.0)


@pytest.fixture(autouse=True)
def folders_as_hosts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setattr(ssh, "SshHost", Reachable)
    connect.cache_clear()
    yield
    connect.cache_clear()
