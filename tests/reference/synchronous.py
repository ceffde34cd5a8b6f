"""References of the synchronous and Byzantine-robust algorithms."""

import math

import numpy as np

from tests.reference.cases import ATTACKED, EVERY_STEP, HONEST, LIAR, TOP_K, case, flipped, top_k, trimmed
from tests.reference.simulation import LR, UNEQUAL_DEVICES, N, lr

MOMENTUM = {"optimizer": {"sgd": {"lr": LR, "momentum": 0.5}}}


def first(run, count):
    """Return the workers that make a quorum: the attacker, then the fastest."""
    return [LIAR, *(node for node in np.argsort(run.ms_per_sample) if node != LIAR)][:count]


@case(MOMENTUM | TOP_K)
def all_reduce(run):
    x, velocity, error = run.start, 0, 0
    for t in EVERY_STEP:
        corrected = run.gradients(x, t) + error
        error = corrected - top_k(corrected)
        velocity = 0.5 * velocity + top_k(corrected).mean(0)
        x = x - lr(t) * velocity
        yield x


@case(ATTACKED | MOMENTUM | {"quorum": 5, "devices": UNEQUAL_DEVICES, "worker_momentum": {"damped": {"beta": 0.6}}})
def parameter_server(run):
    x, velocity, momenta = run.start, 0, 0
    for t in EVERY_STEP:
        momenta = 0.6 * momenta + 0.4 * run.gradients(x, t)
        velocity = 0.5 * velocity + trimmed(flipped(momenta)[first(run, 5)])
        x = x - lr(t) * velocity
        yield x


@case(ATTACKED)
def collectives(run):
    x = run.starts
    for t in EVERY_STEP:
        x = x - lr(t) * trimmed(flipped(run.gradients(x, t)))
        yield x[HONEST]


@case(ATTACKED | {"aggregator": "average"}, non_iid=True)
@case(ATTACKED, non_iid=False)
def learn(run, non_iid):
    """Contraction rounds use the mean: a robust aggregator would agree after one, and hide how many there are."""
    x, f = run.starts, 0 if non_iid else 1
    for t in EVERY_STEP:
        directions = np.stack([trimmed(flipped(run.gradients(asked, t)), f) for asked in flipped(x)])
        for _ in range(math.ceil(math.log2(t + 1)) if non_iid else 0):
            directions = np.tile(trimmed(flipped(directions), f), (N, 1))
        x = np.tile(trimmed(flipped(x - lr(t) * directions), f), (N, 1))
        yield x[HONEST]


LYING_SERVERS = ATTACKED | {
    "f": 2, "num_servers": 5, "num_byzantine_servers": 2, "f_servers": 1, "byzantine_servers": [N + 3, N + 4],
    "server_attack": "zero",
}
"""One more server lies than is tolerated, so that the result differs for f = 0, 1 and 2."""


@case(LYING_SERVERS, variant="servers", gather_period=2, asynchronous=False)
@case(LYING_SERVERS, variant="median", gather_period=1, asynchronous=False)
def byzsgd(run, variant, gather_period, asynchronous):
    x, truthful = np.tile(run.start, (5, 1)), np.array([[1], [1], [1], [0], [0]])
    for t in EVERY_STEP:
        points = x * truthful if variant == "servers" else [np.median(x * truthful, axis=0)] * 5
        x = x - lr(t) * np.stack([trimmed(flipped(run.gradients(point, t)), 2) for point in points])
        if t % gather_period == 0:
            x = np.tile(trimmed(x * truthful, 1), (5, 1))
        yield x[:3]


@case(ATTACKED | {"num_servers": 2, "devices": UNEQUAL_DEVICES}, variant="median", asynchronous=True)
def byzsgd__quorum(run, **_):
    x = run.start
    for t in EVERY_STEP:
        x = x - lr(t) * trimmed(flipped(run.gradients(x, t))[first(run, N - 1)])
        yield [x, x]
