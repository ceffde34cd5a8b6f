"""A selector that the user writes as one function."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import numpy as np

from kuiper._base.user_code import call_user
from kuiper.errors import SpecError
from kuiper.random import numpy_generator
from kuiper.selection.selector import Selector, as_tensors, credible

if TYPE_CHECKING:
    from torch import Tensor


class FunctionSelector(Selector):
    """Selects with `function(available, count)`, which may also name these parameters.

    They are `step`, `generator`, and three arrays by client id: `samples`, and the last `seconds` and `utility`.
    A utility is NaN until its client has reported one.
    """

    def __init__(self, function: Callable[..., Any]) -> None:
        self._function = function
        self._takes = inspect.signature(function).parameters.keys() - getattr(function, "keywords", {})
        self._reads_utility = "utility" in self._takes
        self._known: dict[str, np.ndarray] = {}
        if self._takes & {"utility", "seconds"}:  # Only then do clients report after a round.
            vars(self)["update"] = self._learn

    def register(self, nodes: np.ndarray, samples: np.ndarray, seconds: np.ndarray) -> None:
        self._known = {name: np.full(nodes.max() + 1, np.nan) for name in ("samples", "seconds", "utility")}
        self._known["samples"][nodes], self._known["seconds"][nodes] = samples, seconds

    def select(self, round: int, count: int, available: np.ndarray, seed: int) -> np.ndarray:
        available, count = np.sort(available), min(count, len(available))
        if count in (0, len(available)):
            return available[:count]
        offered: dict[str, Any] = {name: each.copy() for name, each in self._known.items() if name in self._takes}
        offered |= {"step": round, "generator": numpy_generator(seed, "select", 0, round)}
        given = {name: each for name, each in offered.items() if name in self._takes}
        chosen = np.asarray(call_user("selector", self._function, available.copy(), count, **given))
        if chosen.shape != (count,) or chosen.dtype.kind not in "iu" or len(np.intersect1d(chosen, available)) < count:
            raise SpecError(
                f"selector: returns {np.array2string(chosen, threshold=20)} in round {round}, where count is {count}",
                "return `count` distinct ids of `available`",
            )
        return np.sort(chosen).astype(np.int64)

    def _learn(
        self, round: int, nodes: np.ndarray, utility: np.ndarray, seconds: np.ndarray, finished: np.ndarray
    ) -> None:
        for name, values in {"utility": utility, "seconds": seconds}.items():
            self._known[name][nodes[credible(values)]] = values[credible(values)]

    @property
    def state(self) -> dict[str, Tensor]:
        return as_tensors(**self._known)

    @state.setter
    def state(self, state: dict[str, Tensor]) -> None:
        self._known |= {name: each.cpu().numpy().copy() for name, each in state.items()}
