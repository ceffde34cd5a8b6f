"""Host keys: ask hosts for theirs, and accept them."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

from kuiper.cluster.files import locked, make_folder, write_bytes
from kuiper.cluster.hosts import known_keys, openssh
from kuiper.cluster.hosts.login import (
    SSH_ERRORS,
    Login,
    both_failed,
    explain,
    gateway,
    jump_chain,
    jump_host,
    jump_master,
)
from kuiper.cluster.hosts.parallel import try_each
from kuiper.cluster.hosts.ssh_config import Route
from kuiper.cluster.hosts.transport import NoConnection, judge_host_key, presented_key
from kuiper.cluster.paths import known_hosts
from kuiper.errors import HostError, KuiperError
from kuiper.spec.hostnames import LOCAL

if TYPE_CHECKING:
    from kuiper.spec.job import Spec


@dataclass(frozen=True)
class PresentedKey:
    """The host key that a host presents.

    Attributes:
        entry: its name in known_hosts: the host, or [host]:port, or its HostKeyAlias.
        known: 'yes', 'no', 'changed' when another key is on record, or 'revoked'.
        where: the line of known_hosts that decided this, '' for none.
    """

    host: str
    entry: str
    key: bytes
    known: str
    where: str = ""

    @property
    def fingerprint(self) -> str:
        return known_keys.fingerprint(self.key)


def presented_keys(login: Login) -> list[PresentedKey]:
    """Ask a host and its jump hosts for their keys.

    The last key is that of the host, unless a jump host before it is not trusted: the search ends there.

    Raises:
        HostError: one of them cannot be reached.
    """
    route = login.route()
    found: list[PresentedKey] = []
    for each in [*(jump_host(jump) for jump in reversed(jump_chain(route))), login]:
        route = each.route()
        blob = _presented(route)
        said = judge_host_key(route, blob)
        known = "yes" if said.known == "no" and _is_certified(each, route, said) else said.known
        found.append(PresentedKey(each.name, route.names[0], blob, known, said.where))
        if known != "yes":
            break
    return found


def _presented(route: Route) -> bytes:
    """Return a host's key, without logging in: asked through Fabric, or else through ssh.

    For a host that only an open master connection reaches, this is the key or authority that ssh has verified it with.
    """
    try:
        return presented_key(route, gateway(route))
    except HostError as error:
        problem = error
    except SSH_ERRORS as error:
        problem = explain(route, error)[0]
    try:
        if route.ssh and not isinstance(problem, NoConnection):
            return openssh.presented_key(route, jump_master(route))
    except HostError as error:
        problem = both_failed(problem, error)
    try:
        if openssh.Master.of_user(route):
            return openssh.verified_keys(route)[0].blob
    except HostError as error:
        raise both_failed(problem, error) from error
    raise problem


def _is_certified(login: Login, route: Route, said: known_keys.Verdict) -> bool:
    """Tell if a certificate authority on record vouches for a host; only ssh can check that, by logging in."""
    if said.where and route.ssh:
        with suppress(HostError):
            return isinstance(login.connected(), openssh.Master)
    return False


def accept(found: PresentedKey) -> None:
    """Write the key to kuiper's known_hosts; it replaces the host's earlier key of the same type."""
    path = known_hosts()
    make_folder(path.parent)
    with locked(path.with_name("known_hosts.lock")):
        lines = path.read_text(errors="surrogateescape").splitlines() if path.exists() else []
        text = "".join(f"{line}\n" for line in known_keys.with_key(lines, found.entry, found.key))
        write_bytes(path, text.encode(errors="surrogateescape"), 0o600)


def presented_by_all(spec: Spec) -> tuple[list[PresentedKey], list[KuiperError], list[str]]:
    """Ask every host of a spec, including the spares, and its jump hosts for their keys.

    Returns:
        The keys, each once; errors of unreachable hosts, each once; hosts behind a jump host that is not trusted yet.
    """
    spec = spec.with_spares()
    names = list(dict.fromkeys(entry.host for entry in (*spec.ps_ip, *spec.worker_ips) if entry.host != LOCAL))

    def ask(name: str) -> Sequence[PresentedKey]:
        address = spec.address(name)
        return presented_keys(Login.of(address.host, address.user, address.port, address.key))

    answers = dict(zip(names, try_each(ask, names), strict=True))
    keys = [keys for keys in answers.values() if not isinstance(keys, KuiperError)]
    behind = [name for name, keys in answers.items() if not isinstance(keys, KuiperError) and keys[-1].host != name]
    failures = {answer.message: answer for answer in answers.values() if isinstance(answer, KuiperError)}
    each_once = {(one.entry, one.key, one.known): one for each in reversed(keys) for one in reversed(each)}
    return list(reversed(each_once.values())), list(failures.values()), behind
