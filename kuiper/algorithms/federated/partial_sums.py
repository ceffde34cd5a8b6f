"""Where updates are only ever added, a process sends the sum over its clients, and holds few updates at once.

The bits are those of single updates, wherever the clients are: see `kuiper.aggregation.sums.partial_sum`.
"""

from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from typing import Any

import numpy as np
import torch

from kuiper._base.memory.buffers import empty, release
from kuiper._base.memory.pieces import is_large
from kuiper.algorithms.local_rounds import Updates
from kuiper.algorithms.parts import JobParts
from kuiper.learner.engines.user import UpdateEngine
from kuiper.link import Gathered, Request
from kuiper.optim.local_dp import LocalPrivacy


def summable[Method: Callable[..., Any]](method: Method) -> Method:
    """Declare that `weights` or `mean_update` works with partial sums. An override without it gets every update.

    Such a `weights` computes each weight from that client's columns alone. Such a `mean_update` reads the updates only
    through `FedAvg.mean_update`, with the weights that it was given.
    """
    vars(method)["summable"] = True
    return method


def only_adds(job: JobParts, hooks: Iterable[Callable[..., Any]], overcommits: bool) -> bool:
    """Return True if updates are only added, and those that are computed all count.

    A rule, a Byzantine client, a compressor, `on_nan`, `central_dp`, a `server_update` and some variants need each
    update by itself. So does the wall clock with more clients than count, or a deadline: each update counts or not,
    whatever process sends it.
    """
    linear = job.averages and all(getattr(each, "summable", False) for each in hooks)
    all_count = job.counts_known or (not overcommits and job.deadline is None)
    unchanged = job.on_nan is None and job.compressor is None and job.central_dp is None
    each_is_read = len(job.byzantine) or (job.own_server and job.own_server.code.update_function)
    return linear and all_count and unchanged and not each_is_read


def warm_up(job: JobParts) -> None:
    """Compile the weighted sum, if the job averages."""
    if job.averages:
        job.learner.weighted_sum(job.theta[None], np.ones(1))


def load_kernel(job: JobParts, sums: bool) -> None:
    """Load the weighted sum, if the server may add single updates."""
    if job.rule is None or (job.averages and not sums):
        job.learner.weighted_sum(job.theta[None], np.ones(1))


def adding_engine(job: JobParts, local_dp: LocalPrivacy, is_read: bool, has_own_weights: bool) -> UpdateEngine | None:
    """Return the engine, if it can add large updates straight from the module to their sum, as nothing reads them."""
    if not (job.learner.model.step.facts.gives_update and job.theta.is_cpu and is_large(job.learner.size)):
        return None
    is_changed = type(local_dp) is not LocalPrivacy or job.row_dtype is not torch.float32
    if is_read or is_changed or has_own_weights:  # Adding an update also loads the weights of the next client.
        return None
    engine = job.learner.pooled.engine
    return engine if isinstance(engine, UpdateEngine) else None


def summed(
    job: JobParts,
    request: Request,
    answer: Callable[[Request], Updates],
    hooks: Iterable[Callable[..., Any]],
    weigh: Callable[[int, Gathered], np.ndarray],
    unit_weight: float,
    engine: UpdateEngine | None,
) -> Updates:
    """Return the weighted sum (1, d) float64 over what the clients of a request send, and their columns (k,).

    Args:
        hooks: the methods of the algorithm that `answer` calls.
        engine: the result of `adding_engine`.
    """
    learner, step = job.learner, request.step
    total = empty((1, learner.size), request.row, torch.float64)
    if engine:
        release()  # the previous model, whose memory no row will use
    total.zero_()
    parts: list[dict[str, np.ndarray]] = []

    def add(nodes: np.ndarray) -> None:  # a function, so that its rows are freed before the next are made
        adding: AbstractContextManager[None] | None = None
        if len(nodes) == 1 and engine:  # A pool may train larger blocks in other processes.
            [weight] = weigh(step, Gathered(nodes, total[:0], {"samples": learner.samples(nodes)}))
            continues = len(parts) + 1 < len(blocks)
            adding = engine.changes.adding_to(total[0], weight / unit_weight, continues)
        with adding or nullcontext():
            rows, columns = answer(replace(request, nodes=nodes))
        if adding is None:
            weights = weigh(step, Gathered(nodes, rows, columns)) / unit_weight
            learner.weighted_sum(rows.to(job.row_dtype), weights, total[0])
        parts.append(columns)

    # A method of the user's may draw random numbers for a whole block.
    is_built_in = all(each.__module__.startswith("kuiper.") for each in hooks)
    blocks = list(learner.blocks(len(request.nodes), widens=is_built_in))
    for block in blocks:
        add(request.nodes[block])
    return total, {name: np.concatenate([part[name] for part in parts]) for name in parts[0]}
