"""A rule for rows that hold BatchNorm statistics behind the parameters: each part is aggregated by itself."""

from __future__ import annotations

from operator import itemgetter
from typing import Any

import torch
from torch import Tensor

from kuiper._base import user_code
from kuiper.aggregation.context import Context
from kuiper.aggregation.median import median
from kuiper.aggregation.rule import Rule
from kuiper.errors import KuiperError, SpecError

_SECOND = "apart."  # in the names of checkpoints, which runs that are resumed must find again
_MEDIAN = {"_name_": "median", "_needs_": {"f": 0, "plus": 1}}


class SplitRule:
    """A rule on the first `parameters` columns, and once more on the others.

    The others are changes of BatchNorm's running statistics: variances of activations, whose size has
    nothing to do with that of gradients, and which would decide distances between whole rows.

    A rule with `_only_changes_` leaves them to the median: noise or a reversed step can make a variance negative.
    Any other built-in rule is kept within the range of their changes, which FLTrust's rescaling would leave.

    Args:
        by_median: True leaves the other columns to the median for any rule.
    """

    def __init__(self, rule: Rule, parameters: int, by_median: bool = False) -> None:
        self.parameters = parameters
        self.by_median = by_median or bool(rule.conf.get("_only_changes_"))
        second = Rule(_MEDIAN, f=rule.f, build=lambda _: _median) if self.by_median else rule.copy()
        if rule.buffer_layout is not None:
            second.layers, second.reorder = rule.buffer_layout
        self.rules: tuple[Rule, Rule] = (rule, second)
        self.takes, self.requires = rule.takes, rule.requires
        self.f = rule.f
        self._context = rule.context

    def __str__(self) -> str:
        return str(self.rules[0])

    @property
    def context(self) -> Context:
        """The context of whole rows. Each rule gets its own columns of it."""
        return self._context

    @context.setter
    def context(self, context: Context) -> None:
        self._context = context
        for rule, columns in zip(self.rules, (slice(self.parameters), slice(self.parameters, None)), strict=True):
            rule.context = context.columns(itemgetter(columns))

    def __call__(self, rows_nd: Tensor, f: int | None = None, step: int | None = None, **at_node: Any) -> Tensor:
        """Aggregate both parts; arguments and result as of `Rule`. A model or a root is taken from `context`."""
        parameters, buffers = rows_nd.tensor_split((self.parameters,), dim=1)
        first = self.rules[0](parameters, f, step, **at_node)
        try:
            second = self.rules[1](buffers, f, step, **at_node)
        except Exception as error:
            if isinstance(error, KuiperError) or not (key := user_code.failed_key(error)):
                raise
            raise SpecError(
                f"it raised {type(error).__name__} in its second call, which aggregates the {buffers.shape[1]} values "
                f"that follow the parameters, such as BatchNorm's running statistics: {error}",
                "loop over the argument `layers`, which describes the tensors of each call; or add "
                "`_only_changes_: true` to the aggregator, which leaves these values to the median",
                key=key,
            ) from error
        is_built_in = self.rules[1].conf.get("_target_", "").startswith("kuiper.")
        return torch.cat([first, _within_range(second, buffers) if is_built_in else second])

    def copy(self, f: int | None = None, step: int | None = None) -> SplitRule:
        """Return a rule that goes on from the same state; see `Rule.copy`."""
        first, second = self.rules
        other = SplitRule(first, self.parameters, self.by_median)
        other.rules = (first.copy(f, step), second.copy(f, step))
        other.f, other._context = other.rules[0].f, self._context
        return other

    @property
    def state(self) -> dict[str, Tensor]:
        """State of both rules; names of the second have a prefix."""
        first, second = self.rules
        return first.state | {f"{_SECOND}{name}": value for name, value in second.state.items()}

    @state.setter
    def state(self, state: dict[str, Tensor]) -> None:
        first, second = self.rules
        first.state = {name: value for name, value in state.items() if not name.startswith(_SECOND)}
        second.state = {name.removeprefix(_SECOND): value for name, value in state.items() if name.startswith(_SECOND)}

    def parts(self, columns: int) -> list[tuple[Rule, slice]]:
        """Return both rules, each with the columns that it is for."""
        first, second = self.rules
        return [(first, slice(0, self.parameters)), (second, slice(self.parameters, columns))]

    def influence(self, byzantine: list[int]) -> float | None:
        """Influence on the parameters; see `Rule.influence`."""
        return self.rules[0].influence(byzantine)


def _within_range(result_d: Tensor, rows_nd: Tensor) -> Tensor:
    """Clamp the coordinates that lie outside the range of the rows and 0, which is no change, by more than rounding."""
    lowest_d, highest_d = rows_nd.amin(0).clamp(max=0), rows_nd.amax(0).clamp(min=0)
    clamped_d = result_d.clamp(lowest_d, highest_d)
    return torch.where((clamped_d - result_d).abs() > 1e-5 * (highest_d - lowest_d), clamped_d, result_d)


def _median(rows_nd: Tensor, f: int) -> Tensor:
    """Return the coordinate-wise median, also for rules that tolerate a majority of attackers."""
    return median(rows_nd, min(f, (len(rows_nd) - 1) // 2))
