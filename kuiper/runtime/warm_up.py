"""Load libraries and kernels before a wall clock starts, by calling the parts of a job once on random updates.

The choice of a kernel depends on shapes and dtypes, so these are the real ones: the warm-up holds the updates of one
gather, as a step does. `rehearse` leaves out the user's own functions, because they may keep state.
"""

import sys
import warnings
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from typing import Any

import numpy as np
import torch

from kuiper import aggregation
from kuiper._base.memory import buffers
from kuiper._base.memory.pieces import PIECE
from kuiper.aggregation.context import Context
from kuiper.algorithms.base import Algorithm, Gather
from kuiper.attacks.adversary import Adversary
from kuiper.errors import KuiperError
from kuiper.learner.user_code.short_data import succeeds_on_short_data
from kuiper.link import Channel
from kuiper.record.train_clock import TrainClock


def warm_up_training(algorithm: Algorithm) -> None:
    """Make one training call for a node of this process, on short data if the user's step allows that."""
    learner = algorithm.job.learner
    model = learner.model

    def train() -> bool:
        with model.node_calls.restoring_globals(model.module):
            algorithm.warm_up_rows()
        return True

    if len(learner.batches.hosted) and not succeeds_on_short_data(train, model.step.facts.short_lengths):
        train()


def rehearse(conf: Mapping[str, Any], algorithm: Algorithm, adversary: Adversary, nodes: np.ndarray) -> None:
    """Warm up the compressor, the attacks and the aggregators that some nodes use. No state of the job changes."""
    job = algorithm.job
    algorithm.load_kernels(nodes)
    if not len(job.servers) and nodes[0] == job.observer:
        return
    buffers.release()
    for channel in algorithm.channels:
        if channel.compressor and channel.width and _is_built_in(conf["compressor"]):
            _compress(channel, job.theta.device)
    rules = conf.get("aggregator"), conf["algorithm"].get("model_rule"), *(conf["pre_aggregator"] or ())
    if not _is_built_in(conf["attack"], conf["server_attack"]):
        adversary = Adversary(job.nodes[:0])
    for gather in algorithm.typical_gathers(nodes):
        if not _is_built_in(*rules):
            gather = replace(gather, rule=aggregation.make("average"))
        with suppress(KuiperError), warnings.catch_warnings(action="ignore"):  # only real updates may fail or warn
            _aggregate(gather, adversary.of(gather.channel.sender), job.theta.device)
    if len(adversary.estimating(nodes)) and _is_built_in(*rules):
        with suppress(KuiperError):
            adversary.estimated(_random(adversary.batches, job.learner.size, job.theta.device)[None], 1)
    buffers.release()


def _is_built_in(*choices: Mapping[str, Any] | None) -> bool:
    return all(each["_target_"].startswith("kuiper.") for each in choices if each and each.get("_target_"))


def _random(count: int, width: int, device: torch.device) -> torch.Tensor:
    rows, generator = torch.empty(count, width, device=device), torch.Generator()
    for piece in rows.view(-1).split(PIECE):  # the host may have no room for a copy of a GPU's updates
        piece.copy_(torch.empty(len(piece)).uniform_(-1, 1, generator=generator))
    return rows


def _compress(channel: Channel, device: torch.device) -> None:
    node = np.arange(1)
    channel.decoded(channel.encoded(_random(1, channel.width, device), node, 1), node, 1, device)


def _aggregate(gather: Gather, adversary: Adversary, device: torch.device) -> None:
    """Attack and aggregate the messages of one gather."""
    rule, is_omniscient = gather.rule and gather.rule.copy(gather.f), adversary.acts_on in ("gather", "neighbours")
    if not gather.channel.width or not (rule or is_omniscient):
        return
    if rule:
        rule.context = Context()
    if "across" in adversary.takes and adversary.sides:
        adversary.sides()  # imports SciPy
    rows, senders = _random(gather.count, gather.channel.width, device), np.arange(gather.count)
    attackers = senders[:0:-1][: min(len(adversary.byzantine), max(gather.f, 1))]
    adversary = replace(adversary, byzantine=np.sort(attackers), states={}, sides=None)
    rows[-1:] = adversary.leaving(senders[-1:], rows[-1:], 1)
    if is_omniscient:
        adversary.replaced(senders, rows, {}, 1, rule=rule, receiver=0)
    if rule:
        rule(rows, step=1)


@contextmanager
def pausing_for_kernels(clock: TrainClock) -> Iterator[None]:
    """Pause the clock while Numba loads a kernel that no warm-up can foresee, such as one for fewer updates."""
    if clock.virtual or "numba" not in sys.modules:
        yield
        return
    from numba.core import event

    pauses: list[ExitStack] = []

    class Listener(event.Listener):
        def on_start(self, event: Any) -> None:
            pauses.append(ExitStack())
            pauses[-1].enter_context(clock.paused())

        def on_end(self, event: Any) -> None:
            pauses.pop().close()

    with event.install_listener("numba:compiler_lock", Listener()):
        yield
