"""Guided selection (Lai, Zhu, Madhyastha & Chowdhury 2021, "Oort"), algorithm 1."""

import math

import numpy as np

from kuiper.selection.random import Random
from kuiper.selection.sampling import normals, sample
from kuiper.selection.selector import Selector, State, as_tensors, credible, registered, with_stragglers

_NEVER = np.float32(1e30)
"""Seconds of a client whose round has no finite duration."""


class Oort(Selector):
    """Clients whose losses are high and whose rounds are short, and some that were never tried.

    Of `count` clients, floor(count (1 - epsilon)) are exploited: drawn in proportion to their score among the best.
    The others are explored: drawn among those never tried, in proportion to their samples. The score of a client with
    utility r, seen last in round L, at round R:

        s = (min(r, clip) - r_min) / max(r_max - r_min, 1e-4) + sqrt(0.1 ln R / L)

    with r_min = 0.999 times the least utility. Where its round takes d > T seconds, s and the weight of a client that
    was never tried are multiplied by (T / d)^alpha.

    Where too few were never tried, more are exploited; where too few were tried, more are explored. Clients on the
    blacklist are selected only if there are not enough others. A utility that is not finite, or negative, counts
    as a straggler's: the mean of its round, or where that has none, the client's former one.

    Args:
        exploration_factor: epsilon before the first round.
        exploration_decay: of epsilon, in each round.
        exploration_min: the least epsilon.
        alpha: exponent of the penalty for slow clients; 0 is the paper's "without system term".
        round_threshold: percentile of all clients' durations that is T, before the first round; 100: no T.
        pacer_delta: by how much the pacer changes that percentile; 0 is the paper's "without pacer".
        pacer_step: rounds of the pacer's window. After each, the sum of the exploited clients' mean utilities is
            compared with the window before: within 10% raises the percentile, a change of 5 times or more lowers it.
        clip_bound: quantile of the utilities at which higher ones are clipped.
        cut_off_util: clients are drawn from those with at least this part of the (exploited + 1)-th best score.
        sample_window: clients to explore are drawn from this many times as many, those with the largest weights.
        blacklist_rounds: a client that was selected more often is on the blacklist; -1: none is.
        blacklist_max_len: most clients on the blacklist, as a part of all; those selected most often.
        noise: standard deviation of Gaussian noise on utilities, as a multiple of their mean (section 7.2.3).
    """

    def __init__(
        self,
        exploration_factor: float = 0.9,
        exploration_decay: float = 0.95,
        exploration_min: float = 0.2,
        alpha: float = 2.0,
        round_threshold: float = 10.0,
        pacer_delta: float = 5.0,
        pacer_step: int = 20,
        clip_bound: float = 0.98,
        cut_off_util: float = 0.7,
        sample_window: float = 5.0,
        blacklist_rounds: int = -1,
        blacklist_max_len: float = 0.3,
        noise: float = 0.0,
    ) -> None:
        self.exploration = exploration_factor, exploration_decay, exploration_min
        self.alpha = alpha
        self.pacer_delta, self.pacer_step = pacer_delta, pacer_step
        self.clip_bound, self.cut_off_util = clip_bound, cut_off_util
        self.sample_window = sample_window
        self.blacklist_rounds, self.blacklist_max_len = blacklist_rounds, blacklist_max_len
        self.noise = noise
        self.percentile = round_threshold
        self.windows = 0.0, 0.0  # sums of utility in the pacer's last window and in this one
        self._allocate(0, clients=0)

    def _allocate(self, size: int, clients: int) -> None:
        """Make the arrays, indexed by id; an id may have no client."""
        self.clients = clients
        self.utility = np.zeros(size, np.float32)  # of a client that was never tried: its samples
        self.seconds = np.full(size, np.inf, np.float32)  # finite for every client
        self.last_round = np.zeros(size, np.int32)  # 0: never tried
        self.times_selected = np.zeros(size, np.int32)

    def register(self, nodes: np.ndarray, samples: np.ndarray, seconds: np.ndarray) -> None:
        self._allocate(int(nodes.max(initial=-1)) + 1, clients=len(nodes))
        self.utility[nodes] = np.where(credible(samples), samples, 0.0)
        self.seconds[nodes] = np.where(credible(seconds), seconds, _NEVER)

    def select(self, round: int, count: int, available: np.ndarray, seed: int) -> np.ndarray:
        available = registered(available, len(self.seconds))
        if count >= len(available):
            return np.sort(available)
        present = np.zeros(len(self.seconds), bool)
        present[available] = True
        blacklisted, tried = present & self._blacklist(), self.last_round > 0
        allowed = present & ~blacklisted
        explored, unexplored = np.flatnonzero(allowed & tried), np.flatnonzero(allowed & ~tried)
        exploited = max(math.floor(np.round(count * (1 - self.epsilon(round)), 9)), count - len(unexplored))
        exploited = min(exploited, len(explored))
        exploit = self._exploit(round, exploited, explored, seed)
        explore = self._explore(round, count - exploited, unexplored, seed)
        others = Random().select(round, count - len(exploit) - len(explore), np.flatnonzero(blacklisted), seed)
        return np.sort(np.concatenate([exploit, explore, others]))

    def epsilon(self, round: int) -> float:
        """Return the part of a round's clients that were never tried."""
        factor, decay, least = self.exploration
        return max(factor * decay**round, least)

    def _exploit(self, round: int, count: int, nodes: np.ndarray, seed: int) -> np.ndarray:
        if count in (0, len(nodes)):
            return nodes[:count]
        scores = self._scores(round, nodes, seed)
        good = np.flatnonzero(scores >= _largest(scores, count + 1) * self.cut_off_util)
        return sample(nodes[good], scores[good], count, seed, "exploit", round)

    def _scores(self, round: int, nodes: np.ndarray, seed: int) -> np.ndarray:
        """Return the scores (m,) of clients that were tried, 0 or more."""
        utility = self.utility[nodes]
        if self.noise:
            self._add_noise(utility, nodes, seed)
        clip = _smallest(utility, 1 + min(int(len(nodes) * self.clip_bound), len(nodes) - 1))
        lowest, highest = 0.999 * float(utility.min()), float(utility.max())
        scores = (np.minimum(utility, clip) - lowest) / max(highest - lowest, 1e-4)
        scores += np.sqrt(0.1 * math.log(max(round, 1)) / self.last_round[nodes].astype(np.float32))
        return self._penalised(scores, nodes)

    def _add_noise(self, utility: np.ndarray, nodes: np.ndarray, seed: int) -> None:
        """Add noise to utilities, the same as long as a client is not selected again."""
        scale = self.noise * float(self.utility[self.last_round > 0].mean(dtype=np.float64))
        utility += scale * normals(seed, "utility noise", nodes, self.last_round[nodes])
        np.maximum(utility, 0.0, out=utility)

    def _explore(self, round: int, count: int, nodes: np.ndarray, seed: int) -> np.ndarray:
        weights = self._penalised(self.utility[nodes], nodes)
        window = int(self.sample_window * count)
        if 0 < window < len(nodes):
            large = np.flatnonzero(weights >= _largest(weights, window))
            nodes, weights = nodes[large], weights[large]
        return sample(nodes, weights, count, seed, "explore", round)

    def _penalised(self, scores: np.ndarray, nodes: np.ndarray) -> np.ndarray:
        """Return scores times (T / d)^alpha where a client's round takes d > T."""
        limit = self.preferred_seconds()
        if limit == math.inf or not self.alpha:
            return scores
        return scores * (limit / np.maximum(self.seconds[nodes], limit)) ** self.alpha

    def preferred_seconds(self) -> float:
        """Return T, the duration at the pacer's percentile; infinite at 100."""
        if self.percentile >= 100:
            return math.inf
        return max(_smallest(self.seconds, 1 + int(self.clients * self.percentile / 100)), 1e-4)

    def _blacklist(self) -> np.ndarray:
        """Return True for the clients on the blacklist, (n,); of two selected equally often, both are or none."""
        if self.blacklist_rounds < 0:
            return np.zeros(len(self.seconds), bool)
        longest = int(self.blacklist_max_len * self.clients)
        most = _largest(self.times_selected, longest + 1) if longest < len(self.seconds) else 0
        return self.times_selected > max(most, self.blacklist_rounds)

    def update(
        self, round: int, nodes: np.ndarray, utility: np.ndarray, seconds: np.ndarray, finished: np.ndarray
    ) -> None:
        exploited = finished & credible(utility) & (self.last_round[nodes] > 0)
        self._pace(round, utility[exploited])
        self.utility[nodes] = with_stragglers(utility, finished, self.utility[nodes])
        self.seconds[nodes] = np.where(credible(seconds), seconds, self.seconds[nodes])
        self.last_round[nodes] = round
        self.times_selected[nodes] += 1

    def _pace(self, round: int, exploited: np.ndarray) -> None:
        """Add the utilities of a round's exploited clients; at the end of a window, change the percentile of T."""
        before, now = self.windows
        now += float(exploited.mean()) if len(exploited) else 0.0
        self.windows = before, now
        if round % self.pacer_step:
            return
        self.windows = now, 0.0
        if before and abs(now - before) <= 0.1 * before:
            self.percentile = min(self.percentile + self.pacer_delta, 100.0)
        elif before and abs(now - before) >= 5 * before:
            self.percentile = max(self.percentile - self.pacer_delta, min(self.percentile, self.pacer_delta))

    @property
    def state(self) -> State:
        pacer = np.array([self.percentile, *self.windows])
        return as_tensors(pacer=pacer, **{name: getattr(self, name) for name in _ARRAYS})

    @state.setter
    def state(self, state: State) -> None:
        for name in _ARRAYS:
            setattr(self, name, state[name].numpy().copy())
        self.clients = int(np.count_nonzero(self.seconds < np.inf))
        self.percentile, *windows = state["pacer"].tolist()
        self.windows = windows[0], windows[1]


_ARRAYS = ("utility", "seconds", "last_round", "times_selected")


def _smallest(values: np.ndarray, rank: int) -> float:
    """Return the value of this rank, from 1 for the smallest."""
    return float(np.partition(values, rank - 1)[rank - 1])


def _largest(values: np.ndarray, rank: int) -> float:
    """Return the value of this rank, from 1 for the largest."""
    return _smallest(values, len(values) + 1 - rank)
