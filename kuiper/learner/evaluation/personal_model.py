"""Calls of the user's `personal_model`, which says with which weights a client is scored."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import torch

from kuiper import random
from kuiper._base.tensors import in_eval_mode
from kuiper.boundary.functions import PERSONAL_MODEL
from kuiper.boundary.sandbox import sandbox
from kuiper.errors import SpecError
from kuiper.learner.flat import FlatModel
from kuiper.learner.pool.tasks import Runner


@contextmanager
def personal_weights(model: FlatModel, theta: torch.Tensor, node: int, seed: int) -> Iterator[torch.Tensor]:
    """Yield the weights (d,) that `personal_model` makes of theta (d,) for a node; theta in a job without one.

    Until the block ends, the node is the scored one, and the module keeps the function's changes to its attributes and
    frozen tensors.
    """
    function, pool = getattr(model.task, "_personal_model", None), model.pool
    with model.messages.scoring(node):
        if function is None:
            yield theta
            return
        model.load(theta)
        model.reset_statistics()
        model.pool = Runner()  # Its workers lack those changes.
        try:
            with sandbox(model.module, int(random.keys(seed, PERSONAL_MODEL, node))):
                with torch.enable_grad():
                    result = function(in_eval_mode(model.module))
                if not (result is None or result is model.module):
                    remedy = "change `model` in place, for example with load_state_dict, and return nothing"
                    raise SpecError(
                        f"returns a {type(result).__name__}, which is not scored", remedy, key=PERSONAL_MODEL
                    )
                with torch.no_grad():
                    model.read_tensors(PERSONAL_MODEL)
                yield model.theta.detach().clone()
        finally:
            model.pool = pool
