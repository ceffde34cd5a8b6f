"""A server that does not answer a key has not refused it."""

import socket
import threading
from types import SimpleNamespace

import paramiko
import pytest

from kuiper.agent import timeouts
from kuiper.cluster.hosts import transport as ssh
from kuiper.errors import Unreachable


@pytest.mark.parametrize(("answers", "error"), [(True, Unreachable), (False, TimeoutError)])
def test_only_an_answer_is_a_refusal(answers, error, monkeypatch):
    key, over = paramiko.ECDSAKey.generate(), threading.Event()

    class Server(paramiko.ServerInterface):
        def get_allowed_auths(self, username):
            return "publickey"

        def check_auth_publickey(self, username, key):
            answers or over.wait()
            return paramiko.AUTH_FAILED

    ours = SimpleNamespace(keys=[("id_test", key)], faults=[], close=lambda: None)
    monkeypatch.setattr(ssh, "identities", lambda route, path: ours)
    monkeypatch.setattr(timeouts, "CONNECT", 3600 if answers else 0.1)
    with paramiko.Transport((pair := socket.socketpair())[0]) as server, paramiko.Transport(pair[1]) as client:
        server.add_server_key(key)
        server.start_server(threading.Event(), Server())
        client.start_client()
        client.auth_timeout = timeouts.CONNECT
        try:
            with pytest.raises(error):
                ssh.authenticate(client, SimpleNamespace(user="me", name="host"), "", None)
        finally:
            over.set()
