"""Checks of the processes: their number, device, pool and ports."""

from typing import Any

from kuiper import registry
from kuiper.compat.keys import fixed_pool
from kuiper.spec.job import Spec
from kuiper.spec.launcher_block import gpu_key
from kuiper.spec.problems import Report


def default_device(conf: dict[str, Any]) -> str:
    """The device of processes for which the spec names no GPU; the cores of a pool are no GPU's.

    Runs of older versions, whose configuration has no `device`, used the CPU.
    """
    device = conf.get("device", "cpu")
    return "cpu" if device == "auto" and fixed_pool(conf) else device


def pool(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check that only a simulation on CPU cores has a pool."""
    if fixed_pool(conf) and not simulate:
        report(
            "pool",
            f"is {conf['pool']}, and only a simulation has one: processes are what worker_ips says",
            "leave it out, or run it with --simulate",
        )

    if fixed_pool(conf) and conf["device"] == "cuda":
        report(
            "pool",
            f"is {conf['pool']}, which shares out a simulation's computing to CPU cores, and device is cuda",
            "leave one of the two out",
        )


def device(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check that the device agrees with the GPUs that hosts name or a scheduler gives."""
    named = [entry.host for entry in (*spec.ps_ip, *spec.worker_ips) if entry.gpus]
    if conf["device"] == "cpu" and named and not simulate:
        report(
            "device",
            f"is cpu, and ps_ip or worker_ips name GPUs of {named[0]}",
            "leave device out, or write host:n for n processes without GPUs of their own",
        )
    if (requested := gpu_key(spec.launcher)) and default_device(conf) == "cpu":
        key = "device" if conf["device"] == "cpu" else "pool"
        report(key, f"is {conf[key]}, which uses no GPU, and {requested} is 1", "leave one of the two out")


def ports(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check the range of ports."""
    if conf["ports"] is not None:
        low, high = (int(port) for port in conf["ports"].split("-"))
        if not 1 <= low <= high <= 65535:
            message = f"is {conf['ports']!r}, which is no range within 1-65535"
            report("ports", message, "write a range such as '29600-29650'")


def servers(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check that every process of ps_ip has a server."""
    processes, most = sum(server.processes for server in spec.ps_ip), max(1, registry.servers(conf))
    if not simulate and processes > most:
        several = registry.uses(conf["algorithm"], "servers")
        alone = f"algorithm {conf['algorithm']['_name_']} has one server"
        report(
            "num_servers" if several else "algorithm",
            f"ps_ip starts {processes} processes, and " + (f"num_servers is {most}" if several else alone),
            f"write `num_servers: {processes}`" if several else "name one process in ps_ip: its host alone",
        )


def processes(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check that every process has a node."""
    processes = sum(worker.processes for worker in spec.worker_ips)
    if not simulate and processes > conf["num_workers"]:
        report(
            "num_workers",
            f"is {conf['num_workers']}, and worker_ips start {processes} processes: some would have no node",
            "start fewer processes, or more num_workers",
        )
