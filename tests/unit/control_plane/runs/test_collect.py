"""What `collect` brings from a host: the record of each process, and what dashboards have not uploaded yet."""

from pathlib import Path

import pytest

from kuiper.cluster.hosts.connect import LocalHost
from kuiper.cluster.runs import collect
from kuiper.cluster.runs.ledger import HostRun, Job
from kuiper.spec.address import Address
from kuiper.spec.placement import PlacedProcess

BROUGHT = {"metrics.jsonl", "tensorboard/events.1", "wandb/offline-run-1/a.wandb", "wandb/offline-run-1/files/config.yaml"}
LEFT = {"secrets.json", "checkpoint/3", "wandb/run-2/b.wandb"}


def test_offline_runs_of_dashboards_are_brought(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    away, run_dir = tmp_path / "away [1]", tmp_path / "here"
    for name in BROUGHT | LEFT:
        path = away / "ps" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(name)
    (away / "ps" / "wandb" / "offline-run-1" / "debug-core.log").symlink_to("/etc/passwd")
    monkeypatch.setattr(collect, "connect", lambda address: LocalHost(address.host))
    host_run = HostRun(Address("away"), str(away))
    job = Job(run_dir, "job", "1", "cluster", 0.0, 1.0, [PlacedProcess("ps", "away")], [host_run])
    [found] = collect.collect(job)
    assert not found.failure and {str(path.relative_to(run_dir / "ps")) for path in found.files} == BROUGHT
    assert all((run_dir / "ps" / name).read_text() == name for name in BROUGHT)
    assert [again.files for again in collect.collect(job)] == [[]]


@pytest.mark.parametrize(("name", "fails"), [("heartbeat", False), ("training_perf", True)])
def test_only_the_heartbeat_may_be_replaced_during_a_copy(
    name: str, fails: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    away = tmp_path / "away" / "ps"
    away.mkdir(parents=True)
    for each in (name, "log"):
        (away / each).write_text("old")

    class Running(LocalHost):
        def get(self, path):
            (away / name).write_text("new")
            return super().get(path)

    monkeypatch.setattr(collect, "connect", lambda address: Running(address.host))
    job = Job(tmp_path / "here", "job", "1", "cluster", 0.0, 1.0, [PlacedProcess("ps", "away")],
              [HostRun(Address("away"), str(away.parent))])
    [found] = collect.collect(job)
    assert ("changed while it was read" in (found.failure or "")) is fails
    assert fails or [path.name for path in found.files] == ["log"]


@pytest.mark.parametrize("name", ["..", "../x", "/x", "", "worker_1/exit.json", "wandb/../../x"])
def test_a_host_writes_to_no_other_folder(name: str) -> None:
    assert not collect._is_expected(name)


def test_an_offline_run_that_the_host_has_replaced_is_not_kept(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Unless the host has lost the whole run: the copy is then the only one."""
    away, copy = tmp_path / "away" / "ps", tmp_path / "here" / "ps" / "wandb" / "offline-run-1"
    away.mkdir(parents=True)
    copy.mkdir(parents=True)
    monkeypatch.setattr(collect, "connect", lambda address: LocalHost(address.host))
    job = Job(tmp_path / "here", "job", "1", "cluster", 0.0, 1.0, [PlacedProcess("ps", "away")],
              [HostRun(Address("away"), str(away.parent))])
    collect.collect(job)
    assert copy.exists()
    (away / "metrics.jsonl").write_text("")
    collect.collect(job)
    assert not copy.exists()
