"""Pictures of the graphs of gossip."""

from pathlib import Path
from typing import Any

import numpy as np

from kuiper.analysis.plot import save
from kuiper.analysis.style import COLOURS, GREY, SIZES, styled
from kuiper.topology import Exchange, Topology

_PANELS = 4
"""Steps that are drawn of a graph that changes."""
_SIDE = 4.0  # inches, of a panel
_LABELLED = 60  # nodes up to which each has its number


def draw(topology: Topology, output: Path) -> Path:
    """Draw the nodes and edges of a graph; of one that changes, those of its first steps beside one another.

    Args:
        output: .png, .pdf, .svg or .eps, in a folder that is there.

    Returns:
        `output`.
    """
    from matplotlib.figure import Figure

    steps = range(1, 1 + (_PANELS if topology.changes else 1))
    with styled(SIZES[None]):
        figure = Figure((_SIDE * len(steps), _SIDE), layout="constrained")
        panels = figure.subplots(1, len(steps), squeeze=False)[0]
        for panel, step in zip(panels, steps, strict=True):
            _draw(panel, topology.exchange(step), topology.nodes, circle=topology.changes)
            if topology.changes:
                panel.set_title(f"exchange {step}", color=GREY, fontsize=SIZES[None].font)
    return save(figure, output)


def _draw(panel: Any, exchange: Exchange, nodes: int, circle: bool) -> None:
    import networkx

    both = exchange.mutual
    graph: Any = networkx.Graph() if both else networkx.DiGraph()
    graph.add_nodes_from(range(nodes))
    graph.add_edges_from(zip(exchange.senders.tolist(), exchange.receivers.tolist(), strict=True))
    places = _places(graph, nodes, circle)
    dot = float(np.clip(9000 / nodes, 20, 420))
    networkx.draw_networkx_edges(
        graph, places, ax=panel, edge_color=GREY, width=0.8, alpha=0.7, node_size=dot,
        **({} if both else {"arrowsize": 8, "connectionstyle": "arc3,rad=0.08"}),
    )  # fmt: skip
    networkx.draw_networkx_nodes(graph, places, ax=panel, node_color=COLOURS[0], node_size=dot)
    if nodes <= _LABELLED:
        networkx.draw_networkx_labels(graph, places, ax=panel, font_color="white", font_size=7)
    panel.set_aspect("equal")
    panel.margins(0.08)
    panel.set_axis_off()


def _places(graph: Any, nodes: int, circle: bool) -> Any:
    """Return a point of the plane for each node: on a circle, or by the lengths of the paths between them."""
    import networkx

    around = networkx.circular_layout(graph)
    if circle or nodes < 3 or graph.number_of_edges() > nodes * nodes / 4:
        return around
    return networkx.kamada_kawai_layout(graph.to_undirected(), pos=around)
