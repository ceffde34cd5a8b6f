"""Size limits of graphs, checked before any edge is allocated."""

from kuiper.errors import SpecError

MAX_NODES = 1_000_000
MAX_EDGES = 100_000_000
"""Directed edges; a complete graph of 10,000 nodes fits."""
EDGE_BYTES = 24
"""Sender, receiver and weight."""


def check_size(nodes: int, edges: float = 0) -> None:
    """Raise SpecError if a graph has too many nodes or directed edges."""
    if edges > MAX_EDGES:
        raise SpecError(
            f"its {nodes:,} nodes have {edges:,.0f} directed edges, which need at least "
            f"{edges * EDGE_BYTES / 1e9:,.1f} GB; the limit is {MAX_EDGES:,} edges",
            "use fewer nodes, or a sparse graph such as ring, torus or exponential",
            key="topology",
        )
    if nodes > MAX_NODES:
        raise SpecError(f"it has {nodes:,} nodes; the limit is {MAX_NODES:,}", "use fewer nodes", key="topology")
