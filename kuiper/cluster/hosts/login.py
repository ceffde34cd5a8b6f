"""Logins: open and keep the connection to a host, and explain failures. Strict host keys, no pty.

Fabric makes the connection (see transport.py). Where it cannot log in, the system's ssh does (see openssh.py).
"""

import contextlib
import hashlib
import logging
import random
import socket
import struct
import threading
import time
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any

import invoke.exceptions
import paramiko

from kuiper.agent import timeouts
from kuiper.cluster.hosts.openssh import ChannelSession, Master, presented_key
from kuiper.cluster.hosts.parallel import MAX_OPEN, ConnectionLimit
from kuiper.cluster.hosts.ssh_config import Jump, LocalFault, Route, route
from kuiper.cluster.hosts.transport import NoConnection, UntrustedHost, VerifiedConnection, check_host_key, refusal
from kuiper.cluster.paths import state_folder
from kuiper.errors import HostError, Unreachable

TRIES, PAUSE = 3, 1.0
"""A busy sshd drops some of many simultaneous connections (MaxStartups). They are retried one by one, after up to PAUSE
seconds, and then after up to twice that."""
REFUSAL_PAUSE = 300.0
"""Seconds between the refused logins of a command that polls. Many hosts ban an address that fails more often."""
KEEPALIVE = 15
IDLE_CHECK = 1.0
"""Seconds between two looks of Paramiko's thread at an idle connection. It has a tenth, which adds up over hundreds."""
SESSIONS = 5
"""Maximum sessions over one connection. OpenSSH's MaxSessions is 10 and counts sessions for a while after their end."""
CONNECTIONS = ConnectionLimit(MAX_OPEN)
SSH_ERRORS = (
    paramiko.SSHException,
    invoke.exceptions.Failure,
    invoke.exceptions.ThreadException,
    invoke.exceptions.SubprocessPipeError,
    EOFError,
    OSError,
    ValueError,
    LookupError,
    struct.error,
)
"""Errors that Paramiko, Fabric and invoke raise about connections, a host's data, key files and agents."""
logging.getLogger("paramiko").setLevel(logging.CRITICAL)  # the same text is raised


class NeedsSsh(LocalFault):
    """Fabric cannot follow the route to a host, so it has not tried."""


class ReopeningConnection(VerifiedConnection):
    """A connection that is opened again, once, if it was lost since its last use.

    Args:
        login: the login that owns it.
        route, key: as for `VerifiedConnection`.
    """

    def __init__(self, login: Login, route: Route, key: str | None) -> None:
        super().__init__(route, key)
        self._set(_login=login, _opening=threading.Lock())

    def open(self) -> None:
        if not self.is_connected:
            self._login.open(self)

    def start(self, command: str) -> ChannelSession:
        """Start a command in the login shell.

        Raises:
            paramiko.ChannelException: the host refuses one more session.
        """
        # one at a time: Paramiko confuses the refusals of sessions that are opened at once
        with self._opening, self.time_limit(2 * timeouts.CONNECT):
            channel = self.create_session()
            channel.exec_command(command)
        channel.settimeout(timeouts.ANSWER)
        return ChannelSession(channel)

    def create_session(self) -> paramiko.Channel:
        try:
            return super().create_session()
        except paramiko.ChannelException:
            raise
        except paramiko.SSHException, EOFError, OSError:
            self.close()
            self.open()
            return super().create_session()

    @contextlib.contextmanager
    def time_limit(self, seconds: float) -> Iterator[None]:
        """Close the connection if the block takes longer: Paramiko waits for some answers without a timeout.

        Raises:
            Unreachable: it took longer.
        """
        overdue = threading.Event()

        def end() -> None:
            overdue.set()
            self.close()

        timer = threading.Timer(seconds, end)
        timer.daemon = True
        timer.start()
        try:
            yield
        except (paramiko.SSHException, EOFError, OSError) as error:
            if not overdue.is_set():
                raise
            message = f"{self.route.name}: it did not answer within {seconds:g} s"
            raise Unreachable(message, "check the load of that host") from error
        finally:
            timer.cancel()


class Login:
    """A user's login on a host; its connection is opened at the first use, and again after it was lost or closed.

    Args:
        host, user, port, key: as in `Address`.
        through: as in `Jump`.
    """

    def __init__(
        self, host: str, user: str | None, port: int | None, key: str | None, through: tuple[str, ...] | None = None
    ) -> None:
        self.name, self._user, self._port, self._key, self._through = host, user, port, key, through
        self._lock = threading.Lock()
        self._sessions = threading.Semaphore(SESSIONS)
        self._connection: ReopeningConnection | Master | None = None
        self._master: Master | None = None
        """A second connection to a jump host that Fabric is connected to, for hosts behind it that need ssh."""
        self._refused: tuple[float, HostError] | None = None
        """Time and error of the last failed connection attempt."""
        self._denial: HostError | None = None
        """The error of the last attempt, if an sshd answered and the host key or the authentication failed."""
        self._denied_at = self._retry_at = 0.0
        self._jump: Jump | None = None

    @classmethod
    @cache
    def of(cls, host: str, user: str | None, port: int | None, key: str | None) -> Login:
        """Return the one object for equal logins."""
        return cls(host, user, port, key)

    def close(self) -> None:
        """Close the connection, if there is one."""
        with self._lock:
            if isinstance(self._connection, ReopeningConnection):
                sock = self._connection.transport.sock
                if isinstance(sock, socket.socket):  # first: paramiko's thread may be blocked in a read
                    with contextlib.suppress(OSError):
                        sock.shutdown(socket.SHUT_RDWR)
            if self._connection is not None:
                self._connection.close()
                self._connection = None

    @contextlib.contextmanager
    def session(self) -> Iterator[None]:
        """Use the connection; at most SESSIONS blocks run at once, and ssh errors become a HostError."""
        with self._sessions, CONNECTIONS.use(self):
            connection = self.connected()
            try:
                yield
            except paramiko.ChannelException as error:  # other sessions continue
                raise Unreachable(
                    f"{self.name}: it refuses another session on this connection",
                    "close other sessions that share it, or raise MaxSessions of its sshd",
                ) from error
            except SSH_ERRORS as error:
                connection.close()
                said = str(error) or type(error).__name__
                raise Unreachable(
                    f"{self.name}: the connection was lost: {said}",
                    "try again: processes that were started there continue without it",
                ) from error

    def connected(self) -> ReopeningConnection | Master:
        """Return the connection; opens it if there is none.

        Raises:
            HostError: it cannot be opened.
        """
        asked = time.monotonic()
        with self._lock:
            if self._connection is not None and self._connection.is_connected:
                return self._connection
            if self._refused is not None and self._refused[0] > asked:  # while this thread waited
                raise self._refused[1]
            try:
                route = self.route()
                if self._denial and time.monotonic() < self._retry_at:
                    master = self._by_ssh(route, log_in=False) if route.ssh else None
                    if not isinstance(master, Master):
                        raise Unreachable(self._denial.message, self._denial.remedy)
                    self._connection = master
                else:
                    self._denial, self._jump = None, jump_chain(route)[0] if route.jump else None
                    self._connection = self._connect(route)
            except HostError as error:
                self._refused = time.monotonic(), error
                raise
            self._denial, self._retry_at = None, 0.0
            return self._connection

    def back_off(self) -> str:
        """If the last login here or at a jump host was refused, postpone the next one and return why; else "".

        A master connection that the user opens meanwhile is used at once.
        """
        if (denial := self._denial) is None:
            return jump_host(self._jump).back_off() if self._jump else ""
        self._retry_at = self._denied_at + REFUSAL_PAUSE
        return str(denial)

    def master(self) -> Master:
        """Return a connection of the system's ssh to this jump host.

        Raises:
            HostError: it cannot be opened.
        """
        connection = self.connected()
        if isinstance(connection, Master):
            return connection
        with self._lock:
            if self._master is None or not self._master.is_connected:
                route = self.route()
                self._master = Master.open(route, self._key, jump_master(route))
            return self._master

    def _connect(self, route: Route) -> ReopeningConnection | Master:
        """Log in with Fabric, or else with ssh. If ssh was needed last time, it goes first.

        Otherwise every command would begin with a failed login, for which some hosts ban the address.
        """
        if self._key and not Path(self._key).is_file():
            missing = f"{route.where}auth.ssh_private_key {self._key} is not there"
            raise self._denied(LocalFault(missing, "correct it, or leave it out"))
        note = _needs_ssh_note(route)
        ssh_first = bool(route.ssh) and note.exists()
        by_ssh = self._by_ssh(route, log_in=True) if ssh_first else None
        if isinstance(by_ssh, Master):
            return by_ssh
        connection = ReopeningConnection(self, route, self._key)
        try:
            connection.open()
        except HostError as error:
            if not route.ssh or isinstance(error, UntrustedHost):
                raise
            by_ssh = by_ssh or self._by_ssh(route, log_in=not isinstance(error, NoConnection))
            if not isinstance(by_ssh, Master):
                raise both_failed(self._cause(route) if isinstance(error, NeedsSsh) else error, by_ssh) from error
            with contextlib.suppress(OSError):
                note.parent.mkdir(parents=True, exist_ok=True)
                note.touch()
            return by_ssh
        if ssh_first:
            with contextlib.suppress(OSError):
                note.unlink()
        return connection

    def _by_ssh(self, route: Route, log_in: bool) -> Master | HostError | None:
        """Use the user's master connection, or else open one; returns the error if that fails.

        Args:
            log_in: False if a new connection is known to fail. The result is then None without a master connection.
        """
        unverified = None
        try:
            if master := Master.of_user(route):
                return master
        except LocalFault as error:
            unverified = error
        try:
            return Master.open(route, self._key, jump_master(route)) if log_in else unverified
        except HostError as error:
            if route.control_path and not unverified:
                return Unreachable(f"{error.message} (no master connection is open: run `ssh {route.name}` first)")
            return unverified or error

    def _cause(self, route: Route) -> HostError:
        """Return the reason why ssh has failed on a route that only it can follow. Its exit code does not tell."""
        try:
            host_key = presented_key(route, jump_master(route))
        except HostError as error:
            return NoConnection(f"{route.where}it cannot be reached: {error.message}", f"does `ssh {route.name}` work?")
        try:
            check_host_key(route, host_key)
        except HostError as error:
            return self._denied(error)
        return self._denied(refusal(route, self._key))

    def _denied(self, error: HostError) -> HostError:
        """Record that a login has failed although the host may be up, and return the error."""
        self._denial, self._denied_at = error, time.monotonic()
        return error

    def open(self, connection: VerifiedConnection) -> None:
        """Connect with Fabric, verify the host key and log in.

        Raises:
            HostError: that failed; names the host, and the jump host if the failure is there.
        """
        tried = 1
        while True:
            try:
                connection.log_in(gateway(connection.route))
                connection.transport.set_keepalive(KEEPALIVE)
                return end_when_silent(connection.transport.sock)
            except NoConnection, NeedsSsh:
                raise
            except HostError as error:
                self._denied(error)
                raise
            except SSH_ERRORS as error:
                problem, lasting = explain(connection.route, error)
                if lasting or tried == TRIES:
                    raise problem from error
            time.sleep(PAUSE * random.uniform(0.2, tried))
            tried += 1

    def route(self) -> Route:
        """Look up the route to the host; see `ssh_config.route`."""
        return route(self.name, self._user, self._port, self._through)


def explain(route: Route, error: Exception) -> tuple[HostError, bool]:
    """Turn an ssh error into one for the user; True with it if a retry is pointless."""
    if isinstance(error, socket.gaierror | UnicodeError):
        said = error.strerror if isinstance(error, OSError) else "it is no host name"
        return NoConnection(
            f"{route.where}it cannot be reached: this machine does not know its address: {said}",
            "correct the name, or give it a HostName in ~/.ssh/config",
        ), True
    said = error.strerror if isinstance(error, OSError) and error.strerror else str(error) or type(error).__name__
    if isinstance(error, paramiko.ssh_exception.IncompatiblePeer):
        return Unreachable(f"{route.where}{said}", f"correct it until `ssh {route.name}` works"), True
    down = NoConnection(
        f"{route.where}it cannot be reached: {said}", "check that it is up and that its sshd listens there"
    )
    return down, isinstance(error, TimeoutError)  # TCP has retried already


def both_failed(first: HostError, by_ssh: HostError | None) -> HostError:
    """Add the failure of the system's ssh to that of Fabric, which usually names the cause more precisely."""
    if by_ssh is None or by_ssh.message in first.message:
        return first
    if by_ssh.remedy:
        return type(first)(f"{first.message}; {by_ssh.message}", by_ssh.remedy)
    return type(first)(f"{first.message}; ssh failed too: {by_ssh.message}", first.remedy)


def _needs_ssh_note(route: Route) -> Path:
    """Return the file whose existence records that the last login on a route needed the system's ssh."""
    login = repr((route.name, route.user, route.host, route.port))
    return state_folder() / "needs_ssh" / hashlib.sha256(login.encode()).hexdigest()[:20]


@cache
def jump_host(jump: Jump) -> Login:
    """Return the one login of a jump host; its connection stays open and does not count against the limit."""
    return Login(jump.name, jump.user, jump.port, None, jump.through)


def jump_master(route: Route) -> Master | None:
    """Return a connection of the system's ssh to a route's jump host; None if the route has none."""
    return jump_host(jump_chain(route)[0]).master() if route.jump else None


def gateway(route: Route) -> ReopeningConnection | None:
    """Return Fabric's open connection to a route's jump host; None if the route has none.

    Raises:
        NoConnection: the jump host cannot be used.
        NeedsSsh: only ssh can follow the route, or can log in to its jump host.
    """
    try:
        connection = jump_host(jump_chain(route)[0]).connected() if route.jump else None
    except HostError as error:
        raise NoConnection(f"{route.name}: its jump host failed: {error.message}", error.remedy) from error
    if route.needs_ssh or isinstance(connection, Master):
        raise NeedsSsh(
            f"{route.name}: its route in ~/.ssh/config needs the OpenSSH client",
            f"install it, and check that `ssh {route.name}` works",
        )
    return connection


def jump_chain(route: Route) -> list[Jump]:
    """List the jump hosts of a route, starting with the one next to the target.

    Raises:
        LocalFault: they form a cycle.
    """
    found: list[Jump] = []
    jump = route.jump
    while jump is not None:
        if jump in found:
            names = " -> ".join([route.name, *(each.name for each in found), jump.name])
            raise LocalFault(f"{route.name}: ProxyJump forms a cycle: {names}", "correct it in ~/.ssh/config")
        found.append(jump)
        jump = jump_host(jump).route().jump
    return found


def end_when_silent(connection: Any) -> None:
    """Have the kernel end a connection that is silent for too long; proxies have to do that themselves."""
    if not isinstance(connection, socket.socket) or connection.family == socket.AF_UNIX:
        return
    connection.settimeout(IDLE_CHECK)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    interval, probes = timeouts.probe_interval(), 3
    for option, value in (
        ("TCP_KEEPIDLE", interval),
        ("TCP_KEEPALIVE", interval),  # its name on macOS
        ("TCP_KEEPINTVL", interval),
        ("TCP_KEEPCNT", probes),
        ("TCP_USER_TIMEOUT", 1000 * interval * (probes + 1)),
    ):
        if hasattr(socket, option):  # not every system has all of them
            connection.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)
