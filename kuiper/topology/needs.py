"""Properties of a topology that methods need, and what to do where one is missing."""

from collections.abc import Sequence

import numpy as np

from kuiper.errors import SpecError
from kuiper.topology.topology import GIVEN, Topology

MEAN, MUTUAL, FIXED, TREE, POSITIVE = "mean", "mutual", "fixed", "tree", "above_minus_third"
"""An exchange keeps the mean of all nodes; rows travel both ways; edges stay as they are; there are no circles; the
eigenvalues of W are above -1/3."""
MEAN_ON_AVERAGE = "mean_on_average"
"""The columns of W sum to 1 on average over the steps, so no node is favoured. For a fixed graph, this is MEAN."""
_STANDARD_ERRORS = 8  # A fair random graph is never that far from its expectation.
_CLOSE, _ROUNDED = 1e-9, 1e-5


def missing(topology: Topology, needs: Sequence[str], method: str) -> tuple[str, str]:
    """Return what a topology lacks for a method, and a remedy; ("", "") if nothing."""
    if topology.is_complete and topology.weights != GIVEN and TREE not in needs:
        return "", ""
    from kuiper.topology.spectrum import parts, smallest_eigenvalue  # SciPy takes a third of a second

    first = topology.exchange(1)
    if FIXED in needs and topology.changes:
        return f"{method} needs edges that stay as they are", "choose ring, torus, exponential or another fixed graph"
    if MUTUAL in needs and not first.mutual:
        return f"{method} needs edges in both directions", "choose an undirected graph, or the algorithm sgp"
    if TREE in needs and len(first.senders) != 2 * (topology.nodes - 1):
        return (
            f"{method} needs a graph without circles, and {topology.nodes} nodes have {len(first.senders) // 2} edges",
            "choose tree, chain or star",
        )
    if topology.weights == GIVEN and (message := _bad_weights(topology)):
        return message, "correct the weights, or write `weights: metropolis`"
    found = parts(topology)
    if found > 1:
        return f"the graph falls into {found} parts, whose nodes never hear of the others", "add edges between them"
    if MEAN in needs and topology.changes and not _keeps_mean(topology) and _keeps_mean_on_average(topology):
        return (
            f"{method} needs weights whose columns sum to 1 at every step, and here they do so only on average",
            "choose `{random_regular: {redraw: true}}` or matchings, or the algorithm d_psgd or sgp",
        )
    if (MEAN in needs and not _keeps_mean(topology)) or (
        MEAN_ON_AVERAGE in needs and not _keeps_mean_on_average(topology)
    ):
        return (
            f"{method} needs weights whose columns sum to 1, and with weights {topology.weights} they do not here",
            "write `weights: metropolis` for an undirected graph, or choose the algorithm sgp",
        )
    if MEAN in needs and MUTUAL in needs and topology.is_inline and not _is_symmetric(topology):
        return f"{method} needs symmetric weights", "correct the weights, or write `weights: metropolis`"
    if POSITIVE in needs and (lowest := smallest_eigenvalue(topology)) <= -1 / 3 + _CLOSE:
        smallest = f"{lowest:.3g}" if lowest < -1 / 3 - _CLOSE else "-1/3"
        return (
            f"{method} needs weights whose eigenvalues are above -1/3, and the smallest is {smallest}",
            "write `weights: lazy`, or choose the algorithm exact_diffusion",
        )
    return "", ""


def require(topology: Topology, needs: Sequence[str], method: str) -> None:
    """Raise SpecError unless a topology is connected and has what a method needs.

    Args:
        needs: of MEAN, MEAN_ON_AVERAGE, MUTUAL, FIXED, TREE, POSITIVE.
        method: named in errors.
    """
    message, remedy = missing(topology, needs, method)
    if message:
        raise SpecError(message, remedy, key="topology")


def _bad_weights(topology: Topology) -> str:
    mixing = topology.mixing(1)
    kept = mixing.kept_by_receivers(np.arange(topology.nodes))
    if (mixing.weights < 0).any() or (kept < -_CLOSE).any():
        worst = int(kept.argmin())
        return f"weights of the edges to node {worst} sum to {1 - kept[worst]:g}, and must be within [0, 1]"
    return ""


def _keeps_mean(topology: Topology) -> bool:
    """True if the columns of W sum to 1: what a node gives away arrives."""
    every = np.arange(topology.nodes)
    mixings = [topology.mixing(step) for step in topology.steps_of_union()]
    return all(
        np.allclose(mixing.kept_by_senders(every), mixing.kept_by_receivers(every), atol=_CLOSE) for mixing in mixings
    )


def _keeps_mean_on_average(topology: Topology) -> bool:
    """Return True if no column sum of W, averaged over many steps, is further from 1 than chance explains."""
    every, steps = np.arange(topology.nodes), topology.steps_of_union()
    mean, square = np.zeros(topology.nodes), 0.0
    for mixing in map(topology.mixing, steps):
        excess = mixing.kept_by_receivers(every) - mixing.kept_by_senders(every)
        mean += excess / len(steps)
        square += np.mean(excess**2) / len(steps)
    standard_error = np.sqrt(max(0.0, square - float(np.mean(mean**2))) / len(steps))
    return bool(np.abs(mean).max() <= _STANDARD_ERRORS * standard_error + _ROUNDED)


def _is_symmetric(topology: Topology) -> bool:
    matrix = topology.mixing(1).matrix(topology.nodes)
    return bool(abs(matrix - matrix.T).max() <= _ROUNDED)
