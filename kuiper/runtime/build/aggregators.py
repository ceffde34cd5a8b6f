"""Build the aggregators and the compressor of a job, which depend on the layout of its updates."""

from collections.abc import Sequence
from functools import partial

import numpy as np

from kuiper import registry
from kuiper._base.attackers import expects_attackers
from kuiper.aggregation.layers import Layout, consecutive_layers
from kuiper.aggregation.rule import Rule
from kuiper.aggregation.split import SplitRule
from kuiper.compression import Compressor, SplitCompressor
from kuiper.config.bounds.own_server import shares_no_weights
from kuiper.config.instantiate import factory
from kuiper.learner import Learner
from kuiper.optim.layout import reorder
from kuiper.runtime.build import own_parts
from kuiper.runtime.build.settings import Settings


def shared_layout(learner: Learner) -> Layout:
    """Return the layout of the shared parameters, with which an update begins."""
    model = learner.model
    shapes = {name: model.slices[name][1] for name in model.trainable if name not in learner.private}
    return Layout(consecutive_layers(shapes), partial(reorder, shapes=list(shapes.values())))


def build_rule(settings: Settings, learner: Learner) -> Rule | SplitRule | None:
    """Build the aggregator with its pre-aggregators. Return None if the algorithm uses none."""
    if "aggregator" not in settings.conf or shares_no_weights(settings.conf["algorithm"]):
        return None
    return _rule(settings, learner, settings.conf["aggregator"], settings.values.pre_aggregator, settings.f)


def build_model_rule(settings: Settings, learner: Learner, rule: Rule | SplitRule | None) -> Rule | SplitRule | None:
    """Build the aggregator for the servers' models: the algorithm's `model_rule`, or `rule` with `f_servers`."""
    own, f = settings.conf["algorithm"].get("model_rule"), registry.f_servers(settings.conf)
    if own is None:
        return None if rule is None else rule.copy(f)
    return _rule(settings, learner, own, [], f)


def _rule(
    settings: Settings, learner: Learner, aggregator: registry.Conf, before: Sequence[registry.Conf], f: int
) -> Rule | SplitRule:
    rule = Rule(aggregator, before, f, settings.seed, partial(factory, allow=settings.allow))
    algorithm = settings.conf["algorithm"]
    if "layers" in rule.requires or "model" in rule.takes or algorithm.get("_sends_models_"):
        rule.layers, rule.reorder = shared_layout(learner)  # It may load a vector into a module.
    if "samples" in rule.requires and algorithm.get("weighting") == "samples":
        rule.node_samples = learner.samples(np.arange(settings.n))
    if learner.size == learner.parameters:
        return rule
    return SplitRule(rule, learner.parameters, expects_attackers(settings.conf), 2 * settings.f >= settings.n)


def build_compressor(settings: Settings, learner: Learner) -> Compressor | None:
    """Build the compressor for the messages of workers or peers. Return None if they are sent uncompressed."""
    if "compressor" not in settings.conf:
        return None
    shapes = [each.shape for name, each in learner.model.trainable.items() if name not in learner.private]
    made = own_parts.compressor(settings.conf["compressor"], settings.allow, settings.seed, shapes)
    split = learner.size > learner.parameters
    return SplitCompressor(made, learner.parameters) if split and made is not None else made
