"""Compile what rules, attacks and compressors compute with: `python -m kuiper.compile_ahead`, some twenty seconds.

What is not there yet is compiled at its first call; both happen once a machine, as the code is kept on disk. Sorting
networks are compiled for each number of rows, half a second each: those for other numbers than here follow when needed.
"""

from __future__ import annotations

import numpy as np
import torch

from kuiper import aggregation
from kuiper.aggregation.sums import partial_sum
from kuiper.attacks import optimal_alie
from kuiper.compression import QSGD, RandomK, SignNorm, TopK

N, F, D = 10, 1, 1 << 16


def main() -> None:
    """Call everything once."""
    rows_nd = torch.randn((N, D), generator=torch.Generator().manual_seed(0))
    for name in aggregation.names():
        aggregation.make(name, F)(rows_nd)
    for name in aggregation.pre_names():
        aggregation.make("median", F, pre=name)(rows_nd)
    aggregation.make("krum", F)(rows_nd[:, :N])  # narrow rows have kernels of their own
    optimal_alie(rows_nd[F:], F, rule=aggregation.make("median", F))
    partial_sum(rows_nd, [1.0] * N)
    node = np.arange(1)
    for compressor in (TopK(), QSGD(), RandomK(), SignNorm()):
        compressor.decode(compressor.encode(rows_nd[:1], node, 1), node, 1, D)


if __name__ == "__main__":
    main()
