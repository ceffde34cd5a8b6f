"""Evaluation at given amounts of time or traffic (`eval_at_time`, `eval_at_bytes`)."""

from collections.abc import Sequence
from typing import Any

import numpy as np
import torch

from kuiper.optim import State


class Budgets:
    """Keeps the models of the latest step until the cost of the next step is known.

    The model at a budget is the one after the last step that fits within the budget. That step is only known once the
    next one has exceeded it, so the evaluation happens one step later.

    Args:
        seconds: budgets on the job's clock.
        traffic: budgets in bytes.

    Attributes:
        state: saved in checkpoints. `spent` (2,) holds the seconds and bytes so far; `models` and `nodes` are present
            between `hold` and the next `spend`.
    """

    def __init__(self, seconds: Sequence[float], traffic: Sequence[float]) -> None:
        self._budgets = (seconds, traffic)
        self.state: State = {}

    def __bool__(self) -> bool:
        return any(self._budgets)

    def hold(self, models: torch.Tensor, nodes: np.ndarray | None = None, attached: Any = ()) -> None:
        """Keep one model (d,), or the models (m, d) of `nodes`, from a step that has no regular evaluation."""
        if self:
            self.state["models"] = models.clone()
            if nodes is not None:
                self.state["nodes"] = torch.tensor(nodes)
            if any(sizes := [len(each) for each in attached]):  # the bytes that came with each model
                self.state |= {"attached": torch.tensor(np.concatenate(list(attached))), "sizes": torch.tensor(sizes)}

    def spend(self, clock: float, moved: int) -> State | None:
        """Account for a step that ended at `clock` and moved `moved` bytes.

        Returns:
            The state of the previous step if its models must be evaluated now, otherwise None.
        """
        if not self:
            return None
        previous = self.state
        before = previous["spent"].tolist() if previous else [0.0, 0.0]
        after = [clock, before[1] + moved]
        self.state = {"spent": torch.tensor(after, dtype=torch.float64)}
        exceeded = any(
            low <= budget < high
            for low, high, budgets in zip(before, after, self._budgets, strict=True)
            for budget in budgets
        )
        return previous if exceeded and "models" in previous else None
