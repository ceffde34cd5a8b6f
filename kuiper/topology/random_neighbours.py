"""Directed graphs in which every node draws new neighbours at each step."""

import numpy as np

from kuiper import random
from kuiper.errors import SpecError
from kuiper.topology.exchange import Exchange
from kuiper.topology.limits import check_size


def random_pull(nodes: int, seed: int, step: int, degree: int = 4) -> Exchange:
    """Every node receives from `degree` distinct random others, as in Dis-PFL (Dai et al. 2022).

    Raises:
        SpecError: there are not that many other nodes.
    """
    if degree >= nodes:
        remedy = "lower degree, or raise num_workers"
        raise SpecError(f"its degree is {degree}, but a node has only {nodes - 1} others", remedy, key="topology")
    check_size(nodes, nodes * degree)
    ids = np.arange(nodes)
    draws = random.uniforms(seed, "random neighbours", ids[:, None], step, np.arange(degree))
    picks = np.empty((nodes, degree), np.int64)
    for turn, largest in enumerate(range(nodes - 1 - degree, nodes - 1)):  # Floyd's sampling, for all nodes at once
        pick = (draws[:, turn] * (largest + 1)).astype(np.int64)
        picks[:, turn] = np.where((picks[:, :turn] == pick[:, None]).any(1), largest, pick)
    return Exchange.of(ids.repeat(degree), (picks + (picks >= ids[:, None])).ravel())


def random_push(nodes: int, seed: int, step: int, degree: int = 4) -> Exchange:
    """Every node sends to `degree` distinct random others, as in Epidemic Learning (de Vos et al. 2023)."""
    return random_pull(nodes, seed, step, degree).back
