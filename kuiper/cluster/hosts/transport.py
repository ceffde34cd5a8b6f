"""Logins by Fabric's own connection, with strict host keys and without prompts."""

import os
import socket
import time
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import paramiko
from fabric import Config, Connection

from kuiper.agent import timeouts
from kuiper.cluster.hosts import known_keys
from kuiper.cluster.hosts.ssh_config import LocalFault, Route
from kuiper.cluster.paths import known_hosts
from kuiper.errors import Unreachable

MASTER_REMEDY = "log in once with `ssh {}` and keep that connection open with ControlMaster, see docs/cluster.md"


class NoConnection(Unreachable):
    """No sshd answered on the route to a host; only a connection that is already open can lead there."""


class UntrustedHost(Unreachable):
    """The key that a host presents is unknown, changed or revoked; no other client may try to log in."""


class VerifiedConnection(Connection):
    """Fabric's connection to a host, which offers keys only after it has verified the host key.

    Args:
        key: a private key to try before those of ssh's configuration.

    Attributes:
        host_key: the key that the host presented in the last attempt, or b"".
    """

    host_key = b""

    def __init__(self, route: Route, key: str | None) -> None:
        options = {
            "key_filename": _key_files(route, key),
            "look_for_keys": False,
            "allow_agent": route.uses_agent,
            "transport_factory": partial(_Transport, route),
            **dict.fromkeys(("timeout", "banner_timeout", "auth_timeout", "channel_timeout"), timeouts.CONNECT),
        }
        config = Config(lazy=True, ssh_config=paramiko.SSHConfig())  # The route has the settings of ssh's files.
        super().__init__(route.host, route.user, route.port, config, connect_kwargs=options)
        self._set(route=route, _key=key)  # An assignment would go into Fabric's config.
        self.client.set_missing_host_key_policy(self)

    def missing_host_key(self, client: paramiko.SSHClient, name: str, key: paramiko.PKey) -> None:
        """Verify a host key. Paramiko knows none, because it cannot read revoked keys and patterns, so it asks here."""
        self.host_key = key.asbytes()
        check_host_key(self.route, self.host_key)

    def log_in(self, gateway: Connection | None) -> None:
        """Open the connection, directly or through the open connection to a jump host.

        Raises:
            Unreachable: the host key is not trusted, the login is refused, or the jump host cannot reach the host.
            OSError, EOFError, SSHException: the connection could not be opened, or was lost.
        """
        route, self.gateway, self.host_key = self.route, gateway, b""
        self.close()
        if gateway is None:  # Paramiko would give up at the first of a host's addresses that times out.
            source = (route.source, 0) if route.source else None
            self.connect_kwargs["sock"] = socket.create_connection((route.host, route.port), route.timeout, source)
        try:
            super().open()
        except BaseException as error:
            self.close()
            if gateway is not None and isinstance(error, paramiko.ChannelException):
                raise NoConnection(
                    f"{route.name}: it cannot be reached from {gateway.route.name}: {error.text}",
                    f"check that it is up and that its sshd listens at {route.host} port {route.port}",
                ) from error
            # Paramiko reports an unusable key file with errors of many types.
            is_lost = isinstance(error, TimeoutError | ConnectionError | EOFError)
            if self.host_key and isinstance(error, Exception) and not (is_lost or isinstance(error, Unreachable)):
                raise refusal(route, self._key) from error
            raise
        if self.client._agent is not None:  # A forwarded agent that is in use keeps the user from logging out.
            self.client._agent.close()

    def close(self) -> None:
        self.client.close()  # Fabric's method skips a connection whose login has failed.


class _Transport(paramiko.Transport):
    """Paramiko's transport, which stops where a login needs more than one key. Paramiko would prompt."""

    def __init__(self, route: Route, sock: Any, **options: Any) -> None:
        super().__init__(sock, **options)
        self._route = route
        security = self.get_security_options()
        security.ciphers = sorted(security.ciphers, key=lambda name: "gcm" not in name)  # Others cost twice as much.
        security.key_types = known_keys.preferred(recorded_keys(route), route.names, security.key_types)

    def auth_publickey(self, username: str, key: paramiko.PKey, event: Any = None) -> list[str]:
        where, remedy, began = self._route.where, MASTER_REMEDY.format(self._route.name), time.monotonic()
        try:
            more = super().auth_publickey(username, key, event)
        except paramiko.BadAuthenticationType as error:
            allowed = ", ".join(error.allowed_types)
            raise Unreachable(f"{where}it refuses keys for {username} and allows only {allowed}", remedy) from error
        except paramiko.AuthenticationException as error:
            if time.monotonic() - began >= timeouts.CONNECT:  # Paramiko has no other type for that.
                raise TimeoutError("no answer to the key") from error
            raise
        if self.is_authenticated():
            return []
        if more == ["publickey"]:
            remedy = f"name both keys with IdentityFile in ~/.ssh/config, or {remedy}"
            raise Unreachable(f"{where}it requires a second key", remedy)
        raise Unreachable(f"{where}it requires {' or '.join(more)} besides a key", remedy)


class _KeyRequest(VerifiedConnection):
    """A connection that ends as soon as the host has presented its key."""

    def missing_host_key(self, client: paramiko.SSHClient, name: str, key: paramiko.PKey) -> None:
        self.host_key = key.asbytes()
        raise UntrustedHost(name)


def presented_key(route: Route, gateway: Connection | None) -> bytes:
    """Ask a host for its key, without offering credentials. The errors are those of `VerifiedConnection.log_in`."""
    request = _KeyRequest(route, None)
    with suppress(UntrustedHost):
        request.log_in(gateway)
    return request.host_key


def _key_files(route: Route, key: str | None) -> list[str]:
    return [name for name in dict.fromkeys([key, *route.keys]) if name and os.path.isfile(name)]


def refusal(route: Route, key: str | None) -> Unreachable:
    """Return the error for a login in which no key was accepted. `key` is that of the spec."""
    keys = ", ".join([*_key_files(route, key), "the keys of ssh-agent"])
    return Unreachable(
        f"{route.where}it does not let {route.user} in with {keys}",
        "check auth.ssh_user and auth.ssh_private_key; if the key has a passphrase, load it with ssh-add",
    )


def recorded_keys(route: Route) -> list[known_keys.KnownKey]:
    """Read the host keys in ssh's known_hosts files of that host, and in kuiper's."""
    return known_keys.read([*route.known_hosts, known_hosts()])


def judge_host_key(route: Route, blob: bytes) -> known_keys.Verdict:
    """Compare the key that a host presents with the records, and with the revoked keys.

    Raises:
        LocalFault: a file of revoked keys cannot be read.
    """
    if route.revoked:
        try:
            if known_keys.revoked_in(Path(route.revoked), blob):
                return known_keys.Verdict("revoked", route.revoked)
        except (OSError, ValueError) as error:
            raise LocalFault(
                f"{route.name}: RevokedHostKeys {route.revoked} cannot be read: {error}",
                "make it a list of public keys, one a line",
            ) from error
    return known_keys.judge(recorded_keys(route), route.names, blob)


def check_host_key(route: Route, blob: bytes) -> None:
    """Raise Unreachable unless the key that a host presents is on record for it."""
    found, shown, where = judge_host_key(route, blob), known_keys.fingerprint(blob), route.where
    if found.known == "revoked":
        raise UntrustedHost(
            f"{where}its host key, {shown}, is revoked in {found.where}", "ask the administrator of that host"
        )
    if found.known == "changed":
        raise UntrustedHost(
            f"{where}its host key has changed: {shown} instead of "
            f"{known_keys.fingerprint(found.expected)} of {found.where}",
            "find out why; if the new one is right, delete the old one there and run `kuiper trust` with your spec",
        )
    if found.known == "no":
        unknown, remedy = f"{where}its host key is not known", "compare and accept it: `kuiper trust` with your spec"
        if found.where:  # ssh can verify a host certificate
            raise Unreachable(f"{unknown} ({found.where} trusts a certificate authority for it)", remedy)
        raise UntrustedHost(unknown, remedy)
