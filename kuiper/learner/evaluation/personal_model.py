"""Calls of the user's `personal_model`, which says with which weights a client is scored."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import torch

from kuiper import random
from kuiper._base.scoped import assigned
from kuiper.boundary.functions import PERSONAL_MODEL
from kuiper.boundary.seeding import seeded
from kuiper.errors import SpecError
from kuiper.learner.batches import Batches
from kuiper.learner.evaluation.evaluate import put
from kuiper.learner.flat import FlatModel
from kuiper.learner.pool.tasks import Runner


@contextmanager
def personal_weights(
    model: FlatModel,
    theta: torch.Tensor,
    node: int,
    batches: Batches,
    trusted: list[torch.Tensor],
    keeps_statistics: bool = True,
) -> Iterator[torch.Tensor]:
    """Yield the weights (d,) that `personal_model` makes of theta (d,) for a node; theta in a job without one.

    Until the block ends, the node is the scored one, and the module keeps the function's changes to its attributes and
    frozen tensors.

    Args:
        trusted: batches from which the BatchNorm statistics of theta are re-estimated before the call.
        keeps_statistics: True if BatchNorm statistics that the function has set are not re-estimated in the block.
    """
    function = getattr(model.task, "_personal_model", None)
    layers: list[Any] = model.reestimated
    with model.messages.scoring(node):
        if function is None:
            yield theta
            return
        put(model, theta, batches.data, trusted)
        means = [layer.running_mean.clone() for layer in layers]
        with (
            assigned(model, pool=Runner(), reestimated=layers),  # The pool's workers lack those changes.
            seeded(int(random.keys(batches.seed, PERSONAL_MODEL, node)), gpu=True),
            model.sandbox.undoing(),
        ):
            _call(function, model)
            if keeps_statistics:
                pairs = zip(layers, means, strict=True)
                model.reestimated = [layer for layer, mean in pairs if torch.equal(layer.running_mean, mean)]
            yield model.theta.detach().clone()


def _call(function: Callable[..., Any], model: FlatModel) -> None:
    with torch.enable_grad():
        result = function(model.module)
    if not (result is None or result is model.module):
        remedy = "change `model` in place, for example with load_state_dict, and return nothing"
        raise SpecError(f"returns a {type(result).__name__}, which is not scored", remedy, key=PERSONAL_MODEL)
    with torch.no_grad():
        model.read_tensors(PERSONAL_MODEL)
