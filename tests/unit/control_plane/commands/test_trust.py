"""The remedies of `trust` and `stop` are those of what went wrong, this machine's own faults too."""

import json
import shutil
import socket
from pathlib import Path

import pytest
import yaml

from kuiper.cluster.runs.ledger import HostRun, Job
from kuiper.spec.address import Address
from kuiper.spec.placement import PlacedProcess
from tests.support.commands import called

CONF = {"algorithm": "parameter_server", "model": "softmax", "dataset": "iris", "num_workers": 1, "steps": 4}


@pytest.fixture
def config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """~/.ssh/config of a user who has the job spec conf.yml on two hosts."""
    if not shutil.which("ssh"):
        pytest.skip("no ssh client")
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.delenv("SSH_AUTH_SOCK", raising=False)
    monkeypatch.chdir(tmp_path)
    spec = {"job_name": "x", "ps_ip": "one", "worker_ips": ["two:1"], "job_conf": CONF}
    Path("conf.yml").write_text(yaml.safe_dump(spec))
    (tmp_path / ".ssh").mkdir()
    return tmp_path / ".ssh" / "config"


def test_a_fault_of_this_machine_is_told_as_such(
    config: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    config.write_text("Host one\n  ProxyJump two\nHost two\n  ProxyJump one\n")
    assert called(monkeypatch, "trust", "conf.yml") == 4
    said = capsys.readouterr().err
    assert "ProxyJump forms a cycle" in said and said.endswith("-> correct it in ~/.ssh/config\n")


def test_each_fault_has_its_remedy(
    config: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]  # nobody listens there once it is closed
    config.write_text(f"Host one\n  ProxyJump three\nHost three\n  ProxyJump one\nHost two\n  HostName 127.0.0.1\n  Port {port}\n")
    assert called(monkeypatch, "trust", "conf.yml", "--json") == 4
    out, said = capsys.readouterr()
    assert json.loads(out) == []
    assert "correct it in ~/.ssh/config" in said and "check that it is up and that its sshd listens there" in said


def test_stop_tells_what_to_mend(
    config: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    config.write_text("Host one\n  ProxyJump two\nHost two\n  ProxyJump one\n")
    folder = config.parents[1] / "logs" / "x" / "x-id"
    folder.mkdir(parents=True)
    Job(folder, "x", "x-id", "cluster", 0.0, 1.0, [PlacedProcess("ps", "one")], [HostRun(Address("one"), "/nowhere")]).save()
    assert called(monkeypatch, "stop", "x", "--json") == 104
    told = json.loads(capsys.readouterr().out)
    assert told["remedy"].startswith("correct it in ~/.ssh/config; `kuiper stop x-id` again when that is fixed")


@pytest.mark.parametrize(("line", "code"), [("status x", 104), ("collect x", 104), ("stop x", 104), ("clean --yes", 104)])
def test_every_unreachable_host_has_its_line(
    line: str, code: int, config: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    config.write_text("Host one\n  ProxyJump two\nHost two\n  ProxyJump one\n")
    folder = config.parents[1] / "logs" / "x" / "x-id"
    folder.mkdir(parents=True)
    hosts = [HostRun(Address(name), "/nowhere") for name in ("one", "two")]
    processes = [PlacedProcess("ps", "one"), PlacedProcess("worker_1", "two")]
    Job(folder, "x", "x-id", "cluster", 0.0, 1.0, processes, hosts).save()
    assert called(monkeypatch, *line.split()) == code
    told = capsys.readouterr().err.partition("error: ")[2].partition("\n  ->")[0].split("\n")
    assert [each.partition(":")[0] for each in told] == ["one", "two"]
