"""Graphs of the literature, and those of files."""

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import numpy as np

from kuiper.errors import SpecError
from kuiper.files.graphs import read_graph
from kuiper.files.messages import for_key
from kuiper.topology.exchange import Exchange
from kuiper.topology.mixing import Mixing

if TYPE_CHECKING:
    from networkx import Graph

SOCIAL = {"les_miserables": "les_miserables_graph", "davis_women": "davis_southern_women_graph",
          "karate_club": "karate_club_graph", "florentine_families": "florentine_families_graph"}  # fmt: skip
"""Name -> NetworkX's function."""
Edges = Sequence[Sequence[float]]
"""[sender, receiver, weight] of each edge; node numbers are whole."""


def social(nodes: int, name: str = "les_miserables") -> Exchange:
    """Graph of people who met: the 77 of Les Miserables, the 32 women and events of Davis et al. 1941, and others.

    Raises:
        SpecError: the graph has another number of nodes.
    """
    import networkx

    return _numbered(_edges(getattr(networkx, SOCIAL[name])()), nodes, name).exchange


def file(nodes: int, path: str, directed: bool | None = None, edges: Edges | None = None) -> Mixing:
    """A graph from a file, see `read`.

    Args:
        directed: True if rows travel from the first node of an edge to the second only; None as the file says,
            and False for an edge list.
        edges: what `read` has returned for the file; None to read it now.

    Raises:
        SpecError: the file is missing or malformed, or has another number of nodes.
    """
    return _numbered(read(Path(path).expanduser(), directed) if edges is None else edges, nodes, path)


def read(path: Path, directed: bool | None = None) -> Edges:
    """Return the edges of a file in any format that `kuiper.files.graphs.read_graph` reads.

    Nodes are numbered in the order of their names: as numbers, if all are. An edge without a weight has weight 1;
    weights count with `weights: given` only.

    Raises:
        SpecError: the file is missing or malformed.
    """
    with for_key("topology"):
        return _edges(read_graph(path, directed))


def _edges(graph: Graph) -> Edges:
    """Return the edges of a graph whose nodes are numbered in the order of their names, without loops."""
    names = sorted(graph, key=lambda node: (0, int(node), "") if str(node).isdecimal() else (1, 0, str(node)))
    number = {node: index for index, node in enumerate(names)}
    edges = [
        [number[by], number[to], float(weight)] for by, to, weight in graph.edges(data="weight", default=1) if by != to
    ]
    return edges if graph.is_directed() else edges + [[to, by, weight] for by, to, weight in edges]


def _numbered(edges: Edges, nodes: int, name: str) -> Mixing:
    """Return the edges with their weights; SpecError where the graph has another number of nodes."""
    table = np.array(sorted(edges, key=lambda edge: (edge[1], edge[0])), float).reshape(-1, 3)
    count = 1 + int(table[:, :2].max(initial=-1))
    if not count:
        raise SpecError(
            f"{name} has no edge between two nodes", "write a line `sender receiver` for each", key="topology"
        )
    if count != nodes:
        raise SpecError(
            f"{name} has {count} connected nodes, and there are {nodes}",
            f"write `num_workers: {count}`, or `--nodes {count}` behind `topology`",
            key="topology",
        )
    return Mixing(Exchange(table[:, 1].astype(np.int64), table[:, 0].astype(np.int64)), table[:, 2])
