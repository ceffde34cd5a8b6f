"""Tells the user how large the states of a process's nodes will become, and warns if they will not fit."""

import logging
import math
import resource
import shutil
from collections.abc import Mapping
from typing import Any

import torch

from kuiper._base.byte_sizes import size_text
from kuiper.agent.survey import memory_limit
from kuiper.algorithms.base import Algorithm
from kuiper.algorithms.federated.clients import Clients
from kuiper.config.bounds.state_size import StateSize, state_size

_NOTABLE_BYTES = 100e6
"""A smaller total is assumed to fit."""
_GROWTH = 1.25
"""The size is checked again once it has grown by this factor."""


def _built_in_bytes(algorithm: Algorithm) -> int:
    """Return the bytes that an algorithm puts into the store for each client."""
    fresh = algorithm.fresh_stored_state() if isinstance(algorithm, Clients) else {}
    return sum(each.nbytes for each in fresh.values())


class StateSizeCheck:
    """The check of a process that trains `hosted` nodes. It begins with the size that trial calls have found."""

    def __init__(self, config: Mapping[str, Any], algorithm: Algorithm, hosted: int) -> None:
        self._config, self._job, self._hosted = config, algorithm.job, hosted
        self._built_in, self._checked = _built_in_bytes(algorithm), 0.0

    def update(self) -> None:
        """Report the size if it is new. Nothing follows a warning."""
        calls, log = self._job.learner.model.node_calls, self._job.recorder.log
        per_node = self._built_in + (calls.states.mean_bytes or calls.trial_bytes)
        if per_node <= _GROWTH * self._checked:
            return
        size = state_size(self._config, self._hosted, per_node)
        self._checked = per_node
        if size.total >= _NOTABLE_BYTES and (shortage := self._shortage(size)):
            logging.getLogger(__name__).warning("the state takes %s, but %s", str(size), shortage)
            self._checked = math.inf
        else:
            log.info("the state takes %s", str(size))

    def _shortage(self, size: StateSize) -> str:
        device, folder = self._job.theta.device, self._job.recorder.metrics.path.parent
        free: float
        if device.type == "cuda":
            free = torch.cuda.get_device_properties(device).total_memory - torch.cuda.memory_allocated(device)
        else:
            free = (memory_limit() or math.inf) - 1024 * resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
        if size.memory > (memory := max(0, free) + self._job.checkpoints.states.in_memory):
            return f"only {size_text(memory)} of memory is left for it on {device}; lower client_state_memory"
        room = shutil.disk_usage(folder).free + sum(each.stat().st_size for each in folder.glob("checkpoint/*.state*"))
        if size.disk > room:
            return f"{folder} has room for only {size_text(room)}; keep less for each node, or use a larger disk"
        return ""
