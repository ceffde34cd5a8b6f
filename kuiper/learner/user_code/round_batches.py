"""The batches of one call of a `local_update`."""

import copy
from collections.abc import Callable, Iterator, MutableMapping
from functools import cached_property, partial
from itertools import starmap
from typing import Any

import numpy as np
import torch

from kuiper.data.loader_like import LoaderLike
from kuiper.data.whole_batch import whole_batch
from kuiper.learner.batches import Batches
from kuiper.learner.user_code import own_samples


class RoundBatches(LoaderLike):
    """Like a DataLoader, it has a length, a `dataset` and a `batch_size`. Every pass yields the same batches.

    Args:
        read: starts a pass.
        dataset: returns the node's whole training set.
    """

    def __init__(
        self, read: Callable[[], Iterator[Any]], count: int, batch_size: int, dataset: Callable[[], Any]
    ) -> None:
        self._read, self._count, self.batch_size, self._dataset = read, count, batch_size, dataset
        self._started = self._continued = 0  # passes, and those that were asked for a second batch
        self.origin: tuple[int, ...] = ()
        """The step and the range of batch numbers, unless these are a trial's batches."""
        self.drawn = self.drawn_with_gradients = 0
        self.on_pass: Callable[[int], None] = lambda change: None
        """Is called with 1 when a pass begins, and with -1 when it is exhausted."""

    @classmethod
    def of_node(cls, batches: Batches, node: int, step: int, numbers: range) -> RoundBatches:
        """Return a node's batches with some numbers."""

        def read() -> Iterator[Any]:
            return starmap(whole_batch, next(_on_sample_device(batches).walks(np.array([node]), numbers)))

        made = cls(read, len(numbers), batches.batch_size, partial(own_samples.of_node, batches, node, step))
        made.origin = int(step), numbers.start, numbers.stop
        return made

    def in_loader_of(self, node: int, loaders: MutableMapping[int, RoundBatches]) -> RoundBatches:
        """Return the object that a node got in earlier calls, with these batches. A client may keep its loader."""
        loader = loaders.setdefault(node, self)
        loader.__dict__ = self.__dict__
        return loader

    @cached_property
    def dataset(self) -> Any:
        return self._dataset()

    def __len__(self) -> int:
        return self._count

    def samples_per_pass(self) -> int:
        return self._count * self.batch_size

    def one_pass(self) -> Iterator[Any]:
        self._started += 1
        self.on_pass(1)
        for index, batch in enumerate(self._read()):
            self.drawn += 1
            self.drawn_with_gradients += torch.is_grad_enabled()
            yield batch
            self._continued += index == 0
        self.on_pass(-1)

    @property
    def has_read_dataset(self) -> bool:
        """True if samples were taken from `dataset`."""
        return "dataset" in vars(self) and self.dataset.was_read

    @property
    def repeats_first_batch(self) -> bool:
        """True if most passes ended after one batch, as with `next(iter(batches))` in a loop. A few looks are fine."""
        return self._started - self._continued >= 2 * (self._continued + 1)


def _on_sample_device(batches: Batches) -> Batches:
    if batches.sample_device == batches.device:
        return batches
    moved = copy.copy(batches)
    moved.device = batches.sample_device
    return moved
