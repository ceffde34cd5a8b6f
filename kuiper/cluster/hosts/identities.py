"""Private keys of this machine for logins: files, and keys of an ssh-agent."""

from __future__ import annotations

import copy
import socket
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import paramiko
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import load_pem_private_key, load_ssh_private_key
from paramiko.agent import AgentKey, AgentSSH

from kuiper.cluster.hosts.known_keys import decoded, kind
from kuiper.cluster.hosts.ssh_config import Route

AGENT_SECONDS = 10.0
OPENSSH_KEY = b"openssh-key-v1\0"


@dataclass(frozen=True)
class Fault:
    """A key or an agent of this machine that cannot be used.

    Attributes:
        what: its file.
        wrong: "is encrypted, and ...".
        configured: the spec names it.
    """

    what: str
    wrong: str
    remedy: str
    configured: bool = False


MISSING = "is not there"


@dataclass
class Identities:
    """Keys to try at a host, in this order, and keys that cannot be used.

    Attributes:
        keys: each with its name in messages.
    """

    keys: list[tuple[str, paramiko.PKey]] = field(default_factory=list)
    faults: list[Fault] = field(default_factory=list)
    agent: AgentSSH | None = None

    def close(self) -> None:
        """Close the connection to the agent."""
        if self.agent is not None:
            self.agent._close()


class Agent(AgentSSH):
    """An ssh-agent at any socket; Paramiko's class knows only $SSH_AUTH_SOCK.

    Raises:
        OSError, SSHException: nothing listens there, or it is no agent.
    """

    def __init__(self, path: str) -> None:
        super().__init__()
        connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        connection.settimeout(AGENT_SECONDS)
        try:
            connection.connect(path)
            self._connect(connection)
        except BaseException:
            connection.close()
            raise


def identities(route: Route, configured: str | None) -> Identities:
    """Collect keys: the spec's first, then agent keys that ssh's files name, other agent keys, other files.

    Args:
        configured: the file that the spec names.
    """
    found, held = Identities(), dict[bytes, AgentKey]()
    if route.agent:
        try:
            found.agent = Agent(route.agent)
            held = {key.blob: key for key in found.agent.get_keys()}
        except Exception as error:  # a broken agent must not end this command
            why = getattr(error, "strerror", None) or str(error) or type(error).__name__
            found.faults.append(
                Fault(
                    f"ssh-agent at {route.agent}",
                    f"does not answer: {why}",
                    "start one: eval $(ssh-agent), or unset SSH_AUTH_SOCK",
                )
            )
    first, mine, rest = (list[tuple[str, paramiko.PKey]]() for _ in range(3))
    for name in dict.fromkeys([configured, *route.keys] if configured else route.keys):
        by_agent = held.pop(public(name), None)
        if by_agent is not None:
            (first if name == configured else mine).append((name, by_agent))
            continue
        try:
            (first if name == configured else rest).extend((name, key) for key in load(name))
        except FileNotFoundError:
            if name == configured:
                found.faults.append(Fault(name, MISSING, "give the path of a private key", True))
        except UnusableKey as error:
            found.faults.append(Fault(name, str(error), error.remedy, name == configured))
    left = [] if route.identities_only else sorted(held.values(), key=lambda key: key.inner_key is None)
    others = [
        (f"{key.comment or key.name} of ssh-agent", key) for key in left
    ]  # those that Paramiko cannot read come last
    found.keys = [*first, *mine, *others, *rest]
    return found


class UnusableKey(Exception):
    """A file exists but holds no usable key."""

    def __init__(self, wrong: str, remedy: str) -> None:
        super().__init__(wrong)
        self.remedy = remedy


def load(name: str) -> Iterator[paramiko.PKey]:
    """Load the key of a file: first with the certificate beside it, if there is one, then alone.

    Raises:
        FileNotFoundError: there is no such file.
        UnusableKey: it holds no usable key.
    """
    try:
        data = Path(name).read_bytes()
    except FileNotFoundError:
        raise
    except (OSError, ValueError) as error:
        raise UnusableKey(
            f"cannot be read: {getattr(error, 'strerror', None) or error}",
            "see who owns it and what its permissions are",
        ) from error
    wrong = key_problem(data, name)
    if wrong:
        raise UnusableKey(*wrong)
    try:
        key = paramiko.PKey.from_path(name)
    except Exception as error:  # cryptography and Paramiko raise errors without a common base
        said = str(error).splitlines()[:1] or [type(error).__name__]
        raise UnusableKey(f"cannot be used: {said[0][:200]}", "make another one: ssh-keygen -t ed25519") from error
    if key.public_blob is not None:
        yield key
        key = copy.copy(key)
        key.public_blob = None
    yield key


def key_problem(data: bytes, name: str) -> tuple[str, str] | None:
    """Say why a file holds no usable key, and what to do; None if no problem is known."""
    if data.startswith(b"PuTTY-User-Key-File"):
        return "is in PuTTY's format", f"convert it: puttygen {name} -O private-openssh -o NEW"
    if b"PRIVATE KEY-----" not in data:
        if kind(_second_word(data)):
            return "is a public key, whose private key no ssh-agent holds", "name the private key: the one without .pub"
        return "is no private key", "name a private key, such as ssh-keygen -t ed25519 makes"
    loaded: object = None
    for read in (load_ssh_private_key, load_pem_private_key):
        try:
            loaded = read(data, None)
            break
        except (TypeError, ValueError, UnsupportedAlgorithm) as error:
            if "password" in str(error).lower():
                return "is encrypted, and no ssh-agent holds it", f"ssh-add {name}"
    is_dsa = type(loaded).__name__ == "DSAPrivateKey"  # cryptography warns when that class is imported
    if is_dsa or b"BEGIN DSA" in data or kind(_of_openssh(data)) == "ssh-dss":
        return "is a DSA key, which hosts refuse", "make another one: ssh-keygen -t ed25519"
    if loaded is not None:
        return None
    if kind(_of_openssh(data)).startswith("sk-"):
        return "is of a security key, which only an ssh-agent can use", f"ssh-add {name}"
    return "is damaged, or of a kind that is not read", "make another one: ssh-keygen -t ed25519"


def public(name: str) -> bytes:
    """Read the public key of a file, if that needs no passphrase; else b""."""
    for path in (name, f"{name}.pub"):
        try:
            data = Path(path).read_bytes()
        except (OSError, ValueError):
            continue
        blob = _of_openssh(data) or _second_word(data)
        if kind(blob):
            return blob
    return b""


def _second_word(data: bytes) -> bytes:
    """Decode the key of a public key file, "TYPE KEY COMMENT"; b"" when it is none."""
    words = data.decode(errors="replace").split()
    return decoded(words[1]) if len(words) > 1 else b""


def _of_openssh(data: bytes) -> bytes:
    """Read the public key that OpenSSH writes unencrypted at the head of a private key."""
    lines = data.decode(errors="replace").splitlines()
    if "-----BEGIN OPENSSH PRIVATE KEY-----" not in lines[:1]:
        return b""
    whole = decoded("".join(lines[1:]).partition("-----")[0])
    if not whole.startswith(OPENSSH_KEY):
        return b""
    message = paramiko.Message(whole[len(OPENSSH_KEY) :])
    try:
        for _ in range(3):  # cipher, key derivation and its options
            message.get_binary()
        message.get_int()
        return message.get_binary()
    except Exception:  # truncated
        return b""
