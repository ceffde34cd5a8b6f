"""A selector that the user writes as one function."""

from collections.abc import Callable
from functools import partial
from typing import Any

import numpy as np

from kuiper.boundary.calling import UserFunction
from kuiper.errors import SpecError
from kuiper.random import keys, numpy_generator
from kuiper.selection.selector import Selector, State, as_tensors, credible

_KNOWN = ("samples", "seconds", "utility")
_OFFERED = ("step", "generator", *_KNOWN)
_STATELESS = "for a selector with state, name a subclass of kuiper.selection.Selector"


class FunctionSelector(Selector):
    """Selects with `function(available, count)`, which may also name these parameters.

    They are `step`, `generator`, and three arrays by client id: `samples`, and the last `seconds` and `utility`.
    A utility is NaN until its client has reported one.
    """

    def __init__(self, function: Callable[..., Any], seed: int = 0) -> None:
        self._function = UserFunction("selector", partial(function), _OFFERED, seed, shared=_STATELESS)
        self._takes = self._function.takes
        if "state" in self._function.required_after(0):
            raise SpecError("it takes `state`, which a selector function does not get", _STATELESS, key="selector")
        self._has_arguments = isinstance(self._function.function, partial) and self._function.has_objects
        if self._has_arguments:
            self._function.own()
        self._reads_utility = "utility" in self._takes
        self._known: dict[str, np.ndarray] = {}
        if self._takes & {"utility", "seconds"}:  # Only then do clients report after a round.
            vars(self)["update"] = self._learn

    def register(self, nodes: np.ndarray, samples: np.ndarray, seconds: np.ndarray) -> None:
        self._known = {name: np.full(nodes.max() + 1, np.nan) for name in _KNOWN}
        self._known["samples"][nodes], self._known["seconds"][nodes] = samples, seconds

    def select(self, round: int, count: int, available: np.ndarray, seed: int) -> np.ndarray:
        available, count = np.sort(available), min(count, len(available))
        if count in (0, len(available)):
            return available[:count]
        offered: dict[str, Any] = {name: each.copy() for name, each in self._known.items() if name in self._takes}
        offered |= {"step": round, "generator": numpy_generator(seed, "select", 0, round)}
        draws = int(keys(seed, "select globals", 0, round))
        chosen = np.asarray(self._function.call_seeded(draws, available.copy(), count, **offered))
        if chosen.shape != (count,) or chosen.dtype.kind not in "iu" or len(np.intersect1d(chosen, available)) < count:
            raise SpecError(
                f"returns {np.array2string(chosen, threshold=20)} in round {round}, where count is {count}",
                "return `count` distinct ids of `available`",
                key="selector",
            )
        return np.sort(chosen).astype(np.int64)

    def _learn(
        self, round: int, nodes: np.ndarray, utility: np.ndarray, seconds: np.ndarray, finished: np.ndarray
    ) -> None:
        for name, values in {"utility": utility, "seconds": seconds}.items():
            self._known[name][nodes[credible(values)]] = values[credible(values)]

    @property
    def state(self) -> State:
        return as_tensors(**self._known) | (self._function.state if self._has_arguments else {})

    @state.setter
    def state(self, state: State) -> None:
        self._known |= {name: each.cpu().numpy().copy() for name, each in state.items() if name in _KNOWN}
        self._function.state = {name: each for name, each in state.items() if name not in _KNOWN}
