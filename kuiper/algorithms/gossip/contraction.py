"""Gossip with compressed messages.

C is the job's compressor; without one, C(v) = v. One that is unbiased with an error of up to c ||v||^2 is divided by
1 + c: these methods need a contraction.
"""

from typing import Any

import numpy as np
import torch

from kuiper import random
from kuiper.algorithms.gossip.base import GossipMethod
from kuiper.algorithms.parts import JobParts
from kuiper.errors import SpecError


class Compressed(GossipMethod):
    """A method whose nodes take over a part gamma of the difference between compressed messages.

    Args:
        gamma: consensus step size; None for delta / (delta + a (1 - delta)), where delta is the part of a normal row's
            squared norm that C keeps, and a the `caution`. Where C loses much a larger gamma lets the models diverge,
            whatever the learning rate.
    """

    caution = 2.0

    def __init__(self, job: JobParts, *, gamma: float | None = None, **gossip: Any) -> None:
        super().__init__(job, **gossip)
        self.scale, kept = self._contraction()
        if gamma is None and not kept > 0:
            raise SpecError(
                "its error is larger than the vector itself, and this algorithm needs a contraction",
                "scale its result down; an unbiased compressor with relative variance c must be divided by 1 + c",
                key="compressor",
            )
        fitting = kept / (kept + self.caution * (1 - kept))
        self.gamma = float(f"{fitting:.2g}") if gamma is None else gamma  # rounded: the same on every processor

    def _contraction(self) -> tuple[float, float]:
        """Return what C is multiplied by, and the part of a normal row's squared norm that it keeps."""
        compressor, width = self.job.compressor, self.mixed.stop
        if compressor is None or not width:
            return 1.0, 1.0
        scale = 1 / (1 + compressor.distortion(width)) if compressor.unbiased else 1.0
        drawn = random.numpy_generator(self.job.seed, "consensus step size").standard_normal((1, width), np.float32)
        row, node = torch.from_numpy(drawn), np.zeros(1, np.int64)
        lost = row - scale * compressor.decode(compressor.encode(row, node, 1), node, 1, width)
        return scale, 1 - float(lost.double().square().sum() / row.double().square().sum())
