"""SSH transports: open the connection of a route, verify the host's key, authenticate with our keys."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import paramiko

from kuiper.agent import timeouts
from kuiper.cluster.hosts import known_keys
from kuiper.cluster.hosts.identities import MISSING, Identities, identities
from kuiper.cluster.hosts.ssh_config import LocalFault, Route
from kuiper.cluster.paths import known_hosts
from kuiper.errors import Unreachable

OpenJumpChannel = Callable[[Route], Any]
"""A route with a jump host -> a channel from that host to the target."""
MASTER_REMEDY = "log in once with `ssh {}` and keep that connection open with ControlMaster, see docs/cluster.md"


class NoConnection(Unreachable):
    """No sshd answered on the route to a host; only a connection that is already open can lead there."""


class UntrustedHost(Unreachable):
    """The key that a host presents is unknown, changed or revoked; no other client may try to log in."""


class ProxyCommand(socket.socket):
    """A socket to a ProxyCommand, which the user's shell runs, as with ssh; it ends with the connection.

    Args:
        shell: runs the command instead of the user's shell.
    """

    def __init__(self, name: str, command: str, shell: str = "") -> None:
        ours, theirs = socket.socketpair()
        super().__init__(fileno=ours.detach())
        self._stderr = tempfile.TemporaryFile()  # noqa: SIM115 - read after the command has failed
        shell = shell or os.environ.get("SHELL") or "/bin/sh"
        try:
            self._process = subprocess.Popen(
                [shell, "-c", f"exec {command}"],
                stdin=theirs.fileno(),
                stdout=theirs.fileno(),
                stderr=self._stderr,
                start_new_session=True,
            )
        except OSError as error:
            why = f"{name}: its ProxyCommand cannot be run: {error}"
            raise LocalFault(why, "set SHELL to a shell") from error
        finally:
            theirs.close()

    def error_text(self) -> str:
        """Return the end of the command's standard error."""
        self._stderr.seek(0)
        return self._stderr.read().decode(errors="replace").strip()[-300:]

    def close(self) -> None:
        super().close()
        if self._process.poll() is None:
            with contextlib.suppress(OSError):
                os.killpg(self._process.pid, signal.SIGTERM)
            with contextlib.suppress(subprocess.TimeoutExpired):
                self._process.wait(1)


def open_transport(route: Route, open_jump_channel: OpenJumpChannel) -> paramiko.Transport:
    """Open a connection to a host's sshd; its host key has not been verified yet.

    Raises:
        OSError, EOFError, SSHException, Unreachable: it cannot be opened.
    """
    if route.passes_descriptor:
        raise LocalFault(
            f"{route.name}: Paramiko does not support ProxyUseFdpass", f"correct it until `ssh {route.name}` works"
        )
    if route.command:
        sock: Any = ProxyCommand(route.name, route.command)
    else:
        sock = open_jump_channel(route) if route.jump else _direct(route)
    try:
        transport = paramiko.Transport(sock)
    except BaseException:
        sock.close()
        raise
    try:
        transport.banner_timeout = transport.auth_timeout = transport.channel_timeout = timeouts.CONNECT
        options = transport.get_security_options()
        options.ciphers = sorted(
            options.ciphers, key=lambda name: "gcm" not in name
        )  # others cost Paramiko twice as much
        options.key_types = known_keys.preferred(recorded_keys(route), route.names, options.key_types)
        transport.start_client(timeout=timeouts.CONNECT)
    except Exception as error:
        error_text = sock.error_text() if isinstance(sock, ProxyCommand) else ""
        transport.close()
        sock.close()
        if error_text and not isinstance(error, paramiko.ssh_exception.IncompatiblePeer):
            proxy = "ProxyCommand" if route.command else "jump host"
            raise NoConnection(
                f"{route.name}: its {proxy} gives no connection: {error_text}", f"does `ssh {route.name}` work?"
            ) from error
        raise
    return transport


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


def check_host_key(route: Route, where: str, blob: bytes) -> None:
    """Raise Unreachable unless the key that a host presents is on record for it."""
    found, shown = judge_host_key(route, blob), known_keys.fingerprint(blob)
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


def authenticate(transport: paramiko.Transport, route: Route, where: str, key: str | None) -> None:
    """Log in with a key of this machine.

    Raises:
        Unreachable: no key of this machine is accepted; LocalFault when it is this machine that lacks one.
        OSError, EOFError, SSHException: the connection was lost.
    """
    with contextlib.closing(identities(route, key)) as ours:
        if key is not None and any(fault.what == key and fault.wrong == MISSING for fault in ours.faults):
            raise LocalFault(f"{where}auth.ssh_private_key {key} {MISSING}", "correct it, or leave it out")
        refused = []
        for name, one in ours.keys:
            began = time.monotonic()
            try:
                more = transport.auth_publickey(route.user, one)
            except paramiko.BadAuthenticationType as error:
                why = f"{where}it refuses keys for {route.user} and allows only {', '.join(error.allowed_types)}"
                raise Unreachable(why, MASTER_REMEDY.format(route.name)) from error
            except paramiko.AuthenticationException as error:
                if time.monotonic() - began >= timeouts.CONNECT:  # Paramiko has no other type for that.
                    raise TimeoutError("no answer to the key") from error
                refused.append(name)
                if not transport.is_active():
                    raise _refused(route, where, refused, ours, str(error)) from error
                continue
            except (paramiko.SSHException, OSError) as error:
                if not hasattr(one, "agent"):
                    raise
                raise LocalFault(
                    f"{where}ssh-agent does not sign with {name}: {error}",
                    f"confirm or unlock it there; does `ssh {route.name}` work?",
                ) from error
            if transport.is_authenticated():
                return
            if more == ["publickey"]:
                remedy = f"name both keys with IdentityFile in ~/.ssh/config, or {MASTER_REMEDY.format(route.name)}"
                raise Unreachable(f"{where}it requires a second key", remedy)
            raise Unreachable(f"{where}it requires {' or '.join(more)} besides a key", MASTER_REMEDY.format(route.name))
        raise _refused(route, where, refused, ours, "")


def _refused(route: Route, where: str, refused: list[str], ours: Identities, hung_up: str) -> Unreachable:
    """Build the error for a login without an accepted key; unusable keys of this machine come first."""
    faults = sorted(ours.faults, key=lambda fault: not fault.configured)
    told = "; ".join(f"{fault.what} {fault.wrong}" for fault in faults)
    if faults and (faults[0].configured or not refused):
        others = f" ({len(refused)} other keys of this machine were refused)" if refused else ""
        return LocalFault(f"{where}this machine cannot log in as {route.user}: {told}{others}", faults[0].remedy)
    remedy = "check auth.ssh_user and auth.ssh_private_key, or load the key into ssh-agent"
    if not refused:
        return LocalFault(
            f"{where}this machine has no key to log in with as {route.user}: no ssh-agent holds one, "
            f"and none of {', '.join(route.keys)} exists",
            remedy,
        )
    if hung_up and len(refused) > 3:
        remedy = "it limits the number of attempts: name the right key in auth.ssh_private_key or by IdentitiesOnly"
    said = f"it refused {', '.join(refused)}" + (f"; not tried: {told}" if told else "")
    return Unreachable(f"{where}it does not let {route.user} in: {said}", remedy)


def _direct(route: Route) -> socket.socket:
    """Open a TCP connection to the first of a host's addresses that accepts one."""
    found = socket.getaddrinfo(route.host, route.port, route.family, socket.SOCK_STREAM)
    problem: OSError | None = None
    for family, kind, protocol, _, address in found:
        connection = socket.socket(family, kind, protocol)
        try:
            connection.settimeout(route.timeout)
            if route.source:
                connection.bind((route.source, 0))
            connection.connect(address)
            connection.settimeout(None)
            return connection
        except OSError as error:
            connection.close()
            problem = error
    raise problem or OSError(f"no address of {route.host}")
