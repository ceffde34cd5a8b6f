"""Compression of rows on their way: pure functions from rows of float32 to bytes, and back.

A channel has a compressor (`kuiper.link.Channel`): its link encodes the rows that are sent, counts their bytes, and
decodes them where they are gathered.
"""

from kuiper.compression.base import Compressor
from kuiper.compression.feedback import ERROR, ErrorFeedback
from kuiper.compression.power_sgd import PowerSGD
from kuiper.compression.power_sgd_all_reduce import AllReducePowerSGD
from kuiper.compression.qsgd import QSGD
from kuiper.compression.random_k import RandomK
from kuiper.compression.rounding import bfloat16, float16, float32
from kuiper.compression.sign_norm import SignNorm
from kuiper.compression.split import SplitCompressor
from kuiper.compression.top_k import TopK

__all__ = [
    "ERROR",
    "QSGD",
    "AllReducePowerSGD",
    "Compressor",
    "ErrorFeedback",
    "PowerSGD",
    "RandomK",
    "SignNorm",
    "SplitCompressor",
    "TopK",
    "bfloat16",
    "float16",
    "float32",
]
