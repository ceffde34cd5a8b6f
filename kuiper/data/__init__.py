"""Datasets in memory or on disk, how nodes share them, and live augmentation.

A dataset is a function `name(seed, **params) -> Dataset`, a partition a function
`name(labels, nodes, rng, **params) -> list of index arrays`; each has one yaml in `config/groups`.
"""

from kuiper.data.dataset import IGNORED, Dataset
from kuiper.data.source import Source
from kuiper.data.validation import hold_out

__all__ = ["IGNORED", "Dataset", "Source", "hold_out"]
