"""Scoring on more cores than `threads`, in a server or observer that has been given some."""

import os
from collections import deque
from collections.abc import Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from typing import Any

import torch

from kuiper.errors import SpecError
from kuiper.learner.flat import FlatModel
from kuiper.learner.pool.tasks import Runner
from kuiper.tasks._own_step import StepTask

VARIABLE = "KUIPER_SCORE_THREADS"
_STATELESS = ("torch.nn.modules.", "torchvision.", "kuiper.models.")
"""Packages whose layers keep no state between or during forward passes in evaluation mode."""


def forward_all(model: FlatModel, batches: Iterable[tuple[Any, Any]]) -> Iterator[tuple[Any, Any]]:
    """Yield the outputs and targets of each batch, in order.

    Several batches are computed at once if the model allows it. Each has `threads` threads, so the outputs are
    bitwise identical to those of a plain loop.
    """
    forward, threads = partial(_forward, model), torch.get_num_threads()
    workers = _cores(model) // threads
    if workers < 2 or not _is_reentrant(model):
        yield from ((forward(inputs), targets) for inputs, targets in batches)
        return
    pending: deque[tuple[Future[Any], Any]] = deque()
    with ThreadPoolExecutor(workers, "kuiper-score", torch.set_num_threads, (threads,)) as pool:
        for inputs, targets in batches:
            pending.append((pool.submit(forward, inputs), targets))
            if len(pending) > workers:
                outputs, targets = pending.popleft()
                yield outputs.result(), targets
        yield from ((outputs.result(), targets) for outputs, targets in pending)


@torch.no_grad()
def _forward(model: FlatModel, inputs: Any) -> Any:
    return model.task.forward(model.module, inputs)


def scoring_pool(model: FlatModel) -> Runner:
    """Return the model's pool, unless evaluations use the cores through threads."""
    return Runner() if _cores(model) > torch.get_num_threads() else model.pool


@contextmanager
def operator_threads(model: FlatModel) -> Iterator[None]:
    """Give the cores to torch's operators where `forward_all` cannot use them. This may change the last bits."""
    threads, cores = torch.get_num_threads(), _cores(model)
    if cores <= threads or _is_reentrant(model):
        yield
        return
    torch.set_num_threads(cores)
    try:
        yield
    finally:
        torch.set_num_threads(threads)


def _cores(model: FlatModel) -> int:
    text = os.environ.get(VARIABLE) or "1"
    if not text.isdecimal() or int(text) < 1:
        raise SpecError(f"{VARIABLE}: is {text!r}", "set it to a number of cores, or unset it")
    return int(text) if model.theta.is_cpu else 1


def _is_reentrant(model: FlatModel) -> bool:
    """Return True if threads can share the module. Users' code may keep activations in it, or draw random numbers."""
    own = getattr(model.task, "_user_metrics", None)
    return not (isinstance(model.task, StepTask) or (own is not None and own.evaluate)) and all(
        type(layer).__module__.startswith(_STATELESS)
        and not (layer._forward_hooks or layer._forward_pre_hooks or "forward" in vars(layer))
        and not isinstance(layer, torch.nn.FractionalMaxPool2d | torch.nn.FractionalMaxPool3d)  # they always draw
        for layer in model.module.modules()
    )
