"""The part of the self-check that needs the last exchange of a round, and therefore a real message from the server."""

import logging
from collections.abc import Callable
from contextlib import suppress

import numpy as np
import torch

from kuiper._base.user_code import trial_calls
from kuiper.algorithms.parts import JobParts
from kuiper.link.gathered import Attached
from kuiper.results.caveats import UNCHECKED
from kuiper.results.notes import first_few

log = logging.getLogger(__name__)

_AGREEMENT = 0.02
"""Two updates are equal if they differ by less than this part of their norm."""


def check_globals(job: JobParts, node: int, attached: Attached | None, train: Callable[[], torch.Tensor]) -> None:
    """Give the run a caveat if a client's update depends on global variables that an earlier call has changed.

    Args:
        attached: has the client's message.
        train: returns its update. The calls get copies of its state, and their effects are undone.
    """
    model = job.learner.model

    def update() -> torch.Tensor:
        with (
            model.step.without_state(is_trial=False, copying=[node]),
            model.step.tally.paused(),
            model.messages.training(np.array([node]), attached),
        ):
            return train().clone()

    if not model.node_calls.can_copy(node):
        return
    with model.node_calls.restoring_globals(model.module) as changed:
        first = update()
    if not changed:
        return
    second = first
    with model.node_calls.restoring_globals(model.module), suppress(Exception), trial_calls():
        update()
        second = update()
    if torch.dist(first, second) > _AGREEMENT * first.norm():
        text = (
            "the last exchange of local_update does not repeat its own result (your code changes "
            f"{first_few(changed)}, which the clients of a process share and no checkpoint holds)"
        )
        log.warning("self_check: %s; keep it in `state`", text)
        job.recorder.set_caveats({UNCHECKED: text})
