"""A rule for rows that hold BatchNorm statistics behind the parameters."""

from operator import itemgetter
from typing import Any

import numpy as np
import torch
from torch import Tensor

from kuiper.aggregation.context import Context
from kuiper.aggregation.gram import combine
from kuiper.aggregation.median import median
from kuiper.aggregation.rule import Rule

_SECOND = {"_name_": "the aggregator of running statistics", "_needs_": {"f": 0, "plus": 1}}


class SplitRule:
    """A rule on the first `parameters` columns, and the median or the mean of the others.

    The others are changes of BatchNorm's running statistics. Their size has nothing to do with that of gradients, so
    they would decide distances between whole rows, and a rule's noise or rescaling can make a variance negative.
    They are not averaged with the rule's own weights either, since an attacker may poison only these columns.
    The plain average averages all columns.

    Args:
        is_robust: True for their coordinate-wise median; False for their mean, with the weights that the rule is given.
        is_outnumbered: True if at least half of the job's nodes may attack, which breaks the median of all rows.
    """

    def __init__(self, rule: Rule, parameters: int, is_robust: bool = True, is_outnumbered: bool = False) -> None:
        self.parameters, self.is_robust = parameters, is_robust
        is_average = rule.conf.get("_target_") == "kuiper.aggregation.average.average" and not rule.pre_confs
        self.is_outnumbered = is_outnumbered and not is_average
        second = rule.copy() if is_average else Rule(_SECOND, f=rule.f, build=lambda _: _median if is_robust else _mean)
        self.rules: tuple[Rule, Rule] = (rule, second)
        self.takes, self.requires = rule.takes, rule.requires
        self.f = rule.f
        self._context = rule.context

    def __str__(self) -> str:
        return str(self.rules[0])

    @property
    def context(self) -> Context:
        """The context of whole rows. The rule gets the parameters' columns of it."""
        return self._context

    @context.setter
    def context(self, context: Context) -> None:
        self._context = context
        self.rules[0].context = context.columns(itemgetter(slice(self.parameters)))

    def __call__(self, rows_nd: Tensor, f: int | None = None, step: int | None = None, **at_node: Any) -> Tensor:
        """Aggregate both parts; arguments and result as of `Rule`. A model or a root is taken from `context`."""
        parameters, buffers = rows_nd.tensor_split((self.parameters,), dim=1)
        result = self.rules[0](parameters, f, step, **at_node)
        if self.is_outnumbered and 2 * (self.f if f is None else f) >= len(buffers):
            buffers = self._most_trusted(buffers, at_node.get("own"))
        return torch.cat([result, self.rules[1](buffers, f, step, weights=self.rules[0].given_weights)])

    def _most_trusted(self, buffers: Tensor, own: int | None) -> Tensor:
        """Return the statistics (m, b) of the root or the trusted row, or else of the rows that have got weight."""
        rule, root = self.rules[0], self.context.root
        if root is not None:
            return root[None, self.parameters :].to(buffers)
        if own is not None or rule.conf.get("_trusts_"):
            return buffers[[rule.conf.get("reference", 0) if own is None else own]]
        accepted = buffers if rule.selected is None else buffers[rule.selected]
        return accepted if len(accepted) else torch.zeros_like(buffers)

    def copy(self, f: int | None = None, step: int | None = None) -> SplitRule:
        """Return a rule that goes on from the same state; see `Rule.copy`."""
        other = SplitRule(self.rules[0].copy(f, step), self.parameters, self.is_robust, self.is_outnumbered)
        other._context = self._context
        return other

    @property
    def state(self) -> dict[str, Tensor]:
        """State of the rule."""
        return self.rules[0].state

    @state.setter
    def state(self, state: dict[str, Tensor]) -> None:
        self.rules[0].state = state

    def parts(self, columns: int) -> list[tuple[Rule, slice]]:
        """Return both rules, each with the columns that it is for."""
        first, second = self.rules
        return [(first, slice(0, self.parameters)), (second, slice(self.parameters, columns))]

    def influence(self, byzantine: list[int]) -> float | None:
        """Influence on the parameters; see `Rule.influence`."""
        return self.rules[0].influence(byzantine)


def _median(rows_nd: Tensor, f: int) -> Tensor:
    """Return the coordinate-wise median, whatever f is."""
    return median(rows_nd, (len(rows_nd) - 1) // 2)


def _mean(rows_nd: Tensor, f: int, weights: np.ndarray | None = None) -> Tensor:
    weights = np.ones(len(rows_nd)) if weights is None else weights.astype(float)
    return combine(rows_nd, weights[None], [weights.sum()])[0]
