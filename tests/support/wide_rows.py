"""Wide matrices that are hard on floating-point arithmetic."""

from collections.abc import Callable

import numpy as np
import torch

from kuiper import random
from kuiper.aggregation.kernels.inner_products import WIDE

N, F, D = 11, 2, WIDE + 1003


def drawn(d: int = D) -> torch.Tensor:
    """Rows with the same bits on every machine, each of another spread."""
    values = random.uniforms(1, "wide rows", np.arange(N)[:, None], np.arange(d)) - 0.25
    return torch.from_numpy(values * (1 + np.arange(N)[:, None] / 16)).float()


# What is done to the rows, and whether float32 is enough then.
CASES: dict[str, tuple[Callable[[torch.Tensor], object], bool]] = {
    "plain": (lambda rows: None, True),
    "a common offset": (lambda rows: rows.add_(1e4), True),
    "equal attackers": (lambda rows: rows[-F:].copy_(-10 * rows[0]), True),
    "distant attackers": (lambda rows: rows[-F:].mul_(1e12), True),
    "roundings that conspire": (lambda rows: rows.copy_(torch.arange(1, N + 1)[:, None] / 7), True),
    "overflow": (lambda rows: rows[-1].mul_(1e25), False),
    "underflow": (lambda rows: rows.mul_(1e-24), False),
    "nearly equal rows": (lambda rows: rows[-1].copy_(rows[-2])[5].add_(0.1), False),
    "a row near the origin": (lambda rows: rows[-1].mul_(1e-3), False),
}
