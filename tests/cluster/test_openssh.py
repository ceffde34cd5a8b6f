"""Logins that Paramiko cannot make go through the system's ssh, against real sshds, with host keys checked as ever."""

import shutil
import signal
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import yaml

from kuiper.cluster.commands.trust import accept, presented_keys
from kuiper.cluster.hosts import shell
from kuiper.cluster.hosts.login import Login, ReopeningConnection, jump_host
from kuiper.cluster.hosts.openssh import Master
from kuiper.cluster.hosts.ssh import SshHost
from kuiper.cluster.paths import known_hosts
from kuiper.errors import HostError
from kuiper.spec.address import Address
from tests import emulated_macos
from tests.cluster.jobs import LONG, SHORT, idle, nothing_left, spec, submit
from tests.cluster.lab import Lab
from tests.cluster.masters import open_master, ssh
from tests.cluster.sshd import PIPE, LabHost, keygen, signalled
from tests.support.faults import wait_for
from tests.support.jobs import follow, manager, only
from tests.support.macos import on_mac

FDPASS = """
import socket, sys
connection = socket.create_connection(sys.argv[1:3])
socket.send_fds(socket.socket(fileno=1), [b"\\0"], [connection.fileno()])
"""


def configure(lab: Lab, host: LabHost, *lines: str) -> None:
    """Describe a host at the top of ~/.ssh/config, where its settings take precedence."""
    config = Path.home() / ".ssh" / "config"
    own = [f"Port {host.port}", f"User {lab.user}", f"UserKnownHostsFile {config.with_name('known_hosts')}"]
    config.write_text("\n  ".join([f"Host {host.address}", *lines, *own]) + "\n" + config.read_text())


def sign(authority: Path, key: Path, *options: str) -> Path:
    """Sign a public key with a new certificate authority; returns the certificate."""
    keygen(authority)
    subprocess.run(["ssh-keygen", "-q", "-s", authority, "-I", "lab", *options, f"{key}.pub"], check=True)
    return Path(f"{key}-cert.pub")


def certificate(lab: Lab, host: LabHost) -> None:
    key = Path(host.folder, "certified")
    keygen(key)
    issued = sign(key.with_name("authority"), key, "-n", lab.user).rename(key.with_name("issued.pub"))
    host.configure("AuthorizedKeysFile none", f"TrustedUserCAKeys {host.folder}/authority.pub")
    configure(lab, host, f"IdentityFile {key}", f"CertificateFile {issued}")


def two_keys(lab: Lab, host: LabHost) -> None:
    keygen(Path(host.folder, "second"))
    with Path(host.folder, "authorized_keys").open("a") as file:
        file.write(Path(host.folder, "second.pub").read_text())
    host.configure("AuthenticationMethods publickey,publickey")
    configure(lab, host, f"IdentityFile {lab.key}", f"IdentityFile {host.folder}/second")


def master(lab: Lab, host: LabHost) -> None:
    lab.master_only(host, Path.home())


def rare_key_exchange(lab: Lab, host: LabHost) -> None:
    host.configure("KexAlgorithms sntrup761x25519-sha512@openssh.com")
    configure(lab, host, f"IdentityFile {lab.key}")


def descriptor_passing(lab: Lab, host: LabHost) -> None:
    Path(host.folder, "proxy.py").write_text(FDPASS)
    proxy = f"ProxyCommand {sys.executable} {host.folder}/proxy.py %h %p"
    configure(lab, host, f"IdentityFile {lab.key}", "ProxyUseFdpass yes", proxy)


def proxy_command(lab: Lab, host: LabHost) -> None:
    Path(host.folder, "proxy.py").write_text(PIPE)
    configure(lab, host, f"IdentityFile {lab.key}", f"ProxyCommand {sys.executable} {host.folder}/proxy.py %h %p")


def plain(lab: Lab, host: LabHost) -> None:
    configure(lab, host, f"IdentityFile {lab.key}")


Setup = Callable[[Lab, LabHost], None]
NEW_CONNECTION = [certificate, two_keys, rare_key_exchange, descriptor_passing, proxy_command]


def login(host: LabHost) -> Login:
    return Login.of(host.address, None, None, None)


def new_command() -> None:
    """Forget all connections, as a new kuiper command would."""
    Login.of.cache_clear()
    jump_host.cache_clear()


def echo(host: LabHost, text: str = "in") -> str:
    return SshHost(Address(host.address, sys.executable)).run(["echo", text], 20).out.strip()


def trusted(host: LabHost) -> None:
    for _ in range(2):  # a jump host first
        for key in presented_keys(login(host)):
            if key.known == "no":
                accept(key)


def log(host: LabHost) -> str:
    return Path(host.folder, "sshd.log").read_text()


def public(host: LabHost) -> str:
    return " ".join(Path(host.folder, "host_key.pub").read_text().split()[:2])


@pytest.mark.parametrize("setup", [master, certificate, two_keys])
@pytest.mark.usefixtures("forked_jobs")
def test_every_subcommand(setup: Setup, own_lab: Lab, tmp_path: Path) -> None:
    def succeeds(*words: object) -> None:
        done = manager(*map(str, words))
        assert done.returncode == 0, (words, done.stdout + done.stderr)

    server, worker = own_lab.hosts
    setup(own_lab, server)
    plain(own_lab, worker)
    path = spec(own_lab, tmp_path, "idle", LONG, auth={}, setup_commands=[idle(tmp_path)])
    assert manager("submit", str(path)).returncode == 4
    succeeds("trust", path, "--yes")
    if setup is master:  # these import torch, and all three logins end in the same kind of connection
        short = spec(own_lab, tmp_path, "short", SHORT, auth={})
        succeeds("doctor", short)
        job = follow(short)
        succeeds("collect", "short")
        assert Path(job["run_dir"], "ps", "training_perf").stat().st_size
    job = submit(path)
    for subcommand in ("status", "logs", "stop", "collect"):
        succeeds(subcommand, "idle")
    nothing_left(job)
    assert Path(job["run_dir"], "ps", "exit.json").exists()
    succeeds("clean", *(path.parent.name for path in tmp_path.glob("logs/*/*/job.json")), "--yes")
    assert not list(Path(server.home).glob("kuiper/runs/*/*"))


def test_from_a_mac(master_lab: Lab, tmp_path: Path) -> None:
    """One host through Paramiko and one through the master connection."""
    python = emulated_macos.interpreter(tmp_path / "macos")
    path = spec(master_lab, tmp_path, "mac", LONG, setup_commands=[idle(tmp_path)])
    conf = yaml.safe_load(path.read_text())
    for entry in (*conf["ps_ip"], *conf["worker_ips"]):
        entry["python"] = sys.executable  # the hosts would find the submitter's, which a real one does not
    path.write_text(yaml.safe_dump(conf))
    on_mac(python, "trust", path, "--yes")
    job = only(on_mac(python, "submit", path, "--json"))
    assert only(on_mac(python, "stop", "mac", "--json"))["state"] == "STOPPED"
    on_mac(python, "collect", "mac")
    assert Path(job["run_dir"], "worker_1", "exit.json").exists()
    nothing_left(job)


def test_paramiko_is_the_default_even_with_an_open_master(own_lab: Lab) -> None:
    host = own_lab.hosts[0]
    master(own_lab, host)
    host.configure("AuthenticationMethods publickey")
    open_master(host, Path.home())
    assert echo(host) == "in" and isinstance(login(host).connected(), ReopeningConnection)


@pytest.mark.parametrize("setup", NEW_CONNECTION)
def test_host_keys_are_checked_whatever_the_configuration_says(setup: Setup, own_lab: Lab) -> None:
    host, other = own_lab.hosts
    setup(own_lab, host)
    configure(own_lab, host, "StrictHostKeyChecking no", "NoHostAuthenticationForLocalhost yes")
    with pytest.raises(HostError, match="host key is not known|Host key verification failed"):
        echo(host)
    assert "Accepted" not in log(host) and not (Path.home() / ".ssh" / "known_hosts").exists()
    trusted(host)
    assert known_hosts().read_text() == f"{host.known_as} {public(host)}\n"
    assert echo(host) == "in" and isinstance(login(host).connected(), Master)
    login(host).close()
    for records, verdict in ((f"{host.known_as} {public(other)}\n", "changed"),
                             (f"{host.known_as} {public(host)}\n@revoked * {public(host)}\n", "revoked")):
        new_command()  # which starts with ssh, because the last login needed it
        known_hosts().write_text(records)
        with pytest.raises(HostError, match=f"{verdict}|Host key verification failed"):
            echo(host)
        assert presented_keys(login(host))[-1].known == verdict
    assert log(host).count("Accepted") == 1


@pytest.mark.parametrize(("line", "reason"), [
    ("StrictHostKeyChecking no", "StrictHostKeyChecking is off"),
    ("UserKnownHostsFile /dev/null", "in none of ssh's known_hosts files"),
])
def test_a_master_that_may_be_unverified_is_refused(line: str, reason: str, master_lab: Lab) -> None:
    host = master_lab.hosts[-1]
    configure(master_lab, host, line)
    trusted(host)
    with pytest.raises(HostError, match=f"its master connection is not used, because .*{reason}"):
        echo(host)


def test_a_master_with_a_revoked_key_is_refused(master_lab: Lab) -> None:
    host = master_lab.hosts[-1]
    assert echo(host) == "in"
    known_hosts().write_text(f"@revoked * {public(host)}\n")
    new_command()
    with pytest.raises(HostError, match="is revoked"):
        echo(host)


def test_a_closed_master_is_named_and_may_be_opened_again(master_lab: Lab) -> None:
    host = master_lab.hosts[-1]
    assert echo(host) == "in"
    login(host).close()
    assert ssh(Path.home(), "-O", "check", host.address).returncode == 0  # the user's connection stays open
    assert echo(host) == "in"
    host.drop_connections()
    wait_for(lambda: ssh(Path.home(), "-O", "check", host.address).returncode)
    with pytest.raises(HostError, match="requires a second key; ssh failed too: .*Permission denied.*no master connection") as caught:
        echo(host)
    assert "ControlMaster" in caught.value.remedy
    open_master(host, Path.home())
    assert echo(host) == "in"


def test_a_password_is_never_asked_for(own_lab: Lab, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    host, asks = own_lab.hosts[0], tmp_path / "asks"
    host.configure("PasswordAuthentication yes", "AuthenticationMethods publickey,password", "PermitRootLogin yes")
    plain(own_lab, host)
    asks.write_text(f"#!/bin/sh\ntouch {tmp_path}/asked\n")
    asks.chmod(0o700)
    monkeypatch.setenv("SSH_ASKPASS", str(asks))
    monkeypatch.setenv("SSH_ASKPASS_REQUIRE", "force")
    trusted(host)
    with pytest.raises(HostError, match="requires password besides a key") as caught:
        echo(host)
    assert "ControlMaster" in caught.value.remedy and not (tmp_path / "asked").exists()


def test_a_host_that_accepts_no_new_connections(master_lab: Lab) -> None:
    host = master_lab.hosts[-1]
    sessions = host.sessions()
    signalled([host.listening], signal.SIGTERM)
    wait_for(lambda: not host.listens)
    try:
        assert [key.known for key in presented_keys(login(host))] == ["yes"]
        assert echo(host) == "in"
    finally:
        signalled(sessions, signal.SIGKILL)


def test_a_stale_master_is_named(master_lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    host = master_lab.hosts[-1]
    monkeypatch.setattr(shell, "STARTUP", 0.5)
    signalled(host.sessions(), signal.SIGSTOP)
    with pytest.raises(HostError, match=f"ssh -O exit {host.address}"):
        echo(host)


def test_sessions_wait_where_the_master_has_few(own_lab: Lab) -> None:
    host = own_lab.hosts[0]
    host.configure("MaxSessions 2")
    master(own_lab, host)
    with ThreadPoolExecutor(10) as pool:
        assert list(pool.map(lambda number: echo(host, str(number)), range(30))) == list(map(str, range(30)))


def test_one_login_per_command_and_nothing_stays_open(own_lab: Lab) -> None:
    """Settings that suit interactive logins, and failed attempts by Paramiko, do not get in the way."""
    host = own_lab.hosts[0]
    two_keys(own_lab, host)
    configure(own_lab, host, "RemoteCommand false", "RequestTTY force", "ExitOnForwardFailure yes",
              f"LocalForward {host.address}:{host.port} {host.address}:{host.port}")
    trusted(host)
    assert echo(host) == "in"
    host.drop_connections()
    assert echo(host) == "in"
    login(host).close()
    wait_for(lambda: not host.sessions())
    new_command()
    before = len(log(host))
    with ThreadPoolExecutor(5) as pool:
        assert set(pool.map(lambda _: echo(host), range(20))) == {"in"}
    login(host).close()
    wait_for(lambda: not host.sessions())
    assert log(host)[before:].count("Accepted") == 1 and "preauth" not in log(host)[before:]


@pytest.mark.parametrize(("first", "second", "client"), [
    (plain, plain, ReopeningConnection), (master, plain, Master), (master, certificate, Master), (plain, two_keys, Master),
    (two_keys, rare_key_exchange, Master),
])
def test_jump_hosts(first: Setup, second: Setup, client: type, own_lab: Lab) -> None:
    bastion, host = own_lab.hosts
    first(own_lab, bastion)
    second(own_lab, host)
    configure(own_lab, host, f"ProxyJump {bastion.address}")
    trusted(host)
    assert echo(host) == "in" and isinstance(login(host).connected(), client)


def test_without_ssh_a_jump_host_works_and_a_proxy_command_is_named(own_lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    bastion, host = own_lab.hosts
    plain(own_lab, bastion)
    configure(own_lab, host, f"IdentityFile {own_lab.key}", f"ProxyJump {bastion.address}")
    monkeypatch.setattr(shutil, "which", lambda name: None)
    trusted(host)
    assert echo(host) == "in"
    proxy_command(own_lab, bastion)
    new_command()
    with pytest.raises(HostError, match="needs the OpenSSH client"):
        echo(bastion)


def test_behind_a_proxy_a_refused_login_differs_from_a_host_that_is_down(own_lab: Lab) -> None:
    host = own_lab.hosts[0]
    proxy_command(own_lab, host)
    trusted(host)
    host.configure("AuthorizedKeysFile none")
    with pytest.raises(HostError, match=f"does not let {own_lab.user} in"):
        echo(host)
    assert login(host).back_off()
    host.stop()
    new_command()
    with pytest.raises(HostError, match="cannot be reached"):
        echo(host)
    assert not login(host).back_off()


@pytest.mark.parametrize("setup", [plain, proxy_command])
@pytest.mark.parametrize("kind", ["ecdsa", "rsa"])
def test_the_host_key_on_record_is_asked_for_and_may_be_revoked(kind: str, setup: Setup, own_lab: Lab, tmp_path: Path) -> None:
    host, key = own_lab.hosts[0], tmp_path / "second_host_key"
    subprocess.run(["ssh-keygen", "-q", "-t", kind, "-N", "", "-f", key], check=True)
    host.configure(f"HostKey {key}")
    setup(own_lab, host)
    (Path.home() / ".ssh" / "known_hosts").write_text(f"{host.known_as} {key.with_suffix('.pub').read_text()}")
    assert [one.known for one in presented_keys(login(host))] == ["yes"] and echo(host) == "in"
    configure(own_lab, host, f"RevokedHostKeys {key}.pub")
    new_command()
    with pytest.raises(HostError, match="is revoked in"):
        echo(host)
    assert log(host).count("Accepted") == 1


def test_the_key_of_a_jump_host_is_checked_for_ssh_too(own_lab: Lab) -> None:
    bastion, host = own_lab.hosts
    plain(own_lab, bastion)
    two_keys(own_lab, host)
    configure(own_lab, bastion, "StrictHostKeyChecking no")
    configure(own_lab, host, f"ProxyJump {bastion.address}")
    trusted(host)
    assert echo(host) == "in"
    known_hosts().write_text(f"{host.known_as} {public(host)}\n")
    new_command()
    with pytest.raises(HostError, match="its jump host failed: .*host key is not known"):
        echo(host)


def test_a_host_certificate(own_lab: Lab, tmp_path: Path) -> None:
    host = own_lab.hosts[0]
    issued = sign(tmp_path / "authority", Path(host.folder, "host_key"), "-h", "-n", host.address)
    host.configure(f"HostCertificate {issued}")
    plain(own_lab, host)
    known = Path.home() / ".ssh" / "known_hosts"
    known.write_text(f"@cert-authority * {public(own_lab.hosts[1])}\n")
    assert [key.known for key in presented_keys(login(host))] == ["no"]
    with pytest.raises(HostError, match="host key is not known"):
        echo(host)
    known.write_text(f"@cert-authority * {(tmp_path / 'authority.pub').read_text()}")
    assert [key.known for key in presented_keys(login(host))] == ["yes"]
    assert echo(host) == "in"


def test_odd_names_of_files(own_lab: Lab, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    host, folder = own_lab.hosts[0], tmp_path / "it's my \"state\" 100%h"
    monkeypatch.setenv("XDG_STATE_HOME", str(folder))
    two_keys(own_lab, host)
    trusted(host)
    key = Path(host.folder, "second").rename(tmp_path / "my key")
    assert SshHost(Address(host.address, sys.executable, key=str(key))).run(["echo", "in"], 20).out == "in\n"
