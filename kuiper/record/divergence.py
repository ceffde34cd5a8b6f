"""Divergence of a run: the first step at which its loss or its model is no longer usable.

`on_nan` is about rows: a node's row or loss that is not finite is left out, or ends the job, and the run may be
none the worse for it. `on_divergence` is about the run: what is left after that has failed to train.
"""

import math
from collections.abc import Mapping
from typing import Any

from kuiper._base.score.names import NODES_MEAN

FACTOR = 1000.0
"""A loss above so many times the larger of 1 and the first loss counts as diverged."""
REMEDY = (
    "lower optimizer.lr, or warm it up with a schedule; with Byzantine nodes use a robust aggregator; with "
    "row_dtype: float16 use bfloat16, which does not overflow at 65504"
)


class Divergence:
    """Looks at every loss and model of a run, and keeps the first step at which one diverged.

    It stays diverged even if a later loss is small again.

    Attributes:
        step: the first step or round; None while there is none.
        reason: what was seen there, for people.
    """

    def __init__(self) -> None:
        self.step: int | None = None
        self.reason = ""
        self._first: float | None = None
        self._first_of_nodes: float | None = None

    def look(self, step: int, loss: float | None = None, name: str = "training loss", fault: str = "") -> bool:
        """Check the loss and the model of a step.

        Args:
            loss: a mean over honest nodes or test samples; None where there is none. The first one that is
                given is what later ones are compared with.
            name: of the loss.
            fault: what is wrong with the model; "" for nothing.

        Returns:
            True at the first step at which the run diverged, and only then.
        """
        if self.step is not None:
            return False
        if self._first is None:
            self._first = loss
        self.reason = fault or _fault(loss, self._first, name)
        if self.reason:
            self.step = step
        return bool(self.reason)

    def fault_of_nodes(self, scores: Mapping[str, Any]) -> str:
        """Return what is wrong with the clients' mean loss in an evaluation, or "". Own models can diverge alone."""
        loss = scores.get(f"{NODES_MEAN}loss") if scores.get("nodes_scored") else None
        if self._first_of_nodes is None:
            self._first_of_nodes = loss
        return _fault(loss, self._first_of_nodes, "clients' mean test loss")

    def state(self) -> dict[str, Any]:
        """Return the values that a checkpoint keeps."""
        return {"step": self.step, "reason": self.reason, "first": self._first, "first_of_nodes": self._first_of_nodes}

    def resume(self, state: Mapping[str, Any]) -> None:
        """Go on from the values that `state` returned."""
        self.step, self.reason, self._first = state["step"], state["reason"], state["first"]
        self._first_of_nodes = state.get("first_of_nodes")


def _fault(loss: float | None, first: float | None, name: str) -> str:
    if loss is None:
        return ""
    if not math.isfinite(loss):
        return f"the {name} is {loss}"
    first = loss if first is None else first
    if loss > FACTOR * max(1.0, first):
        most = f"{FACTOR:g} times the larger of 1 and the first, {first:.3g}"
        return f"the {name} is {loss:.3g}, more than {most}"
    return ""
