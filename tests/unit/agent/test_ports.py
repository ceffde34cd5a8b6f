"""The exit code of `start` tells why a worker's host cannot reach the server."""

import socket

import pytest

from kuiper.agent import ports, protocol, timeouts


@pytest.fixture(autouse=True)
def one_try(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(timeouts, "REACH", 0.1)


def test_a_server_that_does_not_listen() -> None:
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        with pytest.raises(protocol.StartError, match="cannot reach the server at 127.0.0.1") as caught:
            ports.reach(*server.getsockname())
        assert caught.value.code == protocol.NOT_REACHED
        server.listen()
        ports.reach(*server.getsockname())


def test_a_server_whose_name_is_unknown(monkeypatch: pytest.MonkeyPatch) -> None:
    def unknown(*_: object) -> None:
        raise socket.gaierror(8, "nodename nor servname provided")  # macOS numbers these errors from 1

    monkeypatch.setattr(socket, "getaddrinfo", unknown)
    with pytest.raises(protocol.StartError) as caught:
        ports.reach("server", 1)
    assert caught.value.code == protocol.NAME_UNKNOWN
