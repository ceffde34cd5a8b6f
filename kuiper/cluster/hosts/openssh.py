"""Connections through the system's ssh, for logins that Fabric cannot make.

Every session runs over a master connection (see ControlMaster in ssh_config(5)): one that the user has opened, or one
that kuiper opens for the duration of a command. A command therefore logs in to a host at most once.
"""

import atexit
import contextlib
import os
import secrets
import select
import shlex
import signal
import socket
import subprocess
import tempfile
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

import paramiko

from kuiper.agent import timeouts
from kuiper.agent.ports import socket_folder
from kuiper.cluster.hosts import known_keys
from kuiper.cluster.hosts.ssh_config import LocalFault, Route
from kuiper.cluster.hosts.transport import recorded_keys
from kuiper.cluster.paths import known_hosts
from kuiper.errors import Unreachable

AUTHENTICATION = 30.0
"""Seconds that authentication may take; a security key waits for a touch."""
LINGER = 10
"""Seconds for which kuiper's own master connection outlives its last session if the command is killed."""
PROBE_INTERVAL = 5
LOGIN_OPTIONS = {
    "BatchMode": "yes",
    "StrictHostKeyChecking": "yes",
    "NoHostAuthenticationForLocalhost": "no",
    "VerifyHostKeyDNS": "no",
    "UpdateHostKeys": "no",
    "ClearAllForwardings": "yes",
    "ForwardAgent": "no",
    "ForwardX11": "no",
    "Tunnel": "no",
    "PermitLocalCommand": "no",
    "LogLevel": "ERROR",
    "ServerAliveInterval": str(PROBE_INTERVAL),
    "ServerAliveCountMax": str(int(timeouts.ANSWER / PROBE_INTERVAL) - 1),
}
"""Override the user's configuration: no prompts, no unknown host keys, no forwardings."""
KEY_TYPES = ["ssh-ed25519", *(f"ecdsa-sha2-nistp{bits}" for bits in (256, 384, 521)), "rsa-sha2-512", "ssh-rsa"]
SESSION_REFUSED = b"mux_client_request_session: session request failed"

CHUNK = 1 << 18


class Master:
    """A master connection to a host.

    Args:
        path: its control socket.
        own: kuiper has opened it and closes it. The user's master connection always stays open.
    """

    def __init__(self, route: Route, path: str, own: bool) -> None:
        self.route, self.own, self._path = route, own, path
        self.sessions: set[MasterSession] = set()
        atexit.register(self.close)

    @classmethod
    def of_user(cls, route: Route) -> Master | None:
        """Return the master connection that the user has opened, if there is one.

        Raises:
            LocalFault: there is one, but ssh may have opened it without verifying the host key.
        """
        if not route.control_path or not _listens(route.control_path):
            return None
        verified_keys(route)
        return cls(route, route.control_path, own=False)

    @classmethod
    def open(cls, route: Route, key: str | None, jump: Master | None) -> Master:
        """Verify the host key and log in, without any prompt.

        Args:
            key: a private key to try before those of ssh's configuration.
            jump: the connection to the route's jump host.

        Raises:
            Unreachable: that failed; the message is ssh's.
        """
        try:
            folder = socket_folder()
        except OSError:  # another user has taken its name
            folder = tempfile.mkdtemp(prefix="kuiper-")
        path = os.path.join(folder, f"ssh-{secrets.token_hex(6)}")
        options = {
            "ControlMaster": "yes",
            "ControlPath": _literal(path),
            "ControlPersist": str(LINGER),
            "UserKnownHostsFile": _file_list([*route.known_hosts, known_hosts()]),
        }
        code, said = _log_in(route, jump, options, ["-f", *(["-i", key] if key else [])])
        if code:
            raise Unreachable(said)
        return cls(route, path, own=True)

    @property
    def is_connected(self) -> bool:
        return _listens(self._path)

    def command(self, *options: str) -> list[str]:
        """Return an ssh command line that uses this connection; it fails instead of making another one."""
        fixed = ["-F", os.devnull, "-S", _literal(self._path), "-o", "ProxyCommand=false"]
        return [self.route.ssh[0], *fixed, *options, "--", "master"]

    def tunnel(self, target: Route) -> str:
        """Return a shell command that connects its standard streams to the sshd of a host behind this one."""
        return shlex.join(self.command("-W", f"[{target.host}]:{target.port}"))

    def start(self, command: str) -> MasterSession:
        """Start a command in the login shell."""
        return MasterSession(self, command)

    def close(self) -> None:
        """End kuiper's sessions, and the connection if kuiper has opened it."""
        atexit.unregister(self.close)
        for session in list(self.sessions):
            session.close()
        if self.own:
            with contextlib.suppress(OSError, subprocess.TimeoutExpired):  # it then ends after LINGER
                words = self.command("-O", "exit")
                subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, timeout=timeouts.CONNECT)
            Path(self._path).unlink(missing_ok=True)


class MasterSession:
    """A command that runs on a host, carried by one ssh process over a master connection.

    Attributes:
        silence_remedy: advice for a session that never prints anything; "" for none.
    """

    def __init__(self, master: Master, command: str) -> None:
        self._master = master
        stale = f"if its master connection is stale, end it with `ssh -O exit {master.route.name}` and open it again"
        self.silence_remedy = "" if master.own else stale
        (self._stream, stream), (self._errors, errors) = socket.socketpair(), socket.socketpair()
        with stream, errors:
            self._process = subprocess.Popen(
                [*master.command("-T", "-e", "none"), command],
                stdin=stream.fileno(),
                stdout=stream.fileno(),
                stderr=errors.fileno(),
                start_new_session=True,  # a Ctrl-C at the terminal is for the submitter alone
            )
        self._stream.settimeout(timeouts.ANSWER)
        self._unfinished = {one.fileno(): one for one in (self._stream, self._errors)}
        self._readable = select.poll()
        for descriptor in self._unfinished:
            self._readable.register(descriptor, select.POLLIN)
        master.sessions.add(self)

    @property
    def usable(self) -> bool:
        """True unless the connection or the command is known to have ended."""
        return self._stream.fileno() in self._unfinished and self._process.poll() is None

    def send(self, data: bytes) -> None:
        left = memoryview(data)
        while left:  # the timeout of `sendall` would apply to all of the data
            left = left[self._stream.send(left[:CHUNK]) :]

    def receive(self, out: bytearray, err: bytearray, seconds: float) -> bool:
        """Wait up to `seconds` for output and append it. Return True if no more can follow."""
        for descriptor, _ in self._readable.poll(1000 * seconds) if self._unfinished else ():
            source = self._unfinished.get(descriptor)
            try:
                data = source.recv(CHUNK) if source else b""
            except OSError:  # ssh has ended with unread input
                data = b""
            (out if source is self._stream else err).extend(data)
            if not data:
                self._readable.unregister(descriptor)
                self._unfinished.pop(descriptor, None)
        if not self._unfinished and err.startswith(SESSION_REFUSED):
            raise paramiko.ChannelException(paramiko.OPEN_FAILED_ADMINISTRATIVELY_PROHIBITED, "refused")
        return not self._unfinished

    def close(self) -> None:
        self._master.sessions.discard(self)
        self._unfinished.clear()
        self._stream.close()
        self._errors.close()
        self._process.kill()
        self._process.wait()

    def abandon(self) -> None:
        """End a session that has stopped responding, together with the connection that carries it."""
        hangs = self.usable
        self.close()
        if hangs and self._master.own:
            self._master.close()


def verified_keys(route: Route) -> list[known_keys.KnownKey]:
    """Return the records against which ssh has verified the host when it opened the user's master connection.

    A master connection does not reveal its host key. It is used only if ssh's configuration enforces the check, and
    one of ssh's own known_hosts files has a key or a certificate authority for the host.

    Raises:
        LocalFault: one of these conditions fails, or one of the keys is revoked.
    """
    refused = f"{route.name}: its master connection is not used"
    again = f"end it with `ssh -O exit {route.name}`, and open it again"
    if not route.checks_host_key:
        raise LocalFault(
            f"{refused}, because StrictHostKeyChecking is off for this host",
            f"set `StrictHostKeyChecking ask` for it in ~/.ssh/config, {again}",
        )
    records = [
        record
        for record in known_keys.read(route.known_hosts)
        if record.marker != known_keys.REVOKED and any(map(record.names, route.names))
    ]
    if not records:
        raise LocalFault(
            f"{refused}, because its host key is in none of ssh's known_hosts files",
            f"check UserKnownHostsFile in ~/.ssh/config, {again}",
        )
    for record in records:
        verdict = known_keys.judge(recorded_keys(route), route.names, record.blob)
        if verdict.known == "revoked":
            raise LocalFault(
                f"{refused}, because the key in {record.where} is revoked in {verdict.where}",
                f"remove that key from {record.where}, {again}",
            )
    return records


def presented_key(route: Route, jump: Master | None) -> bytes:
    """Ask a host for its key through ssh. No credentials are offered, and no file of the user changes.

    Raises:
        Unreachable: it presents none; the message is ssh's.
    """
    with tempfile.TemporaryDirectory(prefix="kuiper-") as folder:
        record = Path(folder, "known_hosts")
        options = {
            "ControlPath": "none",
            "PreferredAuthentications": "none",
            "StrictHostKeyChecking": "accept-new",
            "UserKnownHostsFile": _file_list([record]),
            "GlobalKnownHostsFile": os.devnull,
            "RevokedHostKeys": os.devnull,
        }
        if (algorithms := known_keys.preferred(recorded_keys(route), route.names, KEY_TYPES)) != KEY_TYPES:
            options["HostKeyAlgorithms"] = ",".join(algorithms)  # Ask for the type of key that is on record.
        _, said = _log_in(route, jump, options, [])
        for key in known_keys.read([record]):
            return key.blob
    raise Unreachable(said)


def _log_in(route: Route, jump: Master | None, options: Mapping[str, str], flags: Sequence[str]) -> tuple[int, str]:
    """Run ssh without a remote command; returns its exit code and its error message."""
    options = {**LOGIN_OPTIONS, "ConnectTimeout": f"{route.timeout:.0f}", **options}
    environment = {**os.environ, "SSH_ASKPASS_REQUIRE": "never"}
    if jump is not None:  # ssh would not pass our options on to the process that it starts for a ProxyJump
        options |= {"ProxyCommand": _literal(jump.tunnel(route)), "ProxyUseFdpass": "no"}
        environment["SHELL"] = "/bin/sh"
    elif not route.command:
        options["ProxyJump"] = "none"
    words = [*route.ssh, "-N", *flags, *(f"-o{name}={value}" for name, value in options.items()), "--", route.name]
    seconds = route.timeout + AUTHENTICATION
    with tempfile.TemporaryFile() as log:  # not a pipe, which a master connection in the background would keep open
        try:
            process = subprocess.Popen(
                words, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment, start_new_session=True
            )
        except OSError as error:
            return 1, str(error)
        try:
            code = process.wait(seconds)
        except subprocess.TimeoutExpired:
            return 1, f"no login within {seconds:g} s"
        finally:
            if process.poll() is None:
                with contextlib.suppress(OSError):
                    os.killpg(process.pid, signal.SIGKILL)
                process.wait()
        log.seek(0)
        lines = [line.strip() for line in log.read().decode(errors="replace").splitlines() if line.strip("@ \r")]
    return code, " ".join(lines[-3:])[-400:] or f"exit code {code}"


def _listens(path: str) -> bool:
    """Tell if a process listens on a control socket; a killed master connection leaves its file behind."""
    with socket.socket(socket.AF_UNIX) as probe:
        probe.settimeout(timeouts.CONNECT)
        return os.path.exists(path) and probe.connect_ex(path) == 0


def _literal(text: str) -> str:
    """Protect a value from ssh's expansion of tokens."""
    return text.replace("%", "%%")


def _file_list(paths: Iterable[Path]) -> str:
    """Quote paths as the value of one ssh option."""
    escaped = (_literal(str(path)).replace("\\", "\\\\").replace('"', '\\"') for path in paths)
    return " ".join(f'"{path}"' for path in escaped)


class ChannelSession:
    """The counterpart of `MasterSession` on a Paramiko channel.

    Args:
        channel: the channel on which the command was started.
    """

    silence_remedy = ""

    def __init__(self, channel: paramiko.Channel) -> None:
        self._channel, self._transport = channel, channel.get_transport()
        self._readable = select.poll()
        self._readable.register(channel.fileno(), select.POLLIN)

    @property
    def usable(self) -> bool:
        return self._transport.is_active() and not self._ended

    @property
    def _ended(self) -> bool:
        return bool(self._channel.closed or self._channel.eof_received)

    def send(self, data: bytes) -> None:
        for start in range(0, len(data), CHUNK):
            self._channel.sendall(data[start : start + CHUNK])

    def receive(self, out: bytearray, err: bytearray, seconds: float) -> bool:
        channel = self._channel
        if not (self._ended or channel.recv_ready() or channel.recv_stderr_ready()):
            self._readable.poll(1000 * seconds)
        ended = self._ended  # checked before reading, so that no data is missed
        while channel.recv_ready():
            out += channel.recv(CHUNK)
        while channel.recv_stderr_ready():
            err += channel.recv_stderr(CHUNK)
        return ended

    def close(self) -> None:
        self._channel.close()

    def abandon(self) -> None:
        self.close()
        self._transport.close()
