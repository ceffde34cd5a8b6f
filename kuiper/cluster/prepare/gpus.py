"""Tell the queues of the hosts which GPUs a job needs (see agent/admission.py), and how many jobs fit at once."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from kuiper.agent.cards import for_computing, usable
from kuiper.agent.protocol import Card, GpuOrder
from kuiper.cluster.prepare.hosts import PreparedHost
from kuiper.cluster.prepare.memory import Capacity
from kuiper.config.memory.peaks import Peak, peaks, together
from kuiper.config.memory.sizes import sizes_of
from kuiper.errors import SpecError
from kuiper.kinds import kind_of

if TYPE_CHECKING:
    from kuiper.spec.job import Spec

MARGIN = 1.25
"""The factor by which the peak memory of a process may exceed its estimate."""
UNKNOWN_MIB = 1024
"""The claim of a process without an estimate."""
CUDA_LIBRARIES = 1 << 30
"""Host memory that a process on a GPU is assumed to take beyond its estimate, which is for the CPU build of torch."""


def gpu_orders(spec: Spec, config: Mapping[str, Any], hosts: Mapping[str, PreparedHost]) -> dict[str, GpuOrder]:
    """Return the GPU order of each process of a job by name; {} if none of them takes a card that nvidia-smi lists."""
    claims = _claims(spec, config, hosts)
    if not claims:
        return {}
    sizes = kind_of(config).sizes
    shares_cards = (spec.document.data.get("study") or {}).get("parallel")  # The spec of one job has no `study`.
    is_unknown = not (sizes and sizes.parameters is not None) and not shares_cards
    orders: dict[str, GpuOrder] = {}
    for process in config["processes"]:
        index = process["device"].partition(":")[2]
        orders[process["name"]] = {
            "memory": claims.get(process["name"], 0),
            "index": int(index) if index else None,
            "mask": hosts[process["host"]].facts.get("gpu_mask") if spec.setup_commands else None,
            "alone": is_unknown and not index,
            "waits": spec.wait_for_gpus,
            "processes": len(config["processes"]),
        }
        if process["name"] in claims and (count := _count(config, hosts[process["host"]], process["host"])):
            orders[process["name"]]["cards"] = count
    return orders


def jobs_that_fit(spec: Spec, config: Mapping[str, Any], hosts: Mapping[str, PreparedHost]) -> int:
    """Return how many such jobs of one process fit on their host when it is idle; 0 if they use no known GPU."""
    if not _claims(spec, config, hosts):
        return 0
    if kind_of(config).sizes is None:
        name = config["processes"][0]["host"]
        return len(for_computing(_cards(hosts[name]))) // (_count(config, hosts[name], name) or 1)
    for peak in _on_gpus(spec, config, hosts).values():
        host, is_known = hosts[peak.host], sizes_of(config["conf"]).parameters is not None
        fit = sum(
            card["total"] // _claimed(peak) if is_known and card["total"] and not card["contexts"] else 1
            for card in for_computing(_cards(host))
        )
        ram = host.facts.get("ram")
        return max(1, min(fit, int(ram / (MARGIN * together([peak], False) + CUDA_LIBRARIES))) if ram else fit)
    return 0


def _count(config: Mapping[str, Any], host: PreparedHost, name: str) -> int | None:
    """Return `JobKind.cards` for a host.

    Raises:
        SpecError: the host has fewer.
    """
    there = len(for_computing(_cards(host)))
    if (count := kind_of(config).cards(there)) and count > max(there, 1):
        raise SpecError(
            f"is {count}, and {name} has {there}", "ask for fewer, or write `device: cpu`", key="script.gpus"
        )
    return count


def _cards(host: PreparedHost) -> list[Card]:
    return usable(host.facts.get("cards", []), host.facts.get("gpu_mask"))


def _claims(spec: Spec, config: Mapping[str, Any], hosts: Mapping[str, PreparedHost]) -> dict[str, int]:
    """Return the MiB that each process on a card claims, by name."""
    if spec.launcher or not any(map(_cards, hosts.values())):
        return {}
    if kind_of(config).sizes is not None:
        return {name: _claimed(peak) for name, peak in _on_gpus(spec, config, hosts).items()}
    wanting = [process for process in config["processes"] if process["device"] != "cpu"]
    return {each["name"]: UNKNOWN_MIB for each in wanting if each["host"] in hosts and _cards(hosts[each["host"]])}


def _on_gpus(spec: Spec, config: Mapping[str, Any], hosts: Mapping[str, PreparedHost]) -> dict[str, Peak]:
    """Return the peak memory of the processes that take a card, by name. A batch scheduler assigns its own cards."""
    known = {name: host for name, host in hosts.items() if _cards(host) and not spec.launcher}
    if not any(process["host"] in known and process["device"] != "cpu" for process in config["processes"]):
        return {}
    automatic = {name for name, host in known.items() if Capacity.of(spec, host.address, host.facts).has_gpus}
    found = peaks(config, sizes_of(config["conf"]), automatic)
    return {peak.name: peak for peak in found if peak.on_gpu and peak.host in known}


def _claimed(peak: Peak) -> int:
    """Return the MiB that a process claims on its card."""
    return int(MARGIN * together([peak], True)) >> 20
