"""Routes to hosts as ssh would take them: from `ssh -G`, or from Paramiko's parser without an ssh client."""

import os
import pwd
import re
import shlex
import shutil
import socket
import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

import paramiko

from kuiper.agent import timeouts
from kuiper.agent.files import user_name
from kuiper.errors import Unreachable
from kuiper.spec.address import Address

ASKING = 15.0
"""Timeout of `ssh -G` in seconds: a `Match exec` runs commands."""
DEFAULT_PORT = 22
DEFAULT_KEYS = ("~/.ssh/id_rsa", "~/.ssh/id_ecdsa", "~/.ssh/id_ed25519")
KNOWN_HOSTS = "~/.ssh/known_hosts ~/.ssh/known_hosts2"
GLOBAL_KNOWN_HOSTS = "/etc/ssh/ssh_known_hosts /etc/ssh/ssh_known_hosts2"
SYSTEM = Path("/etc/ssh/ssh_config")
_JUMP = re.compile(r"(?:ssh://)?(?:(?P<user>.+)@)?(?:\[(?P<address>[^]]+)\]|(?P<host>[^:@/]+))(?::(?P<port>\d+))?/?")
_HARMLESS = ("Pseudo-terminal", "Warning: Identity file")
_REMEDY = "correct it until `ssh {name}` works"


class LocalFault(Unreachable):
    """A login failed because of this machine: a file of ssh, a key or the ssh-agent."""


@dataclass(frozen=True)
class Jump:
    """A host on the way to another one.

    Attributes:
        through: the jump hosts before it, as in ProxyJump; None uses the configuration of its name.
    """

    name: str
    user: str | None
    port: int | None
    through: tuple[str, ...] | None


@dataclass(frozen=True)
class Route:
    """Parameters with which ssh would connect to a host.

    Attributes:
        name: the requested name, used in messages; `where` starts a message, with the port if one was requested.
        host, port: address of its sshd.
        keys: files of private keys, in ssh's order; they need not exist.
        uses_agent: Fabric may offer the keys of the ssh-agent at $SSH_AUTH_SOCK.
        jump: the host to go through, and `command`, a ProxyCommand, instead; at most one is set.
        known_hosts: files of host keys, which need not exist; `revoked`: a file of revoked keys, or "".
        names: names of the host in known_hosts, the decisive one first.
        source: the address to connect from, or "".
        ssh: the system's ssh with the arguments that select this route, apart from the name; () if there is none.
        control_path: the socket of the user's master connection, which need not be open; or "".
        checks_host_key: False if ssh is configured to continue with a host key that it cannot verify.
        needs_ssh: the route has a setting that Fabric cannot follow.
    """

    name: str
    where: str
    host: str
    port: int
    user: str
    keys: tuple[str, ...]
    uses_agent: bool
    jump: Jump | None
    command: str
    known_hosts: tuple[Path, ...]
    revoked: str
    names: tuple[str, ...]
    source: str
    timeout: float
    ssh: tuple[str, ...]
    control_path: str
    checks_host_key: bool
    needs_ssh: bool


def route(name: str, user: str | None = None, port: int | None = None, through: tuple[str, ...] | None = None) -> Route:
    """Look up the route to a host in the configuration of ssh.

    Args:
        user, port: instead of those that are configured.
        through: jump hosts, instead of those that are configured.

    Raises:
        LocalFault: the configuration cannot be read, or has a cycle.
    """
    if name.startswith("-") or (user or "").startswith("-"):
        raise LocalFault(f"{name}: a host or user that begins with '-' is not passed to ssh", "give another name")
    ssh = _ssh_command(user, port)
    said = _ask_ssh(ssh, name) if ssh else None
    if said is None:
        ssh, said = (), _by_paramiko(name, user, port)
    host = _one(said, "hostname") or name
    number = int(_one(said, "port") or DEFAULT_PORT)
    login = _one(said, "user") or user_name()
    alias = _one(said, "hostkeyalias")
    tokens = {
        "%": "%",
        "h": host,
        "n": name,
        "p": str(number),
        "r": login,
        "u": user_name(),
        "i": str(os.getuid()),
        "d": str(Path.home()),
        "k": alias or host,
        "j": _one(said, "proxyjump"),
        "l": socket.gethostname(),
        "L": socket.gethostname().partition(".")[0],
    }
    command = "" if through else _one(said, "proxycommand")
    if command and (unsafe := [word for word in (name, host, login) if shlex.quote(word) != word]):
        raise LocalFault(
            f"{name}: {unsafe[0]!r} is not put into a ProxyCommand, which a shell reads",
            "use a user and host name of letters, digits, '.', '_' and '-'",
        )
    jumps = through if through is not None else tuple(filter(None, _one(said, "proxyjump").split(",")))
    files = _files(said.get("userknownhostsfile", [KNOWN_HOSTS]), tokens)
    files += _files(said.get("globalknownhostsfile", [GLOBAL_KNOWN_HOSTS]), tokens)
    timeout = _one(said, "connecttimeout")
    selects_keys = bool(ssh) and _one(said, "identitiesonly") == "yes"  # Fabric would offer all keys of the agent.
    return Route(
        name=name, where=f"{name} port {port}: " if port else f"{name}: ", host=host, port=number, user=login,
        keys=tuple(_path(one, tokens) for one in said.get("identityfile", DEFAULT_KEYS) if one != "none"),
        uses_agent=_one(said, "identityagent") in ("", "SSH_AUTH_SOCK") and not selects_keys,
        jump=None if command else _jump(name, jumps, tokens),
        command=command,
        known_hosts=tuple(files),
        revoked=_path(_one(said, "revokedhostkeys"), tokens),
        names=(alias.lower(),) if alias else entries(host, number),
        source=_one(said, "bindaddress"),
        timeout=float(timeout) if timeout.isdigit() and int(timeout) else timeouts.CONNECT,
        ssh=ssh,
        control_path=_one(said, "controlpath") if ssh else "",  # `ssh -G` has expanded it
        checks_host_key=_one(said, "stricthostkeychecking") not in ("false", "no", "off"),
        needs_ssh=bool(command or (ssh and _one(said, "addressfamily") != "any")),
    )  # fmt: skip


def addresses_of(address: Address) -> list[str]:
    """Return where other hosts may find a host: at the HostName of an alias, and then under its name in the spec."""
    host = route(address.host, address.user, address.port).host
    return [address.host] if host.lower() == address.host.lower() else [host, address.host]


def entries(host: str, port: int) -> tuple[str, ...]:
    """Return a host's names in known_hosts: with its port, then without, as ssh does."""
    host = host.lower()
    return (host,) if port == DEFAULT_PORT else (f"[{host}]:{port}", host)


def _ssh_command(user: str | None, port: int | None) -> tuple[str, ...]:
    """Return the start of an ssh command line; () without an ssh client."""
    program = shutil.which("ssh")
    if program is None:
        return ()
    own = Path.home() / ".ssh" / "config"
    words = [program, "-T"]
    if Path.home() != _passwd_home() and own.exists():  # ssh itself looks only at the home in /etc/passwd
        words += ["-F", str(own)]
    return (*words, *(["-l", user] if user else []), *(["-p", str(port)] if port else []))


def _ask_ssh(ssh: Sequence[str], name: str) -> Mapping[str, Sequence[str]] | None:
    """Run `ssh -G`; returns lists of values by keyword, or None if this ssh lacks the option."""
    words = [*ssh, "-G", "--", name]
    try:
        done = subprocess.run(
            words, stdin=subprocess.DEVNULL, capture_output=True, timeout=ASKING, check=False, start_new_session=True
        )
    except (OSError, ValueError, subprocess.TimeoutExpired) as error:
        why = f"takes longer than {ASKING:g} s" if isinstance(error, subprocess.TimeoutExpired) else str(error)
        raise LocalFault(f"{name}: `ssh -G {name}` {why}", "look at Match exec in ~/.ssh/config") from error
    if done.returncode and b"usage:" in done.stderr.lower():  # an ssh without -G: a very old one, or dropbear
        return None
    if done.returncode:
        lines = done.stderr.decode(errors="replace").splitlines()
        lines = [line for line in lines if line and not line.startswith(_HARMLESS) and "terminating," not in line]
        raise LocalFault(
            f"{name}: `ssh -G` reports no route to it: {'; '.join(lines[:5])}",
            _REMEDY.format(name=name),
        )
    said: dict[str, list[str]] = {}
    for line in done.stdout.decode(errors="surrogateescape").splitlines():
        keyword, _, value = line.partition(" ")
        said.setdefault(keyword.lower(), []).append(value)
    return said


def _by_paramiko(name: str, user: str | None, port: int | None) -> Mapping[str, Sequence[str]]:
    """Read the same without an ssh client; raises LocalFault for syntax that Paramiko does not know."""
    said: dict[str, list[str]] = {}
    for path in (Path.home() / ".ssh" / "config", SYSTEM):
        if not path.exists():
            continue
        try:
            found = paramiko.SSHConfig.from_text(path.read_text()).lookup(name)
        except Exception as error:  # Paramiko's, invoke's, shlex's, a codec's
            raise LocalFault(
                f"{name}: {path} cannot be read without an ssh client: {error}", "install one, or correct that file"
            ) from error
        for keyword, value in found.items():
            if keyword != "hostname" or value != name:
                said.setdefault(keyword, value if isinstance(value, list) else [str(value)])
    overrides = {"user": user, "port": port and str(port)}
    return said | {keyword: [value] for keyword, value in overrides.items() if value}


def _jump(name: str, jumps: Sequence[str], tokens: Mapping[str, str]) -> Jump | None:
    if not jumps or jumps[0].lower() == "none":
        return None
    found = _JUMP.fullmatch(_expanded(jumps[-1].strip(), tokens))
    if found is None:
        raise LocalFault(f"{name}: ProxyJump {jumps[-1]} is not [user@]host[:port]", _REMEDY.format(name=name))
    host, port = found["address"] or found["host"], found["port"]
    if host.lower() in (name.lower(), tokens["h"].lower()):  # ProxyJump of `Host *` concerns the jump host as well
        return None
    return Jump(host, found["user"], int(port) if port else None, tuple(jumps[:-1]) or None)


def _files(values: Sequence[str], tokens: Mapping[str, str]) -> list[Path]:
    """Split values into paths."""
    return [
        Path(_path(word, tokens))
        for value in values
        if value != "none"
        for word in ([value] if Path(value).exists() else value.split())
    ]


def _path(text: str, tokens: Mapping[str, str]) -> str:
    """Expand tokens, variables and ~ in a path; "" for none."""
    if text in ("", "none"):
        return ""
    expanded = re.sub(r"\$\{(\w+)\}", lambda found: os.environ.get(found[1], found[0]), _expanded(text, tokens))
    home, ours = _passwd_home() / ".ssh", Path.home() / ".ssh"
    if Path(expanded).parent == home and ours.is_dir():  # if $HOME is another folder, ~ means $HOME
        return str(ours / Path(expanded).name)
    return os.path.expanduser(expanded)


def _expanded(text: str, tokens: Mapping[str, str]) -> str:
    return re.sub(r"%(.)", lambda found: tokens.get(found[1], found[0]), text)


def _one(said: Mapping[str, Sequence[str]], keyword: str) -> str:
    value = (said.get(keyword) or [""])[0]
    return "" if keyword.startswith("proxy") and value.lower() == "none" else value


def _passwd_home() -> Path:
    try:
        return Path(pwd.getpwuid(os.getuid()).pw_dir)
    except KeyError:  # ssh itself reports that
        return Path.home()
