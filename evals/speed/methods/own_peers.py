"""Gossip rounds with the user's `local_update` and `peer_update`, against a plain loop with one model per peer."""

from collections.abc import Iterator
from types import SimpleNamespace

import torch

from evals.speed.large import user_steps
from evals.speed.methods import Comparison
from evals.speed.methods.plain import FEDERATED, LOCAL_STEPS, LR, batch
from kuiper.models.mnist_cnn import mnist_cnn

PEERS = 10


def ring(rounds: Iterator[int]) -> None:
    models = [mnist_cnn((1, 28, 28), 10) for _ in range(PEERS)]
    optimizers = [torch.optim.SGD(model.parameters(), lr=LR) for model in models]
    for _ in rounds:
        for model, optimizer in zip(models, optimizers, strict=True):
            user_steps.update(model, (batch() for _ in range(LOCAL_STEPS)), optimizer)
        sent = [{name: tensor.clone() for name, tensor in model.state_dict().items()} for model in models]
        for peer, model in enumerate(models):
            neighbours = (sent[peer - 1], sent[(peer + 1) % PEERS])
            user_steps.mix(model, [SimpleNamespace(weights=each, mixing_weight=1 / 3) for each in neighbours])


COMPARISONS = {
    "`peer_update`, CNN": Comparison(
        FEDERATED
        | {
            "algorithm": {"d_psgd": {"local_steps": LOCAL_STEPS}},
            "num_workers": PEERS,
            "topology": "ring",
            "local_update": {"_target_": "user_steps.update"},
            "peer_update": {"_target_": "user_steps.mix"},
        },
        ring,
        length="steps",
    )
}
