"""Partitions as `sinfo` describes them, and whether a job fits one; `sbatch` accepts some that can never start."""

from __future__ import annotations

import math
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from kuiper.cluster.hosts.host import Host
from kuiper.cluster.launchers.base import Check
from kuiper.cluster.launchers.slurm_jobs import ask


@dataclass
class Partition:
    """A partition of Slurm.

    Attributes:
        state: up, down, drain or inact.
        limit: longest time of a job, as 1-12:00:00 or infinite.
        usable: nodes that are idle or at work, of all `nodes`.
        gpus: True if a node has one.
    """

    is_default: bool
    state: str
    limit: str
    usable: int = 0
    nodes: int = 0
    gpus: bool = False

    @property
    def seconds(self) -> float:
        """The limit in seconds."""
        parts = re.findall(r"\d+", self.limit)[::-1]
        return sum(int(part) * unit for part, unit in zip(parts, (1, 60, 3600, 86400), strict=False)) or math.inf


def partitions(host: Host) -> dict[str, Partition]:
    """Return the partitions by name.

    Raises:
        HostError: Slurm does not answer.
    """
    found: dict[str, Partition] = {}
    lines = ask(host, "sinfo", "--noheader", "--all", "--format=%P|%a|%l|%F|%G")  # one for each kind of node
    for name, state, limit, busy, idle, nodes, gres in re.findall(
        r"(\S+)\|(\w+)\|(\S+)\|(\d+)/(\d+)/\d+/(\d+)\|(.*)", lines
    ):
        partition = found.setdefault(name.removesuffix("*"), Partition(name.endswith("*"), state, limit))
        partition.usable += int(busy) + int(idle)
        partition.nodes += int(nodes)
        partition.gpus |= "gpu" in gres
    return found


def check_partitions(known: Mapping[str, Partition], options: Mapping[str, Any]) -> list[Check]:
    """Check the partitions that the options of launcher.slurm name, or the default one.

    Only an unknown name is wrong: a QOS may lift a limit, and a site may move a job to another partition.
    """
    default = [name for name, partition in known.items() if partition.is_default]
    names = options["partition"].split(",") if options["partition"] else default
    return [_check(name, known, options) for name in names]


def _check(name: str, known: Mapping[str, Partition], options: Mapping[str, Any]) -> Check:
    if name not in known:
        remedy = f"set launcher.slurm.partition to one of {', '.join(known)}"
        return Check("partition", "wrong", f"there is no partition {name}", remedy)
    partition = known[name]
    said = (
        f"{name} is {partition.state}, {partition.usable} of {partition.nodes} nodes work, time limit {partition.limit}"
    )
    if (options["time"] or 0) > partition.seconds:
        remedy = f"set launcher.slurm.time to {partition.seconds / 60:.0f}m or less; checkpoints carry a job further"
        return Check("partition", "warning", said, remedy)
    if options["gpus"] and not partition.gpus:
        others = ", ".join(other for other in known if known[other].gpus)
        remedy = f"set launcher.slurm.partition to one of {others}" if others else "set launcher.slurm.gpus to 0"
        return Check("partition", "warning", f"{name} has no GPUs", remedy)
    if partition.state != "up" or not partition.usable:
        return Check("partition", "warning", said, "no job starts there now: wait, or choose another partition")
    return Check("partition", "ok", said)
