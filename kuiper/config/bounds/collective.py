"""Checks of transport collective."""

from collections import Counter
from typing import Any

from kuiper import registry
from kuiper.spec.job import Spec
from kuiper.spec.problems import Report


def collective(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check that nothing needs less than every row of every process, certificates, or a shared GPU."""
    if conf["transport"] != "collective":
        return
    algorithm, attack = conf["algorithm"], conf["attack"]
    mesh = "or write `transport: mesh`"
    if "collective" not in (algorithm.get("_transports_") or ()):
        report(
            "transport",
            "is collective, which carries only algorithms whose every node sends a row in every step; "
            f"{algorithm['_name_']} is none",
            "write `transport: mesh`",
        )
    members = [*(spec.ps_ip if registry.servers(conf) else ()), *spec.worker_ips]  # an observer is not in the group
    for (host, gpu), count in Counter((entry.host, gpu) for entry in members for gpu in entry.gpus).items():
        if count > 1 and not simulate:
            report(
                "transport",
                f"is collective, and {count} processes share GPU {gpu} of {host}: NCCL needs a GPU for each process",
                f"name a GPU of its own for each in ps_ip and worker_ips, {mesh}",
            )
    for key in ("quorum", "deadline"):
        if conf[key] is not None:
            report(key, f"is {conf[key]}, and transport collective waits for every row", f"leave it out, {mesh}")
    if attack.get("_acts_on_") == "nothing_sent":
        report(
            "attack",
            f"is {attack['_name_']}, and transport collective waits for every row for ever",
            f"choose an attack that sends rows, {mesh}",
        )
    if tolerate := spec.on_failure.get("tolerate"):
        report(
            "transport",
            "is collective, whose group ends with the first process that is lost, and "
            f"on_failure says tolerate: {tolerate}",
            f"leave tolerate out, {mesh}",
        )
    if conf["security"] == "tls" and "security" in spec.job_conf:
        report(
            "security",
            "is tls, and transport collective moves rows unencrypted and unauthenticated "
            "(only the mesh that watches over it has TLS)",
            f"leave it out, {mesh}",
        )
