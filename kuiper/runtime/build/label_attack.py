"""Check that the user's attack on labels is a fixed map.

It gets the labels of one sample, one batch or several nodes at once, depending on the engine, the placement and the
user's step. Only a fixed map gives the same result in all of these cases.
"""

import copy
import logging

import torch
from torch import Tensor

from kuiper import random
from kuiper.attacks.adversary import Adversary
from kuiper.data import Dataset

log = logging.getLogger(__name__)
_VALUES = 4096  # enough to show noise at a rate of 0.2%
_FAULT = "the function is no fixed map of labels, so its result depends on how kuiper groups the labels into calls"
_REMEDY = "use `label_noise` for random labels, or change them in a `local_update` that takes `byzantine`"


def check_label_attack(adversary: Adversary, data: Dataset, device: str) -> None:
    """Warn if a label's replacement depends on its position or on the other labels of a call."""
    trial, nodes = copy.copy(adversary), adversary.byzantine[:1]
    targets = data.targets[:_VALUES].to(device)
    if not targets.is_floating_point():
        targets = torch.arange(data.classes, device=device) if targets.ndim == 1 else targets.clamp(min=0)
    count = max(2, _VALUES // targets[0].numel())
    labels = targets[[index % len(targets) for index in range(count)]]

    def attacked(some: Tensor) -> Tensor:
        return trial.labels(nodes, some[None], data.classes)[0].double()

    def agrees(positions: list[int]) -> bool:
        return torch.allclose(attacked(labels)[positions], attacked(labels[positions]), atol=1e-5, equal_nan=True)

    ignores_order = agrees(random.permutation(0, "trial labels", 0, 0, count).tolist())
    if not (ignores_order and agrees([0, 0])):
        log.warning("attack: %s; %s", _FAULT, _REMEDY)
