"""The call of a graph's function, which takes the seed and the step only if it has parameters for them."""

from collections.abc import Callable
from typing import Any

from kuiper._base.signatures import signature
from kuiper.topology.exchange import Exchange
from kuiper.topology.mixing import Mixing
from kuiper.topology.random_graphs import random_regular

Graph = Callable[..., Exchange | Mixing]
"""(nodes, seed, step) -> edges, perhaps with weights."""


def takes(graph: Graph, parameter: str) -> bool:
    """Return True if a graph's function has a parameter that is still open."""
    return parameter in signature(graph).parameters


def changes(graph: Graph) -> bool:
    """Return True if a graph depends on the step."""
    if getattr(graph, "func", graph) is random_regular:
        return bool(signature(graph).parameters["redraw"].default)
    return takes(graph, "step")


def call(graph: Graph, nodes: int, seed: int, step: int) -> Exchange | Mixing:
    """Return the edges of a graph at a step."""
    offered: dict[str, Any] = {"seed": seed, "step": step}
    return graph(nodes, **{name: value for name, value in offered.items() if takes(graph, name)})
