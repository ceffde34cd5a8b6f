"""The address of the server that other hosts get, and the check that they reach it."""

import json
import socket
import sys
from pathlib import Path
from typing import Any

import pytest

from kuiper.cluster.hosts.login import Login
from kuiper.cluster.prepare.findings import network_findings, refuse_wrong
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.errors import ConflictError
from tests.cluster.jobs import SHORT, few, spec
from tests.cluster.lab import Lab
from tests.support.jobs import follow


@pytest.mark.usefixtures("forked_jobs")
@pytest.mark.parametrize("alone", [False, True], ids=["two hosts", "one host"])
def test_a_server_that_is_an_ssh_alias(alone: bool, lab: Lab, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    server, other = lab.hosts[:2]
    (tmp_path / ".ssh").mkdir()
    (tmp_path / ".ssh/config").write_text(f"Host head.invalid\n  HostName {server.address}\n  Port {server.port}\n")
    monkeypatch.setenv("HOME", str(tmp_path))
    worker = {"host": "head.invalid"} if alone else {"host": other.address, "port": other.port}
    job = follow(spec(lab, tmp_path, tmp_path.name, SHORT, ps_ip="head.invalid", worker_ips=[worker]))
    endpoint = Path(server.home, "kuiper", "runs", tmp_path.name, job["run_id"], "ps", "endpoint.json")
    assert json.loads(endpoint.read_text())["host"] == ("127.0.0.1" if alone else server.address)


def checked(lab: Lab, folder: Path, ports: str, **more: Any) -> Any:
    loaded = load(spec(few(lab), folder, "ports", {**SHORT, "ports": ports}, **more))
    surveys = {host.address: {"path": sys.executable, "base": host.home} for host in lab.hosts}
    return network_findings(loaded, [compose(loaded)], surveys)


def test_the_check_takes_a_port_as_the_job_would_and_leaves_it_free(lab: Lab, tmp_path: Path) -> None:
    server = lab.hosts[0].address
    with socket.create_server(("", 0)) as taken:
        port = taken.getsockname()[1]
        _, findings = checked(lab, tmp_path, f"{port}-{port}")
        assert [one.subject for one in findings] == ["server"]  # as in `doctor --json` of 0.3.0
        with pytest.raises(ConflictError, match=f"cannot listen: ports {port}-{port}"):
            refuse_wrong(findings)
        addresses, findings = checked(lab, tmp_path, f"{port}-{min(port + 20, 65535)}")
        assert addresses == {server: server} and [one.verdict for one in findings] == ["ok", "ok"]
    addresses, findings = checked(lab, tmp_path, f"{port}-{port}")
    assert {one.detail for one in findings} == {f"reaches {server} at port {port}"}
    socket.create_server(("", port)).close()


def test_a_job_on_one_host_is_not_checked(lab: Lab, tmp_path: Path) -> None:
    entry = {"host": lab.hosts[0].address, "port": lab.hosts[0].port}
    assert checked(lab, tmp_path, "29500-29510", worker_ips=[entry]) == ({}, [])


@pytest.mark.parametrize("alias", ["node1", "127.0.9.9"], ids=["a name that workers know", "only loopback"])
def test_the_loopback_address_of_a_tunnel_is_not_handed_out(
    alias: str, network: Lab, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """These hosts have networks of their own, so that 127.0.0.1 leads a worker to itself."""
    server, worker = network.hosts[:2]
    tunnel = f"bash -c 'exec 3<>/dev/tcp/{server.address}/{server.port}; cat <&3 & cat >&3; kill $!'"
    (tmp_path / ".ssh").mkdir()
    (tmp_path / ".ssh/config").write_text(
        f"Host {alias}\n  HostName 127.0.0.1\n  HostKeyAlias {server.known_as}\n  ProxyCommand {tunnel}\n")
    monkeypatch.setenv("HOME", str(tmp_path))
    loaded = load(spec(few(network, 2), tmp_path, "tunnel", SHORT, ps_ip=alias))
    surveys = {name: {"path": sys.executable, "base": server.home} for name in (alias, worker.address)}
    try:
        addresses, [finding] = network_findings(loaded, [compose(loaded)], surveys)
    finally:
        for address in map(loaded.address, surveys):
            Login.of(address.host, address.user, address.port, address.key).close()
    if alias == "node1":
        assert addresses == {"node1": "node1"} and finding.verdict == "ok"
    else:
        assert not addresses and finding.verdict == "wrong" and "is a loopback address" in finding.remedy
