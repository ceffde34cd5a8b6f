"""Graphs that change from step to step: functions of n and the step, which begins at 1."""

from collections.abc import Sequence
from typing import Any

import numpy as np

from kuiper import random, registry
from kuiper.errors import SpecError
from kuiper.topology.exchange import Exchange
from kuiper.topology.mixing import Mixing
from kuiper.topology.offered import call


def one_peer_exponential(nodes: int, step: int) -> Exchange:
    """Node i sends to i + 1 at one step, to i + 2 at the next, then i + 4, ..., modulo n (Ying et al. 2021).

    With n a power of 2 the mean is exact after log2(n) steps.
    """
    if nodes < 2:
        return Exchange(np.empty(0, np.int64), np.empty(0, np.int64))
    i = np.arange(nodes)
    return Exchange.of((i + (1 << (step - 1) % (nodes - 1).bit_length())) % nodes, i)


def matchings(nodes: int, seed: int, step: int) -> Exchange:
    """Pairs of nodes, drawn anew at each step; of an odd number of nodes one stays alone."""
    order = random.permutation(seed, "matching", 0, step, nodes)
    half = nodes // 2
    return Exchange.between_pairs(order[:half], order[half : 2 * half])


def in_turn(nodes: int, seed: int, step: int, graphs: Sequence[Any] = ("ring", "star")) -> Exchange:
    """One graph of a list at each step, and then from the first again.

    Args:
        graphs: names of other topologies, or `{name: {parameter: value}}`.

    Raises:
        SpecError: there is none.
    """
    if not graphs:
        raise SpecError("in_turn.graphs is empty", "name at least one graph: [ring, star]", key="topology")
    function = registry.function(registry.chosen("topology", graphs[(step - 1) % len(graphs)]))
    made = call(function, nodes, seed, step)
    return made.exchange if isinstance(made, Mixing) else made
