"""Byzantine-robust training without a trusted server."""

from kuiper.algorithms.byzantine.byzsgd import ByzSGD
from kuiper.algorithms.byzantine.collectives import Collectives
from kuiper.algorithms.byzantine.learn import Learn

__all__ = ["ByzSGD", "Collectives", "Learn"]
