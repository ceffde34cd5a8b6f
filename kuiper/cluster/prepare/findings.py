"""Check surveyed hosts against the spec and against each other.

Each check yields findings. `doctor` prints all of them, and `submit` refuses the wrong ones.
"""

import math
import secrets
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Any

from kuiper.agent.cards import has_kernels, visible
from kuiper.agent.protocol import Connected, Listening
from kuiper.agent.pythons import MIN_PYTHON
from kuiper.agent.survey import IMPORT_SECONDS
from kuiper.cluster.hosts.host import Host
from kuiper.cluster.hosts.parallel import MAX_CONCURRENT, combined, in_parallel
from kuiper.cluster.launchers.choice import request_of
from kuiper.cluster.prepare.preflight import space_problem
from kuiper.cluster.prepare.survey import (
    TIMEOUT,
    Facts,
    ask,
    code_folder_name,
    surveyed_host,
)
from kuiper.cluster.prepare.torch_builds import CUDA_BUILDS, cuda_builds, dropped_in
from kuiper.cluster.runs import ledger
from kuiper.cluster.runs.description import submitter_of
from kuiper.errors import ConflictError, HostError, KuiperError
from kuiper.identity.gpus import MASK
from kuiper.results.notes import CPU_FALLBACK, Note
from kuiper.spec.hostnames import is_loopback, not_reached

if TYPE_CHECKING:
    from kuiper.spec.job import Spec

AMPLE_SPACE = 1 << 30
SHARED_HOST = "your job shares this host with that run, and may be slower"
SKEW, MAX_SKEW = 2.0, 86400.0
"""Clock differences in seconds: one to warn about, and one that invalidates a run's certificates."""
MUST_AGREE = {
    "torch": ("wrong", "install the same torch everywhere"),
    "capability": ("warning", "results may differ in the last bits: export ATEN_CPU_CAPABILITY=default"),
}
LISTEN_SECONDS = 60.0
"""Maximum time that the network check listens, per MAX_CONCURRENT hosts."""
FREE_A_PORT = "free one, or give another range: job_conf.ports"


@dataclass(frozen=True)
class Finding:
    """Result of one check on one host.

    Attributes:
        verdict: 'ok', 'warning' (it works, with a drawback) or 'wrong' (a submit is refused or fails).
    """

    host: str
    subject: str
    verdict: str
    detail: str
    remedy: str = ""

    @classmethod
    def of(cls, error: KuiperError, host: str, subject: str) -> Finding:
        """Return an error as a wrong finding."""
        return cls(host, subject, "wrong", error.message.removeprefix(f"{host}: "), error.remedy)

    @property
    def warning(self) -> str | Note:
        """The finding as a line of progress."""
        return f"warning: {self.host}: {self.detail}; {self.remedy}"


class CpuFallback(Finding):
    """A host whose processes will warn that they use the CPU."""

    @property
    def warning(self) -> Note:
        return Note(CPU_FALLBACK, str(super().warning), about=self.host)


def refuse_wrong(findings: Iterable[Finding]) -> None:
    """Raise HostError with all wrong findings, or ConflictError if the server has no free port."""
    if wrong := [each for each in findings if each.verdict == "wrong"]:
        kind = ConflictError if wrong[0].remedy == FREE_A_PORT else HostError
        error = combined([kind(f"{each.host}: {each.detail}", each.remedy) for each in wrong])
        error.hosts = tuple(dict.fromkeys(each.host for each in wrong))
        raise error


def host_findings(spec: Spec, name: str, facts: Facts) -> Iterator[Finding]:
    """Check one host against the spec."""
    finding = partial(Finding, name)
    yield finding("login", "ok", f"{facts['user']}, {facts['cores']} cores, {facts['machine']}")
    yield _python(spec, name, facts)
    if spec.needs_torch:
        yield from _engine_findings(name, facts)
    yield from _gpus(spec, name, facts)
    yield from queue_findings(spec, name, facts)
    yield _disk(spec, name, facts)
    live = facts.get("live", {})
    orphans = sorted(live.keys() - {job.run_id for job in ledger.of_names([spec.job_name])}) if live else []
    submitters = facts.get("submitters", {})
    for run_id in orphans:
        running = f"{spec.job_name} {run_id} is still running"
        if submitters.get(run_id) == submitter_of(spec.path):
            pids = " ".join(map(str, live[run_id]))
            remedy = f"to end it, run `kuiper stop {spec.path.name}`, or `kill {pids}` on that host"
            yield finding("orphans", "warning", f"{running}, but has no run directory on this machine", remedy)
        else:
            detail = f"{running}, submitted from {submitters.get(run_id) or 'another machine or folder'}"
            yield finding("orphans", "warning", detail, SHARED_HOST)
    for run_id in (run_id for run_id in facts["runs"] if run_id not in orphans):
        if job := next((job for job in ledger.jobs(run_id) if not job.found), None):
            owner = f"job {job.job_name} of {job.project.folder}"
            remedy = f"if they are no longer needed, run `kuiper stop {run_id}`"
        else:
            submitter, remedy = submitters.get(run_id), SHARED_HOST
            owner = f"submitted from {submitter}" if submitter else "not submitted from this machine"
        yield finding("runs", "warning", f"processes of {run_id} ({owner}) are alive", remedy)
    if abs(facts["skew"]) > SKEW + facts["asked"]:
        verdict = "wrong" if abs(facts["skew"]) > MAX_SKEW else "warning"
        remedy = "logs of several hosts are merged by time: set the clocks with NTP"
        yield finding("clock", verdict, f"is {facts['skew']:+.1f} s from this machine's", remedy)


def _python(spec: Spec, name: str, facts: Facts) -> Finding:
    """Check that a host has a Python for kuiper's own process. A script may use an older one beside it."""
    detail, suitable = f"{facts['executable']} is {facts['python']}", facts["suitable"]
    if suitable == facts["executable"]:
        return Finding(name, "python", "ok", detail)
    if suitable and not spec.needs_torch:
        return Finding(name, "python", "ok", f"{detail}; kuiper itself uses {suitable}")
    other = f"give the host `python: {suitable}`" if suitable else "install one there with uv, pyenv or conda"
    detail += f", and kuiper needs Python {'.'.join(map(str, MIN_PYTHON))} or newer"
    return Finding(name, "python", "wrong", detail, f"write `environment: auto` in the spec, or {other}")


def _engine_findings(name: str, facts: Facts) -> Iterator[Finding]:
    """Check that a host has the packages of kuiper's engine."""
    finding, python = partial(Finding, name), facts["executable"]
    yield _torch(name, facts)
    if facts.get("kuiper"):
        remedy = "install kuiper's requirements there"
        yield finding("packages", "wrong", f"{python} cannot import kuiper: {facts['kuiper']}", remedy)


def device_findings(spec: Spec, name: str, facts: Facts) -> Iterator[Finding]:
    """Warn if `device: auto` would use the CPU although the host has an NVIDIA driver, or the job requests GPUs."""
    has_gpus = request_of(spec.launcher).may_have_gpus if spec.launcher else facts.get("nvidia")
    if not has_gpus or not facts["torch"] or not spec.needs_torch:
        return
    imported = "architectures" in facts
    torch, cuda, mask = f"torch {facts['torch']}", facts.get("cuda"), facts.get("gpu_mask")
    nvidia = None if spec.launcher else facts["nvidia"]  # a login node says nothing about the compute nodes
    builds = cuda_builds(nvidia["driver"], nvidia["capabilities"]) if nvidia else ["cu126"]
    install = "update the driver"
    if builds and facts.get("environment"):
        install = f"write `environment: {{torch: {builds[0]}}}`"
    elif builds:
        install = f"run `make install TORCH={builds[0]}` there"
        install += ", or write `environment: auto`" if code_folder_name(spec, name) else ""
    if nvidia and (first := dropped_in(facts["torch"], builds)):
        install = f"install `torch<{first}`, since later releases have no build for this host; then {install}"
    if cuda == "":
        cause, remedy = f"{torch} is built without CUDA", install
    elif not nvidia:
        return
    elif nvidia["capabilities"] and not any(_supports(facts, one) for one in nvidia["capabilities"]):
        cause = f"{torch} for CUDA {cuda} has no kernels for compute capability {nvidia['capabilities'][-1]}"
        remedy = install
    elif imported and facts["gpus"]:
        return
    elif mask is not None and not visible(mask):
        cause, remedy = f"{MASK}={mask} hides all GPUs", "unset or correct that variable"
    elif cuda and int(nvidia["driver"].partition(".")[0]) < (oldest := _oldest_driver(cuda)):
        cause = f"{torch} for CUDA {cuda} needs NVIDIA driver {oldest} or newer, and the host has {nvidia['driver']}"
        remedy = install
    elif facts.get("gpus") == 0 and (imported or not nvidia["capabilities"]):
        cause, remedy = f"{torch} finds no GPU with NVIDIA driver {nvidia['driver']}", "check `nvidia-smi` there"
    else:
        return
    remedy += "; `device: cpu` turns this warning off"
    yield CpuFallback(name, "device", "warning", f"`device: auto` will use the CPU, because {cause}", remedy)


def queue_findings(spec: Spec, name: str, facts: Facts) -> Iterator[Finding]:
    """Warn if the host's queue cannot tell which GPUs are free."""
    if facts.get("smi_fails") and not spec.launcher and spec.job_conf.get("device") != "cpu":
        detail = "nvidia-smi fails, so jobs start without checking that a GPU is free"
        yield Finding(name, "device", "warning", detail, "run `nvidia-smi` there to see why")


def _supports(facts: Facts, capability: float) -> bool:
    """Return False if a host's torch has no kernels for a GPU. Unless it was imported, only its CUDA version tells."""
    if facts.get("architectures"):
        return has_kernels(facts["architectures"], capability)
    cuda = facts.get("cuda") or "unknown"
    _, _, highest = CUDA_BUILDS.get(f"cu{cuda.replace('.', '')}", (0, 0, math.inf))
    return min((low for _, low, _ in _builds_like(cuda)), default=0) <= capability <= highest


def _builds_like(cuda: str) -> list[tuple[int, float, float]]:
    """Return the limits of the builds with the same major version of CUDA."""
    return [limits for build, limits in CUDA_BUILDS.items() if build.startswith(f"cu{cuda.partition('.')[0]}")]


def _oldest_driver(cuda: str) -> int:
    """Return the oldest driver that runs a version of CUDA; 0 if it is not known."""
    return min((driver for driver, *_ in _builds_like(cuda)), default=0)


def node_findings(spec: Spec, name: str, login: Facts, node: Facts) -> Iterator[Finding]:
    """Check a node of a batch scheduler against its login node, `name`, and against the spec."""
    if (python := _python(spec, name, node)).verdict == "wrong":
        yield replace(python, subject="node versions", remedy="load a newer Python in setup_commands")
    if python.verdict == "wrong" or not spec.needs_torch:
        return
    if not node["torch"] or node.get("slow"):
        yield replace(_torch(name, node), subject="node versions")
        return
    there, here = (f"Python {facts['python']}, torch {facts['torch']}" for facts in (node, login))
    if there == here:
        yield Finding(name, "node versions", "ok", there)
    else:
        remedy = "activate one environment on all of them in setup_commands"
        yield Finding(name, "node versions", "warning", f"{there}; on the login node {here}", remedy)
    request = request_of(spec.launcher)
    if request.gpu_per_worker or spec.job_conf.get("device") == "cuda":
        found = f"torch {node['torch']} finds {node['gpus']} in a worker's task"
        if node["gpus"]:
            yield Finding(name, "node gpus", "ok", found)
        else:
            remedy = "install a CUDA build of torch" if request.gpu_per_worker else request.gpu_remedy
            yield Finding(name, "node gpus", "wrong", found, f"{remedy}, or ask for no GPUs")


def _torch(name: str, facts: Facts) -> Finding:
    if facts["torch"] and facts.get("slow"):
        detail = f"{facts['torch']} is installed, but importing it and kuiper takes more than {IMPORT_SECONDS} s"
        return Finding(name, "torch", "warning", detail, "try again, as a first import from a network disk can be slow")
    if facts["torch"]:
        return Finding(name, "torch", "ok", f"{facts['torch']} {facts.get('capability', '')}".rstrip())
    remedy = f"write `environment: auto` in the spec, or run `{facts['executable']} -m pip install .` in a clone of "
    remedy += "kuiper on that host, or choose a Python: "
    remedy += "{host: ..., python: /path/to/python}, or activate an environment in setup_commands"
    return Finding(name, "torch", "wrong", f"{facts['executable']} cannot import torch: {facts['why']}", remedy)


def _gpus(spec: Spec, name: str, facts: Facts) -> Iterator[Finding]:
    wanted, there = _wanted(spec, name), facts.get("gpus")
    if not wanted or spec.launcher:  # a login node needs none
        return
    has, remedy = f"it has {there}", "correct worker_ips, ps_ip or device"
    if (mask := facts.get("gpu_mask")) is not None and (there is None or len(visible(mask)) <= there):
        there = len(visible(mask))
        has, remedy = f"{MASK}={mask} leaves {there}", f"{remedy}: indices count from 0 within {MASK}"
    if there is None:
        return
    missing = [gpu for gpu in wanted if gpu >= there]
    if missing:
        yield Finding(name, "gpus", "wrong", f"there is no GPU {', '.join(map(str, missing))}: {has}", remedy)
    elif (facts["torch"] or "").endswith("+cpu") and spec.needs_torch:
        yield Finding(
            name,
            "gpus",
            "wrong",
            f"torch {facts['torch']} there cannot use GPUs",
            "install a CUDA build of it on every host, or ask for no GPUs in worker_ips",
        )


def _wanted(spec: Spec, name: str) -> list[int]:
    any_one = {0} if spec.job_conf.get("device") == "cuda" else set()
    named = {gpu for entry in (*spec.ps_ip, *spec.worker_ips) if entry.host == name for gpu in entry.gpus}
    return sorted(named or any_one)


def _disk(spec: Spec, name: str, facts: Facts) -> Finding:
    entries = [entry for entry in (*spec.ps_ip, *spec.worker_ips) if entry.host == name]
    wrong = facts["place"] or space_problem(facts["base"], facts["free"], sum(entry.processes for entry in entries))
    if wrong:
        remedy = "free space, or choose an exp_path (on localhost, a log_path) that this user may write to"
        return Finding(name, "disk", "wrong", wrong, remedy)
    verdict = "ok" if facts["free"] >= AMPLE_SPACE else "warning"
    return Finding(name, "disk", verdict, f"{facts['free'] / 1e9:.1f} GB free in {facts['base']}")


def common_findings(surveys: Mapping[str, Facts]) -> Iterator[Finding]:
    """Find hosts whose release of torch or CPU capability differs from that of most hosts."""
    for subject, (verdict, remedy) in MUST_AGREE.items():
        values = {name: str(facts.get(subject)) for name, facts in surveys.items() if facts.get(subject)}
        for name, value in values.items():
            usual = Counter(values.values()).most_common(1)[0][0]
            if value.partition("+")[0] != usual.partition("+")[0]:  # builds such as +cpu and +cu126 may be mixed
                yield Finding(name, subject, verdict, f"is {value}, on other hosts {usual}", remedy)


def network_findings(
    spec: Spec, configs: Sequence[Mapping[str, Any]], surveys: Mapping[str, Facts]
) -> tuple[dict[str, str], list[Finding]]:
    """Check that the surveyed hosts of each job can connect to its server. Jobs on one host contact nothing.

    Returns:
        By the name of a server's host, the address at which all its clients have reached it; and the findings.
    """
    clients: dict[tuple[str, str | None], dict[str, Host]] = {}
    for config in configs:
        server, *others = (process["host"] for process in config["processes"])
        hosts = {name: surveyed_host(spec, name, surveys[name]) for name in dict.fromkeys(others) if name in surveys}
        if server in surveys and hosts.keys() - {server}:
            clients.setdefault((server, config["conf"]["ports"]), {}).update(hosts)
    addresses, findings = {}, []
    for (server, ports), hosts in clients.items():
        from kuiper.cluster.hosts.ssh_config import addresses_of  # imports Paramiko, which local jobs do without

        first: list[Finding] = []
        for address in addresses_of(spec.address(server)):
            found = _connect_all(surveyed_host(spec, server, surveys[server]), address, ports, list(hosts.values()))
            if all(each.verdict == "ok" for each in found):
                addresses[server], first = address, found
                break
            first = first or found
        findings += first
    return addresses, findings


def _connect_all(server: Host, address: str, ports: str | None, clients: Sequence[Host]) -> list[Finding]:
    """Listen on the server's host as a job would, and let every client connect to it at an address."""
    token, seconds = secrets.token_hex(8), LISTEN_SECONDS * math.ceil(len(clients) / MAX_CONCURRENT)
    try:
        listener: Listening = ask(server, ["listen", ports or "", token, str(len(clients)), f"{seconds:g}"], "listen")
    except HostError as error:
        return [Finding.of(error, server.name, "login")]
    if "error" in listener:
        return [Finding(server.name, "server", "wrong", listener["error"], FREE_A_PORT)]
    target = f"{server.name}{'' if address == server.name else f' ({address})'} at port {listener['port']}"

    def connect_from(client: Host) -> Finding:
        try:
            answer: Connected = ask(
                client, ["connect", address, str(listener["port"]), f"{token} {client.name}"], "connect"
            )
        except HostError as failure:
            return Finding.of(failure, client.name, "login")
        if not answer["error"]:
            return Finding(client.name, "server", "ok", f"reaches {target}")
        remedy = not_reached(server.name, answer["name_unknown"])
        if is_loopback(address) and not is_loopback(client.name):
            remedy = f"{address} is a loopback address: write in ps_ip a name or an address that the workers know"
        return Finding(client.name, "server", "wrong", f"does not reach {target}: {answer['error']}", remedy)

    found: list[Finding] = []
    try:
        found = in_parallel(connect_from, clients)
    finally:
        if sum(each.verdict == "ok" for each in found) < len(clients):  # otherwise the listener has ended
            with suppress(HostError):
                server.run(["kill", str(listener["pid"])], TIMEOUT)
    return found
