"""Compare the estimated memory of a job with that of its hosts."""

import json
import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import product
from typing import TYPE_CHECKING, Any

from kuiper._base.grouping import grouped
from kuiper._base.roles import SERVER, WORKER
from kuiper.agent.cards import visible
from kuiper.agent.protocol import Survey
from kuiper.agent.survey import gpus, memory_limit, torch_cuda, torch_installed
from kuiper.cluster.hosts.connect import connect
from kuiper.cluster.launchers.choice import request_of
from kuiper.cluster.launchers.slurm_defaults import defaults, requested_memory
from kuiper.cluster.prepare.findings import Finding
from kuiper.cluster.prepare.trial_build import SOON, build_once
from kuiper.config.bounds.state_size import state_size
from kuiper.config.memory.peaks import Peak, largest_part, peaks, together
from kuiper.config.memory.sizes import Sizes
from kuiper.errors import HostError, SpecError
from kuiper.identity.gpus import MASK, preferred_gpu
from kuiper.kinds import kind_of
from kuiper.kinds.training.data_files import location_of
from kuiper.spec.address import Address
from kuiper.spec.hostnames import LOCAL
from kuiper.spec.launcher_block import cores_needed
from kuiper.spec.schema import InvalidSpec, Problem

if TYPE_CHECKING:
    from kuiper.spec.job import Spec

Config = Mapping[str, Any]
OVERRIDE = "KUIPER_SKIP_MEMORY_CHECK"
PLAUSIBLE_PARAMETERS = 25_000_000
"""A model of unknown size is built before a submit only if one of this size, a ResNet-50, could not fit."""
SMALLEST_GPU = 2 << 30
"""A host is asked for the memory of its GPUs only if a job needs more on all of them together."""
_SETS_SIZES = ("model", "dataset", "client_dataset", "task")
_SMI = ("nvidia-smi", "--query-gpu=memory.total", "--format=csv,noheader,nounits")
_SMI_SECONDS = 20.0


@dataclass
class Capacity:
    """The memory of a host.

    Attributes:
        ram: bytes, with swap and within cgroup limits; None if not known.
        has_gpus: True if `device: auto` may choose a GPU there.
        address: at which to ask for the memory of its GPUs; None to leave that unknown.
        mask: its CUDA_VISIBLE_DEVICES.
    """

    ram: int | None = None
    has_gpus: bool = False
    address: Address | None = None
    mask: str | None = None

    @classmethod
    def of(cls, spec: Spec, address: Address, facts: Survey) -> Capacity:
        """Return the capacity of a host from its survey, which may be empty, or what the spec asks of a scheduler."""
        if spec.launcher:  # the host is only the login node
            request = request_of(spec.launcher)
            return cls(request.ram, request.may_have_gpus)
        if not facts and address.host == LOCAL:
            facts = {"ram": memory_limit(), "gpu_mask": os.environ.get(MASK)}
            facts |= {**torch_installed(), "cuda": torch_cuda()} if gpus() != 0 else {}
        mask, is_cpu_build = facts.get("gpu_mask"), facts.get("cuda") == "" or str(facts.get("torch")).endswith("+cpu")
        has_gpus = (
            (facts.get("gpus", 0) != 0 or bool(facts.get("cards")))
            and not is_cpu_build
            and (mask is None or bool(visible(mask)))
        )
        return cls(facts.get("ram"), has_gpus, address if has_gpus else None, mask)

    @cached_property
    def gpu_sizes(self) -> list[int]:
        """Bytes of each visible GPU; [] if not known. All count as the largest, because CUDA may reorder them."""
        with suppress(HostError, OSError, ValueError):
            if self.address:
                sizes = [int(word) << 20 for word in connect(self.address).run(_SMI, _SMI_SECONDS).out.split()]
                return [max(sizes)] * len(sizes if self.mask is None else visible(self.mask)[: len(sizes)])
        return []


@dataclass(frozen=True)
class _Demand:
    """Processes that share the memory of a host or of a GPU. `available` is 0 if that is not known."""

    place: str
    processes: Sequence[Peak]
    on_gpu: bool
    available: int

    def bytes(self, low: bool = False) -> int:
        return together(self.processes, self.on_gpu, low)

    @property
    def cannot_fit(self) -> bool:
        return self.bytes(low=True) > self.available


def known_capacities(spec: Spec, configs: Sequence[Config]) -> dict[str, Capacity]:
    """Return the capacities that need no survey: of this machine, or of the nodes that a scheduler is asked for."""
    hosts = {process["host"] for config in configs for process in config["processes"]}
    return {name: Capacity.of(spec, spec.address(name), {}) for name in hosts if spec.launcher or name == LOCAL}


def check_memory(
    spec: Spec, configs: Sequence[Config], capacities: Mapping[str, Capacity], measured: Sizes | None = None
) -> list[str]:
    """Refuse jobs that cannot fit even at the low end of the estimate; return a warning if others may not fit.

    Args:
        configs: of the jobs of the spec, in order.
        capacities: by host. Other hosts are not checked.
        measured: sizes of these jobs from a trial build.

    Raises:
        InvalidSpec: a job cannot fit. With OVERRIDE set, that is only a warning.
    """
    if not capacities:
        return []
    warnings, built = [], dict[str, Sizes]()
    for one, config in zip(spec.each(), configs, strict=False):
        if (sizes := measured or kind_of(config).sizes) is None:
            continue
        if sizes.parameters is None and not _overridden():
            sizes = _built_if_needed(one, config, capacities, sizes, built)
        if demand := _worst(one, config, capacities, sizes):
            problem = _problem(one, config, demand, sizes)
            if demand.cannot_fit and not _overridden():
                remedy = f"{problem.remedy}; to start it anyway, set {OVERRIDE}=1"
                raise InvalidSpec([replace(problem, remedy=remedy)])
            warnings.append(f"warning: memory may run out: {problem.key} {problem.message}; {problem.remedy}")
    return warnings[:1]


def slurm_memory_findings(spec: Spec, configs: Sequence[Config]) -> list[Finding]:
    """Warn if a partition's default, or an option in `extra`, gives a process less memory than it needs.

    This is never a refusal, since a site may not enforce the amount. `check_memory` covers launcher.slurm.memory.
    """
    options, host = spec.launcher.get("slurm"), configs[0]["processes"][0]["host"]
    if not options or options["memory"]:
        return []
    if requested := requested_memory(options):
        sources = {"launcher.slurm.extra requests": requested}
    else:
        found = defaults(connect(spec.address(host)), options)
        sources = {f"partition {each.partition} has a default of": each.memory for each in found if each.memory}
    for (source, memory), config in product(sources.items(), configs):
        if not (sizes := kind_of(config).sizes):
            continue
        is_divided = options["pack"] and not options["gpus"]  # An allocation's simulations divide its cores.
        cores = cores_needed(config["conf"]) if is_divided or not options["cpus"] else options["cpus"]
        ram = memory.bytes * (cores if memory.unit == "CPU" else 1)
        capacities = {host: Capacity(ram, request_of(spec.launcher).may_have_gpus)}
        whole = _Demand("one node", _peaks(config, capacities, sizes), False, ram)
        may_share = memory.unit == "Node" and not requested  # Slurm may put all processes on one node.
        demand = whole if may_share else _worst(spec, config, capacities, sizes)
        if demand and demand.bytes() > ram > 0:
            detail = (
                f"memory may run out: {source} {memory}, so {_names(demand.processes)} would get {gigabytes(ram)} "
                f"of the {gigabytes(demand.bytes())} needed"
            )
            action = "raise that option" if requested else "set launcher.slurm.memory, which is per node"
            remedy = f"{action}; the whole job needs about {gigabytes(whole.bytes())}"
            return [Finding(host, "memory", "warning", detail, remedy)]
    return []


def memory_report(spec: Spec, config: Config, capacities: Mapping[str, Capacity], sizes: Sizes) -> dict[str, Any]:
    """Return the estimate for one job as plain data. docs/record.md#memory-estimates describes its keys."""
    found, worst = _peaks(config, capacities, sizes), _worst(spec, config, capacities, sizes)
    return {
        "parameters": sizes.parameters,
        "unknown": [name for name, size in (("model", sizes.parameters), ("dataset", sizes.data)) if size is None],
        "assumed": sorted({part.what for peak in found for part in peak.parts if part.assumed}),
        "processes": [
            {
                "name": peak.name,
                "host": peak.host,
                "bytes": None if sizes.parameters is None else together([peak], False),
                "gpu_bytes": together([peak], True) if peak.on_gpu and sizes.parameters is not None else None,
                "model_copies": round(peak.copies, 1),
                "parts": {part.what: part.bytes for part in peak.parts if part.bytes},
            }
            for peak in found
        ],
        "hosts": [
            {"host": name, "bytes": together(own, False), "available": None if spec.launcher else capacities[name].ram}
            for name, own in grouped(found, lambda peak: peak.host).items()
        ],
        "gpus": [
            {
                "processes": [peak.name for peak in each.processes],
                "bytes": each.bytes(),
                "available": each.available or None,
            }
            for each in _demands(spec, config, capacities, sizes)
            if each.on_gpu and sizes.parameters is not None
        ],
        "state": _largest_state(config, sizes.node_state) if sizes.node_state else None,
        "refused": bool(worst and worst.cannot_fit),
        "problem": str(_problem(spec, config, worst, sizes)) if worst else None,
    }


def _largest_state(config: Config, per_node: int) -> dict[str, int]:
    """Return the `state_size` of the process that trains the most nodes."""
    is_simulated = config["job"]["mode"] == "simulate"
    hosted = config["conf"]["num_workers"] if is_simulated else max(len(one["nodes"]) for one in config["processes"])
    return state_size(config, hosted, per_node)._asdict()


def _peaks(config: Config, capacities: Mapping[str, Capacity], sizes: Sizes) -> list[Peak]:
    """Return the peak of each process; `device: auto` counts as the CPU on a host that is not known to have a GPU."""
    return peaks(config, sizes, {name for name, capacity in capacities.items() if capacity.has_gpus})


def _overridden() -> bool:
    return os.environ.get(OVERRIDE, "") not in ("", "0")


def _built_if_needed(
    spec: Spec, config: Config, capacities: Mapping[str, Capacity], sizes: Sizes, built: dict[str, Sizes]
) -> Sizes:
    """Count the parameters in a trial build if the job holds so many copies that a model of common size cannot fit."""
    conf, plausible = config["conf"], replace(sizes, parameters=PLAUSIBLE_PARAMETERS)
    worst = _worst(spec, config, capacities, plausible)
    if (
        not (worst and worst.cannot_fit) or conf["dataset"].get("download") or conf["model"].get("_requires_")
    ):  # these may download
        return sizes
    key = json.dumps([conf.get(name) for name in _SETS_SIZES])
    if key not in built:
        built[key] = sizes
        with suppress(SpecError):  # it may build only on the hosts
            built[key] = replace(sizes, **build_once(spec, config, SOON, ["model"]).get("sizes", {}))
    return built[key]


def _worst(spec: Spec, config: Config, capacities: Mapping[str, Capacity], sizes: Sizes) -> _Demand | None:
    """Return the demand that exceeds its memory the most; None if all fit."""
    demands = _demands(spec, config, capacities, sizes)
    exceeded = [each for each in demands if each.available and each.bytes() > each.available]
    return max(exceeded, key=lambda each: each.bytes(low=True) / each.available, default=None)


def _demands(spec: Spec, config: Config, capacities: Mapping[str, Capacity], sizes: Sizes) -> Iterator[_Demand]:
    """Yield the demand on each host or compute node, and on each GPU that processes would choose on an idle host."""
    ranks = {process["name"]: rank for rank, process in enumerate(config["processes"])}
    for host, processes in grouped(_peaks(config, capacities, sizes), lambda peak: peak.host).items():
        capacity = capacities.get(host, Capacity())
        gpu_sizes = capacity.gpu_sizes if together(processes, True) > SMALLEST_GPU else []
        nodes: dict[str, list[Peak]] = {}
        cards: dict[int | str, list[Peak]] = {}
        for peak in processes:
            task = _task_of(spec, config, peak.name) if spec.launcher else peak.name
            nodes.setdefault(task if spec.launcher else host, []).append(peak)  # each task may get a node of its own
            if ":" in peak.device:
                cards.setdefault(int(peak.device.removeprefix("cuda:")), []).append(peak)
            elif peak.on_gpu:
                card = preferred_gpu(config["processes"], ranks[peak.name], len(gpu_sizes)) if gpu_sizes else task
                cards.setdefault(card, []).append(peak)
        for own in nodes.values():
            node = f"a compute node ({request_of(spec.launcher).ram_key}) for {_names(own)}"
            yield _Demand(node if spec.launcher else f"host {host}", own, False, capacity.ram or 0)
        for card, own in cards.items():
            gpu = f"GPU {card}" if ":" in own[0].device else f"the GPU of {_names(own)}"
            yield _Demand(f"{gpu} on {host}", own, True, max(gpu_sizes, default=0))


def _task_of(spec: Spec, config: Config, name: str) -> str:
    """Return the process whose scheduler task a process runs beside. Only workers are tasks in a job with GPUs."""
    roles = {process["name"]: process["role"] for process in config["processes"]}
    in_group = config["conf"]["transport"] == "collective" and roles.get(name) == SERVER  # NCCL needs a GPU for it
    if roles.get(name, WORKER) == WORKER or in_group or not request_of(spec.launcher).gpu_per_worker:
        return name
    return str(next((other for other, role in roles.items() if role == WORKER), name))


def _names(processes: Sequence[Peak]) -> str:
    names = [peak.name for peak in processes]
    return ", ".join(names if len(names) < 4 else [*names[:2], f"{len(names) - 2} more"])


def _problem(spec: Spec, config: Config, demand: _Demand, sizes: Sizes) -> Problem:
    part, count = largest_part(demand.processes, demand.on_gpu), len(demand.processes)
    who = f"{count} processes need" if count > 1 else "the job needs" if spec.mode == "simulate" else "it needs"
    needed = f"about {gigabytes(demand.bytes())} (at least {gigabytes(demand.bytes(low=True))})"
    message = (
        f"is {_value(config, part.key)}, and {who} {needed} "
        f"on {demand.place}, which has {gigabytes(demand.available)}; {gigabytes(part.bytes)} of it is {part.what}"
    )
    if sizes.parameters:
        message += f", for a model of {sizes.parameters:,} parameters"
    if spec.cell:
        message += f" (in {spec.cell.name})"
    remedy = part.remedy + (f", or raise {request_of(spec.launcher).ram_key}" if spec.launcher else "")
    if not part.key:
        key = "launcher" if spec.launcher else "worker_ips" if count > 1 else "job_conf"
        return Problem(spec.location(key), key, message, remedy)
    return Problem(location_of(spec, config, part.key), f"job_conf.{part.key}", message, remedy)


def _value(config: Config, key: str) -> str:
    """Return the value of a key of job_conf as text; without a key, the number of processes."""
    if not key:
        return f"a job of {len(config['processes'])} processes" if config["processes"][1:] else "a simulation"
    group, _, parameter = key.partition(".")
    value = config["conf"][group]
    if isinstance(value, Mapping):
        value = value.get(parameter or "_name_")
    return "empty" if value is None else str(value)


def gigabytes(count: float) -> str:
    """Return bytes as text: 0.42 GB, 12.5 GB, 1,200 GB."""
    return f"{count / 1e9:,.{2 if count < 1e10 else 1 if count < 1e11 else 0}f} GB"
