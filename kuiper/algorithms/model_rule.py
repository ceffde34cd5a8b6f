"""The check that an aggregator which is applied to models returns a model."""

import logging
import math
import warnings
from contextlib import suppress
from typing import Any

import numpy as np
import torch
from torch import Tensor

from kuiper.aggregation.context import Context
from kuiper.aggregation.rule import Rule
from kuiper.aggregation.split import SplitRule
from kuiper.algorithms.parts import JobParts
from kuiper.errors import SpecError

log = logging.getLogger(__name__)

_LARGEST_SCALE = 0.1
"""Of the weights of the trial model. The signs of weights near 1 would pass for the weights themselves."""
_SPREAD = 0.01
"""Of nearly equal models, relative to their weights."""
_NEAR, _NO_MODEL = 0.25, 1 - 1e-6
"""Distances from the model, relative to its norm. The zero vector has a distance of 1."""


def check_model_rule(
    job: JobParts, rule: Rule | SplitRule, count: int, f: int, *, remedy: str, refuses: bool, in_gossip: bool = False
) -> None:
    """Apply copies of an aggregator to copies of a random model, and warn if the result is far from that model.

    Args:
        count, f: the models of one aggregation, and how many of them may be Byzantine.
        refuses: False only warns. It is for the user's subclass of an algorithm, which may use the rule otherwise.
        in_gossip: also pass the receiver's index and the weights of a graph.

    Raises:
        SpecError: the result is no nearer to the model than zero is.
    """
    rule = rule.rules[0] if isinstance(rule, SplitRule) else rule
    theta_d = job.theta[: job.learner.parameters]
    at_node = {"own": 0, "weights": np.full(count, 1 / count)} if in_gossip else {}
    with job.learner.model.node_calls.restoring_globals(job.learner.model.module):
        distance = _distance(rule, theta_d, count, f, at_node) if len(theta_d) else 0.0
    if not distance > _NEAR:
        return
    message = (
        f"is {rule}, and is applied to models: given {count} copies of a model, "
        f"its result differs from that model by {100 * distance:,.0f}% of the model's norm"
    )
    key = "algorithm.model_rule" if rule.conf is not _conf_of(job.rule) else "aggregator"
    is_vote = rule.conf["_target_"] == "kuiper.aggregation.clusters.sign_majority"  # It may have the model's norm.
    if refuses and (is_vote or distance >= _NO_MODEL):
        raise SpecError(message, remedy, key=key)
    log.warning("%s %s; unless that is intended, %s", key, message, remedy)


def _conf_of(rule: Rule | SplitRule | None) -> Any:
    return rule and (rule.rules[0] if isinstance(rule, SplitRule) else rule).conf


def _distance(rule: Rule, theta_d: Tensor, count: int, f: int, at_node: dict[str, Any]) -> float:
    """Return the relative distance of the result from a model of the size of theta; NaN if the rule gives none."""
    generator = torch.Generator().manual_seed(0)
    scale = min(float(theta_d.norm()) / math.sqrt(len(theta_d)), _LARGEST_SCALE) or _LARGEST_SCALE
    model_d = torch.empty(len(theta_d)).normal_(0, scale, generator=generator).to(theta_d)

    def result(models_nd: Tensor) -> Tensor:
        other = rule.copy()
        other.context = Context()
        with suppress(Exception), warnings.catch_warnings(action="ignore"):  # Only real models may fail or warn.
            return other(models_nd, f, 0, **at_node)
        return torch.full_like(model_d, math.nan)

    def distance(result_d: Tensor) -> float:
        return float(torch.dist(result_d, model_d) / model_d.norm())

    if (found := distance(result(model_d.expand(count, -1)))) <= _NEAR:  # These copies take no memory.
        return found
    # A rule may need distances that are not zero, and may add noise. Both calls draw the same noise, which cancels.
    models_nd = torch.empty(count, len(model_d)).normal_(0, _SPREAD * scale, generator=generator).to(model_d)
    models_nd.addr_(models_nd @ model_d, model_d, alpha=-1 / float(model_d @ model_d))  # orthogonal to the model
    models_nd.sub_(models_nd.mean(0)).add_(model_d)
    return distance((result(models_nd.clone()) - result(-models_nd)) / 2)
