"""The table of compressors that the property tests cover."""

import numpy as np

from kuiper.compression import (
    QSGD,
    AllReducePowerSGD,
    Compressor,
    PowerSGD,
    RandomK,
    SignNorm,
    SplitCompressor,
    TopK,
    bfloat16,
    float16,
)

WIDTH, SHAPES = 700, [(20, 30), (20,), (4, 2, 3, 3)]  # 692 parameters, and 8 values behind them
TABLE: dict[str, tuple[Compressor, int]] = {
    "float16": (float16(), 1400),
    "bfloat16": (bfloat16(), 1400),
    "top_k": (TopK(0.1), 70 * 8),
    "random_k": (RandomK(0.1, seed=3), 70 * 4),
    "qsgd": (QSGD(4, 512, seed=3), 2 * 4 + 352),
    "qsgd 2": (QSGD(2, 64, seed=3), 11 * 4 + 176),
    "qsgd 8": (QSGD(8, 1000, seed=3), 4 + 700),
    "sign_norm": (SignNorm(), 4 + 88),
    "power_sgd": (PowerSGD(2, SHAPES, seed=3), 4 * (2 * 50 + 20 + 2 * 22 + 8)),
    "power_sgd_all_reduce": (AllReducePowerSGD(2, SHAPES, seed=3), 4 * (2 * 50 + 20 + 2 * 22 + 8)),
    "split": (SplitCompressor(QSGD(4, 512, seed=3), 692), 2 * 4 + 348 + 8 * 4),
}
"""Compressors, and the bytes of a row of WIDTH values."""
NODES = np.array([1, 4, 5, 9])
