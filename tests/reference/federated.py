"""References of the federated algorithms. Who takes part in a round, 3 of 7 clients, is read from the record."""

import numpy as np

from tests.reference.cases import ATTACKED, LIAR, case
from tests.reference.simulation import BATCH, LR, STEPS, UNEQUAL_DEVICES, N, lr

ROUNDS = {"rounds": STEPS, "devices": UNEQUAL_DEVICES}
K = 3
PARTIAL = {"clients_per_round": 3, "local_steps": K}


def rounds(run):
    for line in run.events("step"):
        assert len(line["clients"]) == 3
        yield line["step"], line["clients"]


def train(run, x, client, t, steps=K, extra=lambda y: 0, momentum=0.0):
    """Return the update of local SGD, with `extra(y)` added to each gradient."""
    y, velocity = x, 0
    for k in range(1, steps + 1):
        gradient = run.gradient(y, client, (t - 1) * steps + k)
        velocity = momentum * velocity + gradient + extra(y)
        y = y - lr(t) * velocity
    return y - x


@case(ROUNDS, **PARTIAL, weighting="samples")
@case(ROUNDS, **PARTIAL, weighting="uniform")
def fedavg(run, weighting, **_):
    x = run.start
    for t, clients in rounds(run):
        weights = run.samples[clients] if weighting == "samples" else None
        x = x + np.average([train(run, x, i, t) for i in clients], 0, weights)
        yield x


@case(ROUNDS | ATTACKED | {"f": 2, "server_optimizer": {"fedavgm": {"lr": 0.7, "momentum": 0.5}}}, **PARTIAL)
def fedavg__robust_with_server_momentum(run, **_):
    """f = 2 of 7 scales to 1 of 3, so the trimmed mean is the median."""
    x, velocity = run.start, 0
    for t, clients in rounds(run):
        velocity = 0.5 * velocity + np.median([train(run, x, i, t) * (-1 if i == LIAR else 1) for i in clients], 0)
        x = x + 0.7 * velocity
        yield x


@case(ROUNDS, **PARTIAL, proximal_mu=0.7)
def fedprox(run, proximal_mu, **_):
    x = run.start
    for t, clients in rounds(run):
        updates = [train(run, x, i, t, extra=lambda y, x=x: proximal_mu * (y - x)) for i in clients]
        x = x + np.average(updates, 0, run.samples[clients])
        yield x


@case(ROUNDS, **PARTIAL, q=0.6)
def qfedavg(run, q, **_):
    x = run.start
    for t, clients in rounds(run):
        losses = np.array([run.loss_and_gradient_on(x, run.learner.batches.shard(i))[0] for i in clients])
        deltas = -np.stack([train(run, x, i, t) for i in clients]) / lr(t)
        x = x - losses**q @ deltas / (q * losses ** (q - 1) * (deltas**2).sum(1) + losses**q / lr(t)).sum()
        yield x


@case(ROUNDS | {"optimizer": {"sgd": {"lr": LR, "momentum": 0.5}}}, clients_per_round=3, local_epochs=1.0)
def fednova(run, **_):
    x, rho = run.start, 0.5
    for t, clients in rounds(run):
        p, tau = run.samples[clients] / run.samples[clients].sum(), np.ceil(run.samples[clients] / BATCH).astype(int)
        a = (tau - rho * (1 - rho**tau) / (1 - rho)) / (1 - rho)
        updates = np.stack([train(run, x, i, t, int(steps), momentum=rho) for i, steps in zip(clients, tau, strict=True)])
        x = x + (p @ a) * (p / a) @ updates
        yield x


@case(ROUNDS, **PARTIAL)
def scaffold(run, momentum=0.0, effective_steps=K, **_):
    x, variates = run.start, 0 * run.starts
    for t, clients in rounds(run):
        c = variates.mean(0)
        updates = np.stack([train(run, x, i, t, extra=lambda y, shift=c - variates[i]: shift, momentum=momentum) for i in clients])
        variates[clients] += -c - updates / (effective_steps * lr(t))
        x = x + updates.mean(0)
        yield x


@case(ROUNDS | {"optimizer": {"sgd": {"lr": LR, "momentum": 0.5}}}, **PARTIAL)
def scaffold__momentum(run, **_):
    return scaffold(run, 0.5, 1 + 1.5 + 1.75)


@case(ROUNDS, clients_per_round=3, local_epochs=1.5)
def scaffold__epochs(run, local_epochs, aggregate=np.mean, liar=None, **_):
    """Algorithm 1 with option II, and each client's own K. The server keeps c from the changes that clients send."""
    x, c, variates = run.start, 0 * run.start, 0 * run.starts
    steps = np.ceil(local_epochs * run.samples / BATCH).astype(int)
    assert len(set(steps)) > 2
    for t, clients in rounds(run):
        delta_y, delta_c = [], []
        for i in clients:
            update = train(run, x, i, t, int(steps[i]), extra=lambda y, shift=c - variates[i]: shift)
            variates[i] += -c - update / (steps[i] * lr(t))
            delta_y.append(-update if i == liar else update)
            delta_c.append(-c - delta_y[-1] / (steps[i] * lr(t)))
        x, c = x + aggregate(delta_y, 0), c + len(clients) / N * aggregate(delta_c, 0)
        yield x


@case(ROUNDS | ATTACKED | {"f": 2}, clients_per_round=3, local_epochs=1.5)
def scaffold__epochs_robust(run, local_epochs, **_):
    return scaffold__epochs(run, local_epochs, np.median, LIAR)


@case(ROUNDS, **PARTIAL, alpha=0.4)
def feddyn(run, alpha, **_):
    x, h, last = run.start, 0, 0 * run.starts
    for t, clients in rounds(run):
        updates = np.stack([train(run, x, i, t, extra=lambda y, x=x, i=i: alpha * (y - x) - last[i]) for i in clients])
        last[clients] -= alpha * updates
        h = h - alpha * updates.sum(0) / N
        x = x + updates.mean(0) - h / alpha
        yield x


@case(ROUNDS, buffer=2, concurrency=5, local_steps=K, weighting="samples")
def fedbuff(run, **_):
    """The sum of the discounted updates, as in the authors' FLSim, over the undiscounted weights, as in the paper."""
    models, lines = {1: run.start}, run.events("step")
    assert any(len(set(line["staleness"])) > 1 for line in lines)
    for t, line in enumerate(lines, 1):
        clients, staleness = line["clients"], np.array(line["staleness"], int)
        updates = [train(run, models[t - s], i, int(t - s)) for i, s in zip(clients, staleness, strict=True)]
        models[t + 1] = models[t] + np.average(updates / np.sqrt(1 + staleness)[:, None], 0, run.samples[clients])
        yield models[t + 1]
