"""Selection with some clients forced into chosen rounds, as studies of backdoors do with their attackers."""

import numpy as np

from kuiper.selection.selector import Selector, State


class Forced(Selector):
    """A selector that gives `places` of each of some rounds to certain clients in turn, and no others.

    A forced client that is offline leaves its place to the next one.

    Args:
        selector: fills the other places, and selects among all clients in other rounds.
        clients: (b,) ids, in the order of their turns.
    """

    def __init__(self, selector: Selector, clients: np.ndarray, places: int, rounds: range) -> None:
        self._selector, self._clients, self._places, self._rounds = selector, clients, places, rounds
        vars(self).update(register=selector.register, update=selector.update)  # with what they declare

    def select(self, round: int, count: int, available: np.ndarray, seed: int) -> np.ndarray:
        if round not in self._rounds:
            return self._selector.select(round, count, available, seed)
        turns = np.roll(self._clients, -self._rounds.index(round) * self._places)
        forced = turns[np.isin(turns, available)][: min(self._places, count)]
        others = self._selector.select(round, count - len(forced), np.setdiff1d(available, self._clients), seed)
        return np.union1d(forced, others)

    @property
    def state(self) -> State:
        return self._selector.state

    @state.setter
    def state(self, state: State) -> None:
        self._selector.state = state
