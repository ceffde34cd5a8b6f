"""Stable sorting that also treats values as equal where only rounding makes them differ.

Scores are often equal by definition: two rows that are each other's only neighbour have the same Krum score,
mixtures of the same rows the same distance, and clipped rows the same norm. Their rounding errors differ
between processors, and the order must not.
"""

import numpy as np

BITS = 40


def stable_argsort(values: np.ndarray) -> np.ndarray:
    """Indices along the last axis, smallest value first; values equal in their first 40 bits by index.

    Args:
        values: float64, no NaN.
    """
    mantissas, exponents = np.frexp(values)
    rounded = np.ldexp(np.round(np.ldexp(mantissas, BITS)), exponents - BITS)
    return np.argsort(rounded, axis=-1, kind="stable")
