"""Selectors of the clients that take part in a round."""

from kuiper.selection.random import Random
from kuiper.selection.selector import Selector

__all__ = ["Random", "Selector"]
