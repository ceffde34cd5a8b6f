"""The data that each node sees in the dumbbell experiment of He, Karimireddy & Jaggi (2022).

Their code ends an epoch after 30 batches of 32 and does not reshuffle, so a node trains on 960 samples. The cliques
share no digit. `label_groups` cuts at the middle sample instead, which gives the second clique some fours.
"""

import numpy as np


def cliques(labels: np.ndarray, nodes: int, rng: np.random.Generator, *, iid: bool, samples: int) -> list[np.ndarray]:
    """Return the sample indices of each node."""
    order = rng.permutation(len(labels))
    pools = [order] if iid else [order[labels[order] < 5], order[labels[order] >= 5]]
    return [np.sort(part[:samples]) for pool in pools for part in np.array_split(pool, nodes // len(pools))]
