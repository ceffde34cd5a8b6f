"""FedAvg with the user's `train_step` or `local_update`, against a plain loop over the same function."""

from collections.abc import Callable, Iterator
from functools import partial

import torch
from torch import nn

from evals.speed.large import user_steps
from evals.speed.methods import Comparison
from evals.speed.methods.plain import BATCH, FEDERATED, LOCAL_STEPS, LR, ROUND
from kuiper.models.mnist_cnn import mnist_cnn
from kuiper.models.torchvision_model import resnet18

MODELS = {"CNN": (mnist_cnn, (1, 28, 28), 10), "ResNet-18": (resnet18, (3, 32, 32), 2)}
"""The model, the shape of a sample, and the clients per round."""


def fedavg(rounds: Iterator[int], network: Callable[..., nn.Module], shape: tuple[int, ...], cohort: int) -> None:
    inputs, labels, client = torch.randn(2000, *shape), torch.randint(10, (2000,)), network(shape, 10)
    local = [each for each in client.state_dict().values() if each.is_floating_point()]
    shared, mean = [each.clone() for each in local], [each.clone() for each in local]
    for _ in rounds:
        torch._foreach_zero_(mean)
        for _ in range(cohort):
            torch._foreach_copy_(local, shared)
            batches = ((inputs[index], labels[index]) for index in torch.randint(len(labels), (LOCAL_STEPS, BATCH)))
            user_steps.update(client, batches, torch.optim.SGD(client.parameters(), lr=LR))
            torch._foreach_add_(mean, local, alpha=1 / cohort)
        torch._foreach_copy_(shared, mean)


COMPARISONS = {
    f"`{key}`, {name}": Comparison(
        FEDERATED
        | {
            "algorithm": {"fedavg": ROUND | {"clients_per_round": cohort}},
            "model": network.__name__,
            "dataset": {"noise": {"shape": list(shape)}},
            key: {"_target_": f"user_steps.{function}"},
        },
        partial(fedavg, network=network, shape=shape, cohort=cohort),
    )
    for key, function in (("train_step", "step"), ("local_update", "update"))
    for name, (network, shape, cohort) in MODELS.items()
}
