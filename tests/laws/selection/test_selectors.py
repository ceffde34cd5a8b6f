"""Laws of every selector, and what each of them does beside."""

from collections.abc import Iterator
from itertools import permutations

import numpy as np
import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st

from kuiper import registry
from kuiper.errors import SpecError
from kuiper.selection import Random, Selector
from kuiper.selection.power_of_choice import PowerOfChoice
from kuiper.selection.round_robin import RoundRobin
from kuiper.selection.sampling import normals, sample

ROWS: list[tuple[str, dict]] = [
    ("random", {}),
    ("round_robin", {}),
    ("stratified", {}),
    ("power_of_choice", {}),
    ("power_of_choice", {"candidates": 1.0}),
    ("oort", {}),
    ("oort", {"alpha": 0.0, "pacer_delta": 0.0}),  # without system term, without pacer
    ("oort", {"pacer_step": 1, "pacer_delta": 100.0, "round_threshold": 100.0, "exploration_min": 0.0}),
    ("oort", {"blacklist_rounds": 0, "blacklist_max_len": 1.0, "noise": 2.0}),  # all are on the blacklist, soon
    ("oort", {"blacklist_rounds": 1, "clip_bound": 0.0, "cut_off_util": 1.0, "sample_window": 1.0}),
    ("oort", {"exploration_factor": 0.0, "exploration_min": 0.0, "cut_off_util": 0.0, "clip_bound": 1.0}),
    ("kuiper", {}),
    ("fedscale", {}),
]
VALUES = [0.0, 1.0, 1e-300, 1e300, np.nan, np.inf, -np.inf, -1.0]
quick = settings(max_examples=15, deadline=None, derandomize=True, database=None)


def made(name: str, parameters: dict) -> Selector:
    return registry.function(registry.chosen("selector", {name: parameters}))()


def test_every_yaml_has_a_row() -> None:
    assert {name for name, _ in ROWS} == set(registry.table("selector"))


def rounds(selector: Selector, case: tuple, first: int = 1, last: int = 12) -> Iterator[np.ndarray]:
    """Yield the selections of some rounds in which anything can be missing, equal or no number at all."""
    seed, clients, count, some, odd = case
    for round in range(first, last + 1):
        rng = np.random.default_rng((seed, round))
        available = rng.permutation(clients)[: rng.choice([0, 1, clients // 2, clients, clients])]
        with np.errstate(divide="raise", invalid="raise", over="raise"):
            chosen = selector.select(round, count, available, seed)
            assert np.array_equal(selector.select(round, count, np.sort(available), seed), chosen)
            assert chosen.dtype == np.int64 and len(chosen) == min(count, len(available))
            assert (np.diff(chosen) > 0).all() and np.isin(chosen, available).all()
            utility, seconds = rng.lognormal(size=(2, len(chosen)))
            utility[rng.random(len(chosen)) < odd] = some
            seconds[rng.random(len(chosen)) < odd] = some
            selector.update(round, chosen, utility, seconds, rng.random(len(chosen)) < 0.7)
        yield chosen


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize(("name", "parameters"), ROWS)
@quick
@given(case=st.tuples(st.integers(0, 10**6), st.sampled_from([1, 2, 13, 60]), st.sampled_from([0, 1, 5, 13, 70]),
                      st.sampled_from(VALUES), st.sampled_from([0.0, 0.5, 1.0])))  # fmt: skip
def test_selects_as_many_as_there_are_and_resumes_with_the_same_bits(name: str, parameters: dict, case: tuple) -> None:
    seed, clients, _, some, odd = case
    rng = np.random.default_rng(seed)
    samples, seconds = rng.integers(0, 9, clients).astype(float), rng.lognormal(size=clients)
    samples[rng.random(clients) < odd], seconds[rng.random(clients) < odd] = some, some
    selector, resumed = made(name, parameters), made(name, parameters)
    selector.register(np.arange(clients), samples, seconds)
    list(rounds(selector, case, last=6))
    state = selector.state
    expected = list(rounds(selector, case, first=7))
    resumed.state = state
    assert all(map(np.array_equal, expected, rounds(resumed, case, first=7)))
    assert all(np.array_equal(value, selector.state[key], equal_nan=True) for key, value in resumed.state.items())


@pytest.mark.parametrize("name", ["oort", "power_of_choice", "round_robin"])
def test_clients_that_are_not_registered_are_named(name: str) -> None:
    selector = made(name, {})
    selector.register(np.arange(3), np.ones(3), np.ones(3))
    with pytest.raises(SpecError, match="client 7 is not registered"):
        selector.select(1, 2, np.array([0, 7, 1]), 0)


@pytest.mark.quick
def test_random_is_uniform_and_one_that_leaves_changes_one_place() -> None:
    everyone, counts = np.arange(20), np.zeros(20)
    for round in range(2000):
        counts[Random().select(round, 5, everyone, seed=7)] += 1
    assert (abs(counts - 500) < 5 * np.sqrt(500 * 0.75)).all()
    chosen = Random().select(0, 10, everyone, seed=2)
    without = Random().select(0, 10, np.delete(everyone, chosen[0]), seed=2)
    assert set(chosen[1:]) <= set(without) and len(without) == 10


def test_random_selects_the_same_as_in_former_versions() -> None:
    assert Random().select(3, 4, np.array([9, 2, 40, 7, 11, 5, 30, 1]), seed=1).tolist() == [7, 9, 11, 40]


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("attackers", [0, 3, 5, 20])
def test_stratified_rounds_hold_the_attackers_share_and_all_clients_have_the_same_chance(attackers: int) -> None:
    selector, everyone, rounds = made("stratified", {}), np.arange(20), 2000
    selector.attackers = everyone[:attackers]
    cohorts = np.array([selector.select(round, 8, everyone, 1) for round in range(1, rounds + 1)])
    assert set((cohorts < attackers).sum(1)) == {np.floor(8 * attackers / 20), np.ceil(8 * attackers / 20)}
    assert np.abs(np.bincount(cohorts.ravel()) / rounds - 0.4).max() < 4 * np.sqrt(0.4 * 0.6 / rounds)
    if not attackers:
        assert np.array_equal(cohorts[:50], [Random().select(round, 8, everyone, 1) for round in range(1, 51)])


def test_round_robin_takes_turns() -> None:
    selector, everyone = RoundRobin(), np.arange(5)
    selector.register(everyone, np.ones(5), np.ones(5))
    turns = []
    for round, available in enumerate([everyone, everyone[1:], everyone, everyone, everyone], start=1):
        turns.append(selector.select(round, 2, available, 0).tolist())
        selector.update(round, np.array(turns[-1]), np.ones(2), np.ones(2), np.ones(2, bool))
    assert turns == [[0, 1], [2, 3], [0, 4], [1, 2], [0, 3]]


def test_power_of_choice_takes_the_highest_losses_of_its_candidates() -> None:
    selector, everyone = PowerOfChoice(candidates=4.0), np.arange(12)
    selector.register(everyone, np.full(12, 10.0), np.ones(12))
    loss = np.random.default_rng(0).permutation(12.0 + everyone)
    selector.update(1, everyone[:-1], 10 * loss[:-1], np.ones(11), np.ones(11, bool))
    loss[-1] = np.inf  # it was never tried
    assert selector.select(2, 3, everyone, 0).tolist() == sorted(np.argsort(-loss)[:3])  # all are candidates
    places = [np.flatnonzero(np.isin(np.argsort(-loss), selector.select(2, 1, everyone, seed))) for seed in range(200)]
    assert 0.25 < np.mean([place == 0 for place in places]) < 0.42  # the highest is one of 4 among 12
    assert max(places) <= 8


def test_samples_as_if_drawn_one_after_the_other() -> None:
    """P(a, then b) = w_a / W * w_b / (W - w_a)."""
    weights = np.array([1.0, 2.0, 3.0, 6.0, 0.0])
    expected = np.zeros(5)
    for first, second in permutations(range(5), 2):
        expected[[first, second]] += weights[first] / 12 * weights[second] / (12 - weights[first])
    draws = 5_000
    counts = np.zeros(5)
    for seed in range(draws):
        counts[sample(np.arange(5), weights, 2, seed, "test", 1)] += 1
    assert (abs(counts / draws - expected) < 4.5 * np.sqrt(expected * (1 - expected) / draws) + 1e-12).all()


def test_noise_is_standard_normal() -> None:
    noise = np.sort(normals(0, "test", np.arange(40_000), 3))
    expected = torch.distributions.Normal(0, 1).cdf(torch.from_numpy(noise)).numpy()
    assert abs(expected - np.linspace(0, 1, 40_000)).max() < 1.63 / 200  # Kolmogorov and Smirnov, 1%
