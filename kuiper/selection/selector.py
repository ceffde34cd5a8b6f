"""The interface of all selectors."""

from collections.abc import Callable
from typing import TYPE_CHECKING

import numpy as np

from kuiper.errors import SpecError

if TYPE_CHECKING:
    from torch import Tensor

State = dict[str, "Tensor"]
_LARGEST = 1e30
"""Of a utility or a duration that can be true; sums of some of them are still finite in float32."""


def needs_no_feedback[Update: Callable[..., None]](update: Update) -> Update:
    """Declare that a selector's `update` need not be called, so clients neither compute nor send utilities."""
    vars(update)["needs_feedback"] = False
    return update


class Selector:
    """Base of selectors: one that learns nothing from a round has only `select` to define."""

    _state_arrays: tuple[str, ...] = ()
    """The attributes that `state` holds."""

    def register(self, nodes: np.ndarray, samples: np.ndarray, seconds: np.ndarray) -> None:
        """Take note of the clients of a job, once before its first round.

        Args:
            nodes: (n,) int64, ids.
            samples: (n,) float, samples that a client trains on in a round.
            seconds: (n,) float, expected duration of a client's round.
        """

    def select(self, round: int, count: int, available: np.ndarray, seed: int) -> np.ndarray:
        """Return the clients of a round: as many as were asked for, or all where fewer are available.

        The same arguments and state give the same clients; selecting changes no state.

        Args:
            round: of the job, from 1.
            count: clients to select, 0 or more.
            available: (a,) int64, distinct ids of the clients that can take part, in any order.
            seed: of the job.

        Returns:
            (min(count, a),) int64, distinct ids of `available`, ascending.
        """
        raise NotImplementedError

    @needs_no_feedback
    def update(
        self, round: int, nodes: np.ndarray, utility: np.ndarray, seconds: np.ndarray, finished: np.ndarray
    ) -> None:
        """Learn from a round, after each, also from one in which nobody took part.

        Args:
            round: of the job, from 1.
            nodes: (k,) int64, ids of the clients that were selected.
            utility: (k,) float, |B| sqrt(mean of squared losses of the samples in B), B a client's first local pass.
            seconds: (k,) float, duration of a client's round.
            finished: (k,) bool, False for a straggler: its utility is not known, and its `seconds` may not be (NaN).
        """

    @property
    def state(self) -> dict[str, Tensor]:
        """Tensors that a checkpoint keeps; a selector that gets them back needs no `register`."""
        return as_tensors(**{name: getattr(self, name) for name in self._state_arrays})

    @state.setter
    def state(self, state: dict[str, Tensor]) -> None:
        for name in self._state_arrays:
            setattr(self, name, state[name].numpy().copy())


def registered(available: np.ndarray, size: int) -> np.ndarray:
    """Return ids as int64.

    Raises:
        SpecError: one is not below `size`, the length of a selector's arrays.
    """
    available = np.asarray(available, np.int64)
    if available.max(initial=-1) >= size:
        raise SpecError(
            f"client {available.max()} is not registered",
            "call register(nodes, samples, seconds) before the first round",
            key="selector",
        )
    return available


def credible(values: np.ndarray) -> np.ndarray:
    """Return True where a utility, a duration or a number of samples can be true: finite, and 0 or more."""
    return (values >= 0) & (values <= _LARGEST)


def with_stragglers(utility: np.ndarray, finished: np.ndarray, former: np.ndarray) -> np.ndarray:
    """Return utilities (k,) in which the mean of the round stands for those that are not known.

    Not known are a straggler's, and one that is not finite or negative. Where none is known, all keep their former.
    """
    known = finished & credible(utility)
    return np.where(known, utility, utility[known].mean()) if known.any() else former


def as_tensors(**arrays: np.ndarray) -> State:
    """Return copies of arrays as tensors, for a checkpoint."""
    import torch  # here, so that the control plane can choose testers without it

    return {name: torch.from_numpy(array.copy()) for name, array in arrays.items()}
