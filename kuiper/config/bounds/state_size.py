"""The memory and disk space that the states of a process's nodes will take."""

import math
from collections.abc import Mapping
from typing import Any, NamedTuple

from kuiper import registry
from kuiper._base.byte_sizes import size_text

_KEPT_CHECKPOINTS = 3


class StateSize(NamedTuple):
    """The number of `nodes` that can train in a job's rounds, and bytes. `disk` includes the checkpoints."""

    nodes: int
    per_node: int
    total: int
    memory: int
    disk: int

    def __str__(self) -> str:
        return (
            f"{size_text(self.per_node)} per node, {size_text(self.total)} for {self.nodes:,} nodes: "
            f"{size_text(self.memory)} in memory and about {size_text(self.disk)} on disk"
        )


def state_size(config: Mapping[str, Any], hosted: int, per_node: int) -> StateSize:
    """Return the sizes for a process of a resolved job that trains `hosted` nodes."""
    conf, algorithm = config["conf"], config["conf"]["algorithm"]
    per_round = conf["num_workers"]
    if cohort := algorithm.get("_cohort_"):
        per_round = math.ceil(algorithm[cohort] * registry.overcommit(conf)) + algorithm.get("concurrency", 0)
    nodes = min(hosted, per_round * (conf["rounds"] or hosted))
    total = nodes * per_node
    memory = int(min(total, conf.get("client_state_memory", math.inf)))
    disk = total - memory
    if registry.keeps_checkpoints(config) or config["job"].get("default_checkpoints"):
        changed = min(1, per_round * (conf["checkpoint_interval"] or 1) / conf["num_workers"])
        calls = per_round * (conf["rounds"] or math.inf)
        disk = round(per_node * min(calls, nodes * (1 + _KEPT_CHECKPOINTS * changed)))
    return StateSize(nodes, per_node, total, memory, disk)
