"""Measure whom an aggregator rejects, from the weights that it gives to its inputs, and the radii that it uses."""

import numpy as np

from kuiper._base.score import REJECTED
from kuiper.aggregation.rule import Rule
from kuiper.aggregation.split import SplitRule

_ROUNDING = 1e-9


def rejection(
    rule: Rule | SplitRule | None, honest: np.ndarray, own: int | None = None, expected: np.ndarray | None = None
) -> dict[str, float]:
    """Return the percentages of attackers and of honest nodes that the last call of an aggregator rejected.

    An input is rejected by the fraction of its expected weight that it did not get: wholly if its weight is zero, and
    not at all if it has the expected weight or more. A group without inputs is left out.

    Args:
        honest: (n,) mask of the inputs from honest nodes.
        own: the index of an input that the aggregator does not judge, such as the receiver's own.
        expected: (n,) the weights without a defence. By default they are equal.

    Returns:
        An empty dict if the aggregator has no weights.
    """
    weights = getattr(rule.rules[0] if isinstance(rule, SplitRule) else rule, "weights", None)
    if weights is None or len(weights) != len(honest):
        return {}
    expected = np.full(len(honest), 1 / len(honest)) if expected is None else expected
    judged = (np.arange(len(honest)) != own) & (expected > 0)
    lost = np.minimum(1 - weights[judged] / expected[judged], 1)
    lost[lost < _ROUNDING] = 0
    return rejected_percentages(lost, honest[judged])


def radii(rule: Rule | SplitRule | None) -> dict[str, float]:
    """Return the radii that the last call of an aggregator derived from the parameters of its inputs."""
    return getattr(rule.rules[0] if isinstance(rule, SplitRule) else rule, "radii", {})


def rejected_percentages(lost: np.ndarray, honest: np.ndarray) -> dict[str, float]:
    """Return the mean percentage by which attackers and honest nodes were rejected, from a fraction (n,) of each."""
    groups = zip(REJECTED, (~honest, honest), strict=True)
    return {name: 100 * float(lost[group].mean()) for name, group in groups if group.any()}
