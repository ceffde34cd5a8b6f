"""The cohorts that the user's `server_select` chooses."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any

import numpy as np
import torch

from kuiper.boundary.functions import SERVER_SELECT
from kuiper.errors import JobFailed, TooManyByzantine
from kuiper.link import Gathered
from kuiper.random import numpy_generator


class OwnCohorts:
    """Checks the choice of each round, and counts an update as often as its client was chosen.

    Args:
        select: calls the user's function.
        samples: (n,) the size of each client's training set.
        limit: `clients_per_round`.
        against_repeats: the reason why a client cannot count twice in this job; "" if it can.
    """

    def __init__(
        self, select: Callable[..., Any], samples: np.ndarray, seed: int, limit: int, against_repeats: str
    ) -> None:
        self._select, self._samples, self._seed = select, samples, seed
        self._limit, self._against_repeats = limit, against_repeats
        self._step = 0

    def choose(self, step: int, available: np.ndarray) -> np.ndarray:
        """Return the distinct clients of a round, ascending.

        Raises:
            JobFailed: the function returns a cohort that the job cannot have.
        """
        generator = numpy_generator(self._seed, "select", 0, step)
        result = self._select(
            np.sort(available), step=step, generator=generator, samples=self._samples.astype(np.int64)
        )

        def fault(returned: str, remedy: str) -> JobFailed:
            return JobFailed(f"in round {step}, it returns {returned}", remedy, key=SERVER_SELECT)

        listed = _plain(result)
        ids: list[Any] = list(map(_plain, listed)) if isinstance(listed, Iterable) else [None]
        if any(type(each) is not int for each in ids):
            raise fault(f"{result!r:.80}", "return a list, an array or a tensor of integer client ids")
        if not 1 <= len(ids) <= self._limit:
            raise fault(f"{len(ids)} clients", f"return from 1 to algorithm.clients_per_round, which is {self._limit}")
        clients, counts = np.unique(ids, return_counts=True)
        if len(absent := clients[~np.isin(clients, available)]):
            raise fault(f"client {absent[0]}, which is not available", "choose among the ids in `available`")
        if counts.max() > 1 and self._against_repeats:
            repeated = f"client {clients[counts.argmax()]} {counts.max()} times"
            raise fault(f"{repeated}, and {self._against_repeats}", "sample without replacement")
        self._step, self._clients, self._counts = step, clients, counts
        return clients

    @contextmanager
    def counting(self, step: int, updates: Gathered) -> Iterator[Gathered]:
        """Give the block that aggregates a round its updates, each as often as it counts."""
        if step != self._step:
            remedy = "leave it out, or keep the `ask` and `ask_cohort` of FedAvg"
            raise JobFailed("is set, and the algorithm selects its clients itself", remedy, key=SERVER_SELECT)
        index = np.repeat(np.arange(len(updates.nodes)), self._counts[np.searchsorted(self._clients, updates.nodes)])
        try:
            yield updates.at(index)
        except TooManyByzantine as error:
            message = f"round {step} has {len(index)} clients, and {error.message}"
            raise TooManyByzantine(message, "select more clients, or lower `f`", key=SERVER_SELECT) from error


def _plain(value: Any) -> Any:
    return value.tolist() if isinstance(value, torch.Tensor | np.ndarray | np.generic) else value
