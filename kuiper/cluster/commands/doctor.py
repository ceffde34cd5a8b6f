"""Check the hosts of a spec: every step that `submit` takes before the start is tried and undone."""

from __future__ import annotations

import math
import secrets
import tempfile
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import PurePosixPath
from typing import TYPE_CHECKING, Any

from kuiper.cluster.credentials import secret_values
from kuiper.cluster.hosts.connect import connect
from kuiper.cluster.hosts.parallel import MAX_CONCURRENT
from kuiper.cluster.launchers.choice import launcher_of, use
from kuiper.cluster.paths import absolute
from kuiper.cluster.prepare.code import Snapshot, snapshot_of
from kuiper.cluster.prepare.data import follow_copies
from kuiper.cluster.prepare.findings import Finding, common_findings, dataset_findings, node_findings
from kuiper.cluster.prepare.hosts import Provisioner
from kuiper.cluster.prepare.preflight import REMEDY, folder_problem
from kuiper.cluster.prepare.run_dirs import REMOVE
from kuiper.cluster.prepare.survey import TIMEOUT, Facts, survey
from kuiper.errors import HostError, SpecError
from kuiper.spec.hostnames import LOCAL, not_reached

if TYPE_CHECKING:
    from kuiper.spec.job import Spec

HERE = "this machine"
LISTEN_SECONDS = 60.0
"""Maximum seconds to listen at a port for each 32 hosts; it ends when all have tried."""
CONNECT_SECONDS = 5.0
"""Seconds for which a host tries to connect."""
LISTEN = """
import os, socket, sys, time
both = socket.has_ipv6 and hasattr(socket, "has_dualstack_ipv6") and socket.has_dualstack_ipv6()
listener = socket.socket(socket.AF_INET6 if both else socket.AF_INET)
listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
if both:
    listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
listener.bind(("", int(sys.argv[1])))
listener.listen(64)
listener.settimeout(0.2)
if pid := os.fork():
    print(pid, flush=True)
    os._exit(0)
os.setsid()
for number in range(3):
    os.dup2(os.open(os.devnull, os.O_RDWR), number)
end = time.time() + float(sys.argv[2])
while time.time() < end:
    try:
        listener.accept()[0].close()
    except OSError:
        pass
"""
REACH = """
import socket, sys, time
end = time.time() + float(sys.argv[3])
while True:
    try:
        socket.create_connection((sys.argv[1], int(sys.argv[2])), 2).close()
        break
    except OSError as error:
        if time.time() > end:
            sys.exit(str(error))
    time.sleep(0.2)
"""


def examine(spec: Spec, probe: bool = False) -> list[Finding]:
    """Check every host and this machine; returns the findings, host by host.

    Args:
        probe: also check a node of a batch scheduler, in short jobs.

    Raises:
        SpecError: the spec is wrong.
    """
    from kuiper.config.compose import compose  # Hydra: only those who compose pay for it

    use(spec)
    configs = [compose(one) for one in spec.each()]
    config = configs[0]
    follow_copies(spec, config)
    provisioner = Provisioner(spec, configs)
    hosts = list(dict.fromkeys(entry.host for entry in (*spec.ps_ip, *spec.worker_ips)))
    snapshot = snapshot_of(spec)
    with ThreadPoolExecutor(MAX_CONCURRENT) as pool:
        looked = dict(zip(hosts, pool.map(lambda name: _look(spec, snapshot, name, provisioner), hosts), strict=True))
    facts = {name: seen for name, (seen, _) in looked.items() if seen is not None}
    findings = [one for _, found in looked.values() for one in found]
    findings += common_findings(facts)
    uncopied = {one.host for one in findings if one.subject == "data" and one.verdict != "ok"}
    findings += dataset_findings(spec, config, {name: facts[name]["path"] for name in facts if name not in uncopied})
    findings += _paths(spec, facts)
    findings += [found for name, seen in facts.items() for found in _launcher(spec, config, name, seen, probe)]
    findings += _here(spec)
    return sorted(findings, key=lambda finding: [*hosts, HERE].index(finding.host))


def _look(spec: Spec, snapshot: Snapshot, name: str, provisioner: Provisioner) -> tuple[Facts | None, list[Finding]]:
    """Survey a host and install the code in a temporary folder there, as `submit` would."""
    host = connect(spec.address(name))
    code: PurePosixPath | None = None
    trial: PurePosixPath | None = None
    found: list[Finding] = []
    try:
        facts = provisioner.survey(name)
        if not facts["place"]:
            base = facts["base"] if name != LOCAL else tempfile.gettempdir()  # log_path need not be there yet
            trial = PurePosixPath(base, f".doctor-{secrets.token_hex(4)}")
            found, code = _installed(spec, snapshot, facts, name, trial)
        facts = provisioner.survey(name, thorough=True, code=str(code or ""))
        if not code:
            facts.pop("kuiper", None)
        return facts, [*provisioner.findings(name, facts), *found, *provisioner.data(name, facts)]
    except HostError as error:
        return None, [Finding(name, "login", "wrong", error.message.removeprefix(f"{name}: "), error.remedy)]
    finally:
        if trial is not None:
            with suppress(HostError):
                host.run(["sh", "-c", REMOVE, "sh", str(trial)], TIMEOUT)


def _installed(
    spec: Spec, snapshot: Snapshot, facts: Facts, name: str, trial: PurePosixPath
) -> tuple[list[Finding], PurePosixPath | None]:
    """Install the code in a folder that the caller removes."""
    try:
        snapshot.install(connect(spec.address(name, python=facts["path"])), trial / "code")
    except HostError as error:
        return [Finding(name, "code", "wrong", error.message.removeprefix(f"{name}: "), error.remedy)], None
    return [], trial / "code"


def _launcher(spec: Spec, config: Mapping[str, Any], name: str, facts: Facts, probe: bool) -> list[Finding]:
    """Check what starts the processes from a host, and a node on which it starts them."""
    address = spec.address(name, python=facts["path"])
    try:
        launcher, host = launcher_of(address), connect(address)
        found = [Finding(name, *one) for one in launcher.check(host, config, facts["base"], probe)]
    except HostError as error:
        return [Finding(name, "launcher", "wrong", error.message.removeprefix(f"{name}: "), error.remedy)]
    through = launcher.probe_command(config)
    if not through or "unbuilt" in facts or not any((one.subject, one.verdict) == ("nodes", "ok") for one in found):
        return found
    python = facts["executable"] if "environment" in facts else ""
    try:
        node = survey(spec, host, facts["base"], thorough=True, through=through, agent=facts["path"], python=python)
    except HostError as error:  # the node may have been taken meanwhile
        said = f"not known: {error.message.removeprefix(f'{name}: ')}"
        return [*found, Finding(name, "node versions", "warning", said, error.remedy)]
    return [*found, *node_findings(spec, name, facts, node)]


def _here(spec: Spec) -> Iterator[Finding]:
    """Check this machine: log_path and secrets."""
    wrong = folder_problem(absolute(spec.log_path) / spec.job_name, len(spec.worker_ips))
    if wrong:
        yield Finding(HERE, "log_path", "wrong", wrong, REMEDY)
    try:
        secret_values(spec.secrets)
    except SpecError as error:
        yield Finding(HERE, "secrets", "wrong", error.message, error.remedy)


def _paths(spec: Spec, facts: dict[str, Facts]) -> Iterator[Finding]:
    """Check that the workers' hosts reach a port of the server's host: the first of `ports`, or a random one."""
    server, ports = spec.ps_ip[0].host, spec.job_conf.get("ports")
    others = [name for name in facts if name != server]
    if server not in facts or not others:
        return
    port = str(ports).partition("-")[0] if ports else str(secrets.choice(range(29600, 29650)))
    seconds = LISTEN_SECONDS * math.ceil(len(others) / MAX_CONCURRENT)
    host = connect(spec.address(server))

    def reach(name: str) -> Finding:
        words = [facts[name]["path"], "-I", "-c", REACH, server, port, str(CONNECT_SECONDS)]
        try:
            done = connect(spec.address(name)).run(words, CONNECT_SECONDS + TIMEOUT)
        except HostError as error:
            return Finding(name, "login", "wrong", error.message, error.remedy)
        if done.code == 0:
            return Finding(name, "server", "ok", f"reaches {server} at port {port}")
        return Finding(
            name,
            "server",
            "wrong",
            f"does not reach {server} at port {port}: {done.err.strip()}",
            not_reached(server, done.err),
        )

    try:
        listening = host.run([facts[server]["path"], "-I", "-c", LISTEN, port, str(seconds)], TIMEOUT)
    except HostError as error:
        yield Finding(server, "login", "wrong", error.message, error.remedy)
        return
    if listening.code:
        said = listening.err.strip().splitlines()[-1:]
        yield Finding(
            server,
            "server",
            "wrong",
            f"cannot listen at port {port}: {' '.join(said)}",
            "free it, or give another range: job_conf.ports",
        )
        return
    try:
        with ThreadPoolExecutor(MAX_CONCURRENT) as pool:
            yield from pool.map(reach, others)
    finally:
        with suppress(HostError):
            host.run(["kill", listening.out.split()[-1]], TIMEOUT)
