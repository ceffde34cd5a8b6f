"""Mean and standard deviation of the honest rows, bit-reproducible.

Dimension letters: h honest rows, d parameters.
"""

import torch
from torch import Tensor

from kuiper.aggregation import batched, kernels
from kuiper.errors import JobFailed


def mean(honest_hd: Tensor) -> Tensor:
    """Mean of the rows, (d,) float64, added in node order.

    Raises:
        JobFailed: there is no honest row.
    """
    return _moments(honest_hd, 1)[0]


def mean_and_deviation(honest_hd: Tensor) -> tuple[Tensor, Tensor]:
    """Mean of the rows, and their standard deviation about it with ddof 1 (zero for one row); (d,) float64 each.

    Raises:
        JobFailed: there is no honest row.
    """
    mean_d, deviation_d = _moments(honest_hd, 2)
    return mean_d, deviation_d


def shifted(mean_d: Tensor, along_d: Tensor, factor: float, dtype: torch.dtype) -> Tensor:
    """Return mean + factor along, of vectors (d,) float64, in a dtype."""
    return (factor * along_d).add_(mean_d).to(dtype)


def _moments(honest_hd: Tensor, count: int) -> Tensor:
    """Return the first moments, (count, d): one read of the rows on a CPU."""
    if not len(honest_hd):
        raise JobFailed(
            "an omniscient attack found no honest row in the gather",
            "raise the quorum or lower num_byzantine: some honest rows must be among those gathered",
        )
    return (kernels if honest_hd.is_cpu else batched).moments(honest_hd, count)
