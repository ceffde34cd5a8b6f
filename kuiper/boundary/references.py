"""Tells whether the user's code has kept a module that kuiper lends to it."""

import sys
from collections.abc import Iterable

import torch
from torch import nn

from kuiper._base.tensors import storage_of


class References:
    """Counts the references to a module's layers and to some of its tensors, including views as in a state dict.

    Attributes:
        parts: those layers and tensors.
    """

    def __init__(self, module: nn.Module, tensors: Iterable[torch.Tensor]) -> None:
        dense = list(filter(storage_of, tensors))
        self.parts = [*module.modules(), *dense]
        self._storages = [each.untyped_storage() for each in dense]  # They keep the handles valid.
        self._handles = [each._cdata for each in self._storages]

    def count(self) -> int:
        return sum(map(sys.getrefcount, self.parts)) + sum(map(torch._C._storage_Use_Count, self._handles))
