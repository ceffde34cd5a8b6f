"""Build the adversary of a job.

The batches need the adversary, so it is built before the model and the graph. It is told of those once they exist.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

import numpy as np

from kuiper import registry
from kuiper.attacks.adversary import Adversary
from kuiper.boundary.objects import restoring_globals
from kuiper.errors import SpecError
from kuiper.learner import FlatModel, Learner
from kuiper.runtime.build import own_parts
from kuiper.runtime.build.aggregators import build_rule, shared_layout
from kuiper.runtime.build.settings import Settings
from kuiper.topology import Topology
from kuiper.topology.graphs import complete


def build_adversary(settings: Settings) -> Adversary:
    """Build the adversary that controls the Byzantine workers and servers."""
    conf, group = settings.conf, settings.conf["attack"]
    attack = own_parts.attack("attack", conf, settings.allow) if group.get("_target_") else None
    servers = _server_adversary(settings)
    return Adversary(
        settings.byzantine,
        registry.acts_on(group),
        attack,
        settings.seed,
        tolerated=partial(registry.cohort_f, settings.f, settings.n) if conf["algorithm"].get("_cohort_") else None,
        batches=group.get("batches", 0),
        nodes=settings.n,
        servers=servers,
        timing=settings.values.byzantine_timing,
    )


def _server_adversary(settings: Settings) -> Adversary | None:
    values, group = settings.values, settings.values.server_attack
    if not values.num_byzantine_servers:
        return None
    return Adversary(
        settings.byzantine_servers,
        "none" if group is None else registry.acts_on(group),
        own_parts.attack("server_attack", settings.conf, settings.allow) if group and group.get("_target_") else None,
        settings.seed,
        nodes=len(settings.servers),
        publishes=True,
        timing=values.byzantine_timing,
    )


def reveal_updates(settings: Settings, learner: Learner) -> None:
    """Give the learner's adversary the layout of the updates, and the job's aggregator for them."""
    adversary = learner.batches.adversary
    adversary.rule = build_rule(settings, learner)
    adversary.layout = shared_layout(learner) if "model" in adversary.takes else None
    for each in filter(None, (adversary, adversary.servers)):
        each.undoing = partial(_undoing_search, learner.model)


@contextmanager
def _undoing_search(model: FlatModel) -> Iterator[None]:
    """Undo the changes of a block to the user's global variables and files, or raise SpecError if some last."""
    lasting: set[str] = set()
    with restoring_globals(model.node_calls.modules, model.module, lasting):
        yield
    if lasting:
        message = f"it changes {min(lasting)} when the attack tries it, and kuiper cannot undo that"
        raise SpecError(message, "keep such values in its argument `state`", key="aggregator")


def reveal_graph(settings: Settings, adversary: Adversary, graph: Topology | None) -> None:
    """Give the adversary the graph's weights and the cut that honest nodes cross most slowly. None is complete."""

    def sides() -> np.ndarray:
        from kuiper.topology.spectrum import halves  # SciPy is slow to import.

        honest = np.setdiff1d(np.arange(settings.n), settings.byzantine)
        return halves(graph or Topology(complete, settings.n, settings.seed), honest)

    adversary.sides = sides
    if graph is not None and registry.mixes_by_weights(settings.conf):
        period = settings.conf["algorithm"].get("period", 1)
        adversary.edge_weights = lambda step, to, senders: graph.mixing(step // period).of(np.array(to), senders)
