"""Catching up, for nodes that a quorum has left behind."""

import numpy as np

from kuiper.link import STEP, Gathered


def reached(step: int, gathered: Gathered, own: np.ndarray, f: int) -> int:
    """Return the step that the senders of a gather have all reached; later than `step` for a block that is behind.

    Args:
        own: nodes of the block itself, which do not count.
        f: senders that may lie; of so few `step` is returned.
    """
    if STEP not in gathered.columns:
        return step
    others = gathered.columns[STEP][~np.isin(gathered.nodes, own)]
    return max(step, int(others.min())) if len(others) > f else step
