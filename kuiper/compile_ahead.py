"""Compile kuiper's bytecode and Numba kernels: `python -m kuiper.compile_ahead`, some twenty seconds.

What is not there yet is compiled at its first call; both happen once a machine, as the code is kept on disk. Sorting
networks are compiled for each number of rows, half a second each: those for other numbers than here follow when needed.
"""

import compileall
from pathlib import Path

import numpy as np
import torch

from kuiper import aggregation
from kuiper.aggregation.kernels import layouts
from kuiper.aggregation.kernels.differences import add_differences
from kuiper.aggregation.sums import add_change, partial_sum
from kuiper.attacks import optimal_alie
from kuiper.compression import QSGD

N, F, D = 10, 1, 1 << 16


def compile_kernels() -> None:
    """Call everything once."""
    rows_nd = torch.randn((N, D), generator=torch.Generator().manual_seed(0))
    for name in aggregation.names():
        aggregation.make(name, F)(rows_nd)
    for name in aggregation.pre_names():
        aggregation.make("median", F, pre=name)(rows_nd)
    aggregation.make("krum", F)(rows_nd[:, :N])  # narrow rows have kernels of their own
    optimal_alie(rows_nd[F:], F, rule=aggregation.make("median", F))
    partial_sum(rows_nd, [1.0] * N)
    weight = rows_nd[0].view(-1, 4, 2, 2)
    last = layouts.copy(torch.empty_like(weight, memory_format=torch.channels_last), weight)
    layouts.copy(last, weight, minus=last)
    add_change(weight, last, 1.0, torch.zeros(D, dtype=torch.float64))
    flat, edge = np.zeros(1, np.float32), np.zeros(1, np.int64)
    add_differences(flat, flat, flat, (1, 1, 1), 1, edge, edge, flat, flat[0], flat)
    node = np.arange(1)
    QSGD().decode(QSGD().encode(rows_nd[:1], node, 1), node, 1, D)


def main() -> None:
    """Compile for this installation and its jobs."""
    compileall.compile_dir(Path(__file__).parent, quiet=2)  # an editable installation has no bytecode
    compile_kernels()


if __name__ == "__main__":
    main()
