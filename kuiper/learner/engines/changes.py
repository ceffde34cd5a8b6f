"""Loads the module before a `local_update` and reads its change afterwards, in few passes over large weights."""

from collections.abc import Iterator
from contextlib import contextmanager

import torch
from torch import Tensor

from kuiper._base.memory.allocator import advise
from kuiper.aggregation.kernels import layouts
from kuiper.aggregation.sums import add_change
from kuiper.learner.flat import FlatModel
from kuiper.optim.layout import from_flat


class Changes:
    """Moves the `bypassed` weights of a model straight between its module and the algorithm's vectors (d,)."""

    def __init__(self, model: FlatModel) -> None:
        self._model = model
        self._weights = [(model.trainable[name], span) for name, span in model.bypassed.items()]
        self._sum: tuple[Tensor, float, bool] | None = None
        self._loaded: Tensor | None = None

    def release(self) -> None:
        """Free the parts of the model's theta that training does not use. An evaluation fills them again."""
        for _, span in self._weights:
            advise(self._model.theta[span], "MADV_DONTNEED")

    def load(self, first: Tensor) -> None:
        """Give the module the values `first`."""
        for parameter, span in self._weights if first is not self._loaded else ():
            layouts.copy(parameter.detach(), from_flat(first[span], parameter.shape))
        self._loaded, self._addresses = None, [parameter.data_ptr() for parameter, _ in self._weights]
        self._model.load(first, bypass=True)

    def read_back(self) -> None:
        """Take the result of a call. It may have assigned `.data` from an object whose changes will be undone."""
        self._model.read_back(bypass=True)
        for (parameter, _), address in zip(self._weights, self._addresses, strict=True):
            if parameter.data_ptr() != address or parameter.dtype is not torch.float32:
                parameter.data = parameter.detach().to(torch.float32, copy=True)

    def deliver(self, first: Tensor, row: Tensor) -> None:
        """Write the module's change from `first` to a row, or add it to the sum of `adding_to`."""
        theta = self._model.theta
        if not (self._weights or self._sum):
            torch.sub(theta, first, out=row)
            return
        weights = [(parameter.detach(), span) for parameter, span in self._weights]
        for new, span in weights + [(theta[span], span) for span in self._model.between]:
            old = from_flat(first[span], new.shape)
            if self._sum is None:
                layouts.copy(from_flat(row[span], new.shape), new, minus=old)
            else:
                total, weight, continues = self._sum
                add_change(new, old, weight, total[span], undo=continues and new.dim() == 4)
                self._loaded = first if continues else None

    @contextmanager
    def adding_to(self, total: Tensor, weight: float, continues: bool) -> Iterator[None]:
        """Add changes to a `partial_sum` within a block, and leave their rows unwritten.

        Args:
            continues: True if another node trains next. The pass that reads a weight then also resets it.
        """
        self._sum = total, weight, continues
        try:
            yield
        finally:
            self._sum = None
