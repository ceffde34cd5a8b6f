"""The arrays of guided selection against the same written out client by client, and its parts one by one."""

import math
from dataclasses import dataclass, field

import numpy as np
import pytest

from kuiper import registry
from kuiper.random import uniforms


@dataclass
class Client:
    utility: float
    seconds: float
    last: int = 0
    times: int = 0


@dataclass
class Written:
    """Algorithm 1 as the paper tells it: one client after the other, in dictionaries."""

    conf: dict
    clients: dict[int, Client] = field(default_factory=dict)
    sums: list[float] = field(default_factory=list)
    percentile: float = 0.0
    limit: float = math.inf

    def slowed(self, value: float, client: Client) -> float:
        return value * (self.limit / client.seconds) ** self.conf["alpha"] if client.seconds > self.limit else value

    def blacklist(self) -> set[int]:
        if self.conf["blacklist_rounds"] == -1:
            return set()
        longest, listed = int(self.conf["blacklist_max_len"] * len(self.clients)), set()
        for times in sorted({client.times for client in self.clients.values()}, reverse=True):
            more = listed | {id for id, client in self.clients.items() if client.times == times}
            if times <= self.conf["blacklist_rounds"] or len(more) > longest:
                break
            listed = more
        return listed

    def score(self, round: int, client: Client, utilities: list[float]) -> float:
        clip = utilities[min(int(len(utilities) * self.conf["clip_bound"]), len(utilities) - 1)]
        lowest = 0.999 * min(utilities)
        score = (min(client.utility, clip) - lowest) / max(max(utilities) - lowest, 1e-4)
        return self.slowed(score + math.sqrt(0.1 * math.log(round) / client.last), client)

    def select(self, round: int, count: int, available: list[int], seed: int) -> list[int]:
        durations = sorted(client.seconds for client in self.clients.values())
        self.limit = durations[int(len(durations) * self.percentile / 100)] if self.percentile < 100 else math.inf
        listed = self.blacklist()
        allowed = [id for id in available if id not in listed]
        tried = {id: self.clients[id] for id in allowed if self.clients[id].last}
        epsilon = self.conf["exploration_factor"]
        for _ in range(round):
            epsilon = max(epsilon * self.conf["exploration_decay"], self.conf["exploration_min"])
        exploited = int(count * (1 - epsilon) + 1e-9)
        exploited = min(max(exploited, count - (len(allowed) - len(tried))), len(tried))
        utilities = sorted(client.utility for client in tried.values())
        scores = {id: self.score(round, client, utilities) for id, client in tried.items()}
        ranked = sorted(scores.values(), reverse=True)
        if exploited < len(tried):
            cut = ranked[exploited] * self.conf["cut_off_util"]
            scores = {id: score for id, score in scores.items() if score >= cut}
        chosen = self.draw(scores, exploited, "exploit", round, seed)
        weights = {id: self.slowed(self.clients[id].utility, self.clients[id]) for id in allowed if id not in tried}
        explored = min(count - exploited, len(weights))
        if explored:
            window = sorted(weights.values(), reverse=True)[: int(self.conf["sample_window"] * explored)]
            weights = {id: weight for id, weight in weights.items() if weight >= window[-1]}
        return sorted(chosen + self.draw(weights, explored, "explore", round, seed))

    @staticmethod
    def draw(weights: dict[int, float], count: int, purpose: str, round: int, seed: int) -> list[int]:
        arrivals = {id: -math.log(1 - uniforms(seed, purpose, round, id)) / weight for id, weight in weights.items()}
        return sorted(arrivals, key=arrivals.__getitem__)[:count]

    def update(self, round: int, ids: list[int], utility: list[float], seconds: list[float], ok: list[bool]) -> None:
        finished = [value for value, fine in zip(utility, ok, strict=True) if fine]
        exploited = [u for id, u, fine in zip(ids, utility, ok, strict=True) if fine and self.clients[id].last]
        self.sums.append(sum(exploited) / len(exploited) if exploited else 0.0)
        for id, value, duration, fine in zip(ids, utility, seconds, ok, strict=True):
            client = self.clients[id]
            if finished:
                client.utility = value if fine else sum(finished) / len(finished)
            client.seconds, client.last, client.times = duration, round, client.times + 1
        step, delta = self.conf["pacer_step"], self.conf["pacer_delta"]
        if round % step == 0 and round >= 2 * step:
            before, now = sum(self.sums[-2 * step : -step]), sum(self.sums[-step:])
            if before and abs(now - before) <= 0.1 * before:
                self.percentile = min(100.0, self.percentile + delta)
            elif before and abs(now - before) >= 5 * before:
                self.percentile = max(delta, self.percentile - delta)


CHOICES = [
    ("oort", {"pacer_step": 7}),
    ("fedscale", {"pacer_step": 7}),
    ("oort", {"alpha": 0.0, "pacer_delta": 0.0}),
    ("oort", {"blacklist_rounds": 12, "alpha": 0.5, "exploration_min": 0.0, "pacer_step": 7}),
]


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize(("name", "parameters"), CHOICES)
def test_selects_as_the_algorithm_written_out(name: str, parameters: dict) -> None:
    conf, rng, n, seed = registry.chosen("selector", {name: parameters}), np.random.default_rng(0), 90, 3
    samples, seconds = rng.integers(1, 200, n).astype(float), rng.lognormal(3, 1, n)
    arrays, written = registry.function(conf)(), Written(conf, percentile=conf["round_threshold"])
    arrays.register(np.arange(n), samples, seconds)
    written.clients = {id: Client(*known) for id, known in enumerate(zip(samples, seconds, strict=True))}
    percentiles = [arrays.percentile]
    for round in range(1, 151):
        available = np.flatnonzero(rng.random(n) < 0.7)
        chosen = arrays.select(round, 13, available, seed)
        assert chosen.tolist() == written.select(round, 13, available.tolist(), seed), f"round {round}"
        # losses fall, are flat for a while, and jump: the pacer goes up and down
        level = 20 * max(1 - round / 60, 0.2) * (30 if round in range(100, 107) else 1)
        utility, finished = level * rng.lognormal(0, 0.3, 13), rng.random(13) < 0.8
        took = seconds[chosen] * rng.lognormal(0, 0.1, 13)
        arrays.update(round, chosen, utility, took, finished)
        written.update(round, *(value.tolist() for value in (chosen, utility, took, finished)))
        assert arrays.percentile == written.percentile
        percentiles.append(arrays.percentile)
    changes = np.unique(np.diff(percentiles)).tolist()
    assert changes == ([-5, 0, 5] if conf["pacer_delta"] else [0])
