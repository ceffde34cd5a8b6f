"""References of the personalised algorithms. Each yields the server's model, and checks the clients' own scores."""

import numpy as np

from tests.reference.cases import case
from tests.reference.federated import PARTIAL, ROUNDS, fedavg, rounds, train
from tests.reference.simulation import CLASSES, FEATURES

HELD_OUT = ROUNDS | {"client_holdout": 0.25}


def check_scores(run, t, models):
    """Compare the recorded scores of round t with those of each client's model (N, d) on its held-out samples."""
    data, correct = run.learner.data, []
    for x, index in zip(models, data.held_out, strict=True):
        logits = data.train_x[index].double().numpy() @ x[:-CLASSES].reshape(CLASSES, FEATURES).T + x[-CLASSES:]
        correct.append(100.0 * (logits.argmax(1) == data.train_y[index].numpy()))
    means = [each.mean() for each in correct if len(each)]
    recorded = [run.events("evaluation")[t][f"nodes_{name}"] for name in ("mean", "weighted_mean", "worst")]
    np.testing.assert_allclose(recorded, [np.mean(means), np.concatenate(correct).mean(), min(means)])


def with_private(run, private):
    """FedAvg on the values where a mask (d,) is False. Each client keeps the others."""
    x, own = run.start, run.starts.copy()
    for t, clients in rounds(run):
        updates = np.stack([train(run, np.where(private, own[i], x), i, t) for i in clients])
        own[clients] += updates
        x = x + np.average(updates, 0, run.samples[clients]) * ~private
        check_scores(run, t, np.where(private, own, x))
        yield x


@case(HELD_OUT, **PARTIAL, head=["1.bias"])
def fedper(run, **_):
    return with_private(run, np.arange(len(run.start)) >= FEATURES * CLASSES)


@case(HELD_OUT | {"buffers": "aggregate"}, **PARTIAL)
def fedbn(run, **_):
    """Softmax regression has no BatchNorm; tests/laws/algorithms/test_personalization.py has a model with it."""
    return with_private(run, np.zeros(len(run.start), bool))


@case(HELD_OUT, **PARTIAL)
def local_only(run, **_):
    return with_private(run, np.ones(len(run.start), bool))


@case(HELD_OUT, **PARTIAL, proximal_mu=0.7)
def ditto(run, proximal_mu, **_):
    x, own = run.start, run.starts.copy()
    for (t, clients), averaged in zip(rounds(run), fedavg(run, "samples"), strict=True):
        for i in clients:
            own[i] += train(run, own[i], i, t, extra=lambda v, x=x: proximal_mu * (v - x))
        check_scores(run, t, own)
        x = averaged
        yield x
