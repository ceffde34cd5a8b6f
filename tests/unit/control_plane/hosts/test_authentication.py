"""Fabric's logins to a server in this process, which can fall silent or ask for a one-time password."""

import socket
import threading
from contextlib import contextmanager

import paramiko
import pytest

from kuiper.agent import timeouts
from kuiper.cluster.hosts import ssh_config
from kuiper.cluster.hosts.transport import UntrustedHost, VerifiedConnection, presented_key
from kuiper.cluster.paths import known_hosts
from kuiper.errors import Unreachable

KEY = paramiko.ECDSAKey.generate()


class Server(paramiko.ServerInterface):
    """Gives one answer to every key; None is no answer."""

    def __init__(self, answer):
        self.answer, self.asked, self.over = answer, [], threading.Event()

    def get_allowed_auths(self, username):
        return "keyboard-interactive" if self.answer == paramiko.AUTH_PARTIALLY_SUCCESSFUL else "publickey"

    def check_auth_publickey(self, username, key):
        self.asked.append("key")
        if self.answer is None:
            self.over.wait()
            return paramiko.AUTH_FAILED
        return self.answer

    def check_auth_interactive(self, username, submethods):
        self.asked.append("prompt")
        return paramiko.AUTH_FAILED


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.delenv("SSH_AUTH_SOCK", raising=False)
    (tmp_path / ".ssh").mkdir()
    (tmp_path / ".ssh" / "config").write_text(f"IdentityFile {tmp_path}/key\n")
    KEY.write_private_key_file(str(tmp_path / "key"))
    known_hosts().parent.mkdir(parents=True)
    known_hosts().write_text(f"127.0.0.1 {KEY.get_name()} {KEY.get_base64()}\n")


@contextmanager
def serving(server):
    """Yield the route to a server that accepts one connection."""
    transports = []

    def serve():
        transports.append(transport := paramiko.Transport(listener.accept()[0]))
        transport.add_server_key(KEY)
        transport.start_server(threading.Event(), server)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        try:
            yield ssh_config.route("127.0.0.1", "me", listener.getsockname()[1])
        finally:
            server.over.set()
            for transport in transports:
                transport.close()


@pytest.mark.parametrize(("answer", "error"), [(paramiko.AUTH_FAILED, Unreachable), (None, TimeoutError)])
def test_only_an_answer_is_a_refusal(answer, error, monkeypatch):
    monkeypatch.setattr(timeouts, "CONNECT", 0.1 if answer is None else 3600)
    with serving(Server(answer)) as route, pytest.raises(error):
        connection = VerifiedConnection(route, None)
        connection.connect_kwargs |= {"timeout": 3600, "banner_timeout": 3600}
        connection.log_in(None)


def test_a_second_factor_is_named_and_never_prompted_for():
    server = Server(paramiko.AUTH_PARTIALLY_SUCCESSFUL)
    with serving(server) as route, pytest.raises(Unreachable, match="keyboard-interactive") as caught:
        VerifiedConnection(route, None).log_in(None)
    assert "ControlMaster" in caught.value.remedy and "prompt" not in server.asked


def test_no_key_is_offered_to_an_unknown_host_or_when_asking_for_the_host_key():
    server = Server(paramiko.AUTH_SUCCESSFUL)
    with serving(server) as route:
        assert presented_key(route, None) == KEY.asbytes()
    known_hosts().unlink()
    with serving(server) as route, pytest.raises(UntrustedHost):
        VerifiedConnection(route, None).log_in(None)
    assert not server.asked
