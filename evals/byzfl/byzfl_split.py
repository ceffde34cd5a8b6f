"""ByzFL's training data. It sets a fifth of MNIST aside for validation, which its heat map of test accuracy ignores.

`validation: 0.2` would leave as many samples, but scoring the held-out fifth takes longer than scoring the test set.
"""

import numpy as np

from kuiper.data.partition import gamma_similarity


def split(labels: np.ndarray, nodes: int, rng: np.random.Generator, *, gamma: float) -> list[np.ndarray]:
    """Return the sample indices of each node: `gamma_similarity` of four fifths of the samples, drawn at random."""
    used = np.sort(rng.permutation(len(labels))[: len(labels) * 4 // 5])
    return [used[part] for part in gamma_similarity(labels[used], nodes, rng, gamma=gamma)]
