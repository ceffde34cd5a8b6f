"""The note of `check` that a job could use NCCL."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from kuiper import registry
from kuiper._base.roles import WORKER
from kuiper.config.compose import problems
from kuiper.spec.job import Spec
from kuiper.spec.launcher_block import gpu_key


def nccl_hint(spec: Spec, config: Mapping[str, Any]) -> list[str]:
    """Return a note if a job without a server names no transport, has a GPU per worker, and is valid with NCCL."""
    conf = config["conf"]
    if "algorithm" not in conf or registry.has_server(conf["algorithm"]) or "transport" in spec.job_conf:
        return []
    places = [(each["host"], each["device"]) for each in config["processes"] if each["role"] == WORKER]
    hosts = [host for host, _ in places]
    named = all(device.startswith("cuda:") or (device == "cuda" and hosts.count(host) == 1) for host, device in places)
    if len(places) < 2 or not (gpu_key(spec.launcher) or (named and len(set(places)) == len(places))):
        return []
    if problems(replace(spec, job_conf={**spec.job_conf, "transport": "collective"})):
        return []
    return [
        "each worker has a GPU of its own, and gradients go through the CPU: "
        "`transport: collective` sends them with NCCL, without encryption"
    ]
