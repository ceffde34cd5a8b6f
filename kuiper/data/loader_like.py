"""The parts of a DataLoader's interface that training and evaluation loops use."""

from abc import ABC, abstractmethod
from collections.abc import Iterator, Sized
from dataclasses import dataclass
from typing import Any


class LoaderLike(ABC):
    """Base class of the `batches` that the user's functions get. Its samplers have a length, but yield no indices."""

    num_workers, pin_memory, drop_last = 0, False, False

    @abstractmethod
    def __len__(self) -> int: ...

    @abstractmethod
    def one_pass(self) -> Iterator[Any]:
        """Iterate over the batches."""

    @abstractmethod
    def samples_per_pass(self) -> int:
        """Return the total size of the batches."""

    def __iter__(self) -> Iterator[Any]:
        return _Pass(len(self), self.one_pass())

    @property
    def sampler(self) -> Sized:
        return _LengthOnly(self.samples_per_pass())

    @property
    def batch_sampler(self) -> Sized:
        return _LengthOnly(len(self))


@dataclass(eq=False)
class _LengthOnly:
    length: int

    def __len__(self) -> int:
        return self.length

    def set_epoch(self, epoch: int) -> None:
        """Do nothing, since each round has its own order already."""


@dataclass(eq=False)
class _Pass(_LengthOnly, Iterator[Any]):
    batches: Iterator[Any]

    def __next__(self) -> Any:
        return next(self.batches)

    next = __next__  # as in older versions of PyTorch
