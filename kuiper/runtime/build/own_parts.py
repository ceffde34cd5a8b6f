"""Build the selector, the compressor and the server optimizer from targets in plain PyTorch, and check partitions."""

from __future__ import annotations

import inspect
from collections.abc import Sequence
from typing import Any

import numpy as np
import torch

from kuiper.compression import Compressor
from kuiper.compression.codec import CodecCompressor
from kuiper.config.instantiate import factory, offer
from kuiper.errors import SpecError
from kuiper.registry import Conf
from kuiper.selection import Selector
from kuiper.selection.function import FunctionSelector


def selector(conf: Conf, allow: Sequence[str]) -> Selector:
    """Build a selector. An inline function selects the clients itself; any other target returns a `Selector`."""
    make = factory(conf, allow)
    return FunctionSelector(make) if conf.get("_inline_") and not inspect.isclass(make.func) else make()


def compressor(conf: Conf, allow: Sequence[str], seed: int, shapes: list[torch.Size]) -> Compressor | None:
    """Build a compressor for parameters of these shapes; None if its target asks for no compression."""
    offered = {"seed": seed, "shapes": shapes}
    if conf.get("_inline_"):
        offered = {name: value for name, value in offered.items() if name not in conf}
        offered["error_feedback"] = conf.get("error_feedback", False)
    made = offer(factory(conf, allow), **offered)
    if made is not None and not hasattr(made, "row_bytes"):
        made = CodecCompressor(made, seed)
        made.error_feedback = conf.get("error_feedback", False)
    return made


def checked_shards(shards: Any, nodes: int, samples: int) -> list[np.ndarray]:
    """Return the result of a partition as one int64 array of indices per node."""
    if not hasattr(shards, "__len__") or len(shards) != nodes:
        found = f"{len(shards)} shards" if hasattr(shards, "__len__") else type(shards).__name__
        raise SpecError(f"partition: gives {found} for {nodes} nodes", "return one array of indices per node")
    arrays = [np.asarray(shards[node]) for node in range(nodes)]
    for index in (each for each in arrays if each.size):
        if index.ndim != 1 or index.dtype.kind not in "iu" or not 0 <= index.min() <= index.max() < samples:
            raise SpecError(
                f"partition: its indices are {index.dtype}, and not all of 0 to {samples - 1}",
                "return indices of training samples, int64",
            )
    return [each.astype(np.int64, copy=False) for each in arrays]
