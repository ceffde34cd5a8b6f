"""Clients on whose data a model is tested (Lai et al. 2021, "Oort", section 5): how many, or which and with what."""

import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import numpy as np
from scipy import optimize, sparse

from kuiper.errors import SpecError

GAP = 0.01
"""By how much the slowest client may take longer than it must, with the clients that the greedy pass takes."""


def by_deviation(target: float, range: float, clients: int, confidence: float = 0.8) -> int:
    """Return how many clients to draw at random, so that their data are like those of all.

    The mean number of samples of a draw deviates from that of all clients by less than `target`, with a probability of
    at least `confidence` (Hoeffding's bound without replacement, Serfling 1974):

        n = (N + 1) / (1 - 2 N / ln(1 - confidence) (target / range)^2)

    Args:
        target: largest deviation, in samples, above 0.
        range: the largest number of samples of a client less the smallest, above 0.
        clients: N, of which to draw.
        confidence: within 0 and 1.

    Raises:
        SpecError: an argument is out of its bounds.
    """
    bounds = {
        "target": (target, target > 0, "above 0"),
        "range": (range, 0 < range < math.inf, "above 0"),
        "clients": (clients, clients >= 1, "at least 1"),
        "confidence": (confidence, 0 < confidence < 1, "above 0 and below 1"),
    }
    for name, (value, valid, bound) in bounds.items():
        if not valid:
            raise SpecError(f"{name} is {value:g}, and must be {bound}", f"correct {name}")
    needed = (clients + 1) / (1 - 2 * clients / math.log1p(-confidence) * (target / range) ** 2)
    return min(math.ceil(needed), clients)


@dataclass(frozen=True)
class Testers:
    """Clients that test a model.

    Attributes:
        samples: client -> {class: how many samples of it}.
        seconds: of the slowest client, for its samples and the model.
    """

    samples: dict[Any, dict[Any, int]]
    seconds: float


def by_category(
    wanted: Mapping[Any, int],
    max_clients: int | None,
    counts: Mapping[Any, Mapping[Any, int]],
    devices: Mapping[Any, tuple[float, float]] | None = None,
    model_kbit: float = 0.0,
    time_limit: float = 10.0,
) -> Testers:
    """Return clients that together have so many samples of each class, and of which the slowest ends early.

    A greedy pass takes the clients with most samples that are still wanted, counting those that they score in time; the
    shortest such time is found by bisection. A mixed-integer programme then divides the samples among these clients.

    Args:
        wanted: class -> samples.
        max_clients: None for any number.
        counts: client -> {class: samples that it has}.
        devices: client -> (ms per sample, kbit/s); None: 1 ms, and no time to send the model.
        model_kbit: size of the model.
        time_limit: seconds of the solver, after which its best division so far is taken.

    Raises:
        SpecError: no clients have so many samples of a class, which is named.
    """
    classes, clients = [one for one, samples in wanted.items() if samples > 0], list(counts)
    if not classes:
        return Testers({}, 0.0)
    demand = np.array([wanted[one] for one in classes], np.int64)
    held = np.array([[counts[client].get(one, 0) for one in classes] for client in clients], np.int64)
    held = held.reshape(len(clients), len(classes))
    most = len(clients) if max_clients is None else min(max_clients, len(clients))
    _require(demand, held, most, classes)
    ms, kbit_per_s = np.array([devices[client] if devices else (1.0, math.inf) for client in clients]).T
    per_sample, to_send = ms / 1000, model_kbit / kbit_per_s

    def slowest(given: np.ndarray) -> float:
        return float((given.sum(1) * per_sample + to_send)[given.any(1)].max())

    greedy = _greedy_in_time(demand, held, per_sample, to_send, most)
    some = np.arange(len(clients)) if greedy is None else np.flatnonzero(greedy.any(1))
    divided = divide(demand, held[some], per_sample[some], to_send[some], most, time_limit)
    found = [] if greedy is None else [greedy]
    if divided is not None:
        found.append(np.zeros_like(held))
        found[-1][some] = divided
    if not found:
        short = int(np.argmax((demand - _greedy(demand, held, held.sum(1), most).sum(0)) / demand))
        raise _infeasible(classes[short], demand[short], most, "beside those of the other classes")
    given = min(found, key=slowest)
    samples = {
        clients[index]: {one: int(number) for one, number in zip(classes, given[index], strict=True) if number}
        for index in np.flatnonzero(given.any(1))
    }
    return Testers(samples, slowest(given))


def _require(demand: np.ndarray, held: np.ndarray, most: int, classes: list[Any]) -> None:
    """Raise SpecError where even the `most` clients with most samples of a class have too few."""
    for index, one in enumerate(classes):
        there = int(np.sort(held[:, index])[len(held) - most :].sum())
        if there < demand[index]:
            raise _infeasible(one, demand[index], most, f"those with most have {there}")


def _infeasible(one: Any, wanted: int, clients: int, why: str) -> SpecError:
    return SpecError(
        f"class {one}: {wanted} samples are wanted, and no {clients} clients have them, {why}",
        "ask for fewer samples, or allow more clients",
    )


def _greedy_in_time(
    demand: np.ndarray, held: np.ndarray, per_sample: np.ndarray, to_send: np.ndarray, most: int
) -> np.ndarray | None:
    """Return the samples (n, c) of each client in the shortest time in which the greedy pass meets the demand.

    None where it does not in any.
    """
    early, late = 0.0, float((held.sum(1) * per_sample + to_send).max())
    found = None
    while late - early > 0.1 * GAP * late:
        time = late if found is None else (early + late) / 2
        capacity = np.maximum((time - to_send) / per_sample + 1e-9, 0).astype(np.int64)
        given = _greedy(demand, held, capacity, most)
        if (given.sum(0) == demand).all():
            found, late = given, time
        elif found is None:
            return None
        else:
            early = time
    return found


def _greedy(demand: np.ndarray, held: np.ndarray, capacity: np.ndarray, most: int) -> np.ndarray:
    """Return samples (n, c) that at most `most` clients give, those first that have most of what is still needed."""
    needed, given = demand.copy(), np.zeros_like(held)
    offers = np.minimum(capacity, np.minimum(held, needed).sum(1))  # at least what a client can give now
    while needed.any() and offers.any() and most:
        best = int(offers.argmax())
        fitting = np.minimum(held[best], needed)
        offer = min(capacity[best], fitting.sum())
        if offer < offers[best]:  # others have given some of it; it may still be the best
            offers[best] = offer
            continue
        scarce = np.argsort(-needed, kind="stable")
        given[best, scarce] = np.diff(np.minimum(np.cumsum(fitting[scarce]), offer), prepend=0)
        needed -= given[best]
        offers[best], most = 0, most - 1
    return given


def divide(
    demand: np.ndarray,
    held: np.ndarray,
    per_sample: np.ndarray,
    to_send: np.ndarray,
    most: int,
    time_limit: float,
) -> np.ndarray | None:
    """Return the samples (k, c) of each client that let the slowest end first; None where none are found.

    The variables of the mixed-integer programme are n_ij, samples of class j at client i; chosen_i, which is 1 where
    all may be; and the time.

    Args:
        demand: samples of each class, (c,) int64.
        held: those that each client has, (k, c) int64.
        per_sample, to_send: seconds (k,) that a client takes for a sample, and for the model.
        most: clients that may take part.
        time_limit: seconds of the solver.
    """
    k, c = held.shape
    of_client = sparse.kron(sparse.eye_array(k), np.ones((1, c)))  # sums of n over classes
    of_class = sparse.kron(np.ones((1, k)), sparse.eye_array(c))  # and over clients
    seconds = [of_client.multiply(per_sample[:, None]), sparse.diags_array(to_send), -np.ones((k, 1))]
    only_chosen = [of_client, sparse.diags_array(-held.sum(1, dtype=float)), np.zeros((k, 1))]
    result = optimize.milp(
        np.concatenate([np.zeros(k * c + k), [1]]),
        integrality=np.concatenate([np.ones(k * c + k), [0]]),
        bounds=optimize.Bounds(
            np.concatenate([np.zeros(k * c), np.full(k, k <= most), [0]]),
            np.concatenate([np.minimum(held, demand).ravel(), np.ones(k), [np.inf]]),
        ),
        constraints=[
            optimize.LinearConstraint(sparse.hstack([of_class, np.zeros((c, k + 1))]), demand, demand),
            optimize.LinearConstraint(sparse.hstack(seconds), ub=0),
            optimize.LinearConstraint(sparse.hstack(only_chosen), ub=0),
            optimize.LinearConstraint(np.concatenate([np.zeros(k * c), np.ones(k), [0]]), ub=most),
        ],
        options={"time_limit": time_limit, "mip_rel_gap": GAP},
    )
    return None if result.x is None else np.rint(result.x[: k * c]).astype(np.int64).reshape(k, c)
