"""The plan of an attack on samples, which the learner carries out."""

import sys
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from torch import Tensor

Trigger = Callable[[Any, int], Any]
"""(inputs of a batch, count) -> new inputs, of which the first `count` samples carry a trigger."""


def window(start: int | None = None, end: int | None = None, every: int | None = None) -> range:
    """Return the steps or rounds of an attack. They count from 1, and `end` is included."""
    return range(start or 1, end + 1 if end else sys.maxsize, every or 1)


@dataclass(frozen=True)
class Poisoning:
    """Changes to the samples, the local training and the updates of attackers.

    Attributes:
        target: class of poisoned samples.
        trigger: applied to test samples.
        triggers: applied to training samples, by the id of the attacker.
        fraction: of each batch that is poisoned.
        steps: steps or rounds of the attack. In all others, attackers are honest.
        boost: factor of an attacker's update or gradient.
        neurotoxin: fraction of the parameters whose gradient an attacker sets to zero.
        local_steps: of an attacker in a round; None for those of an honest client.
        lr_scale: factor of an attacker's local learning rate.
    """

    target: int
    trigger: Trigger
    triggers: Mapping[int, Trigger]
    fraction: float
    steps: range = window()
    boost: float = 1.0
    neurotoxin: float = 0.0
    local_steps: int | None = None
    lr_scale: float = 1.0

    def poisoned(self, node: int, inputs: Any, labels: Tensor) -> tuple[Any, Tensor]:
        """Return an attacker's batch with its first samples triggered and relabelled; batches are in random order."""
        if not self.fraction:
            return inputs, labels
        count, labels = max(1, round(self.fraction * len(labels))), labels.clone()
        labels[:count] = self.target
        return self.triggers[node](inputs, count), labels

    def mask(self, clean_kd: Tensor) -> Tensor:
        """Return Neurotoxin's mask (k, d): True at the largest magnitudes of each gradient on clean samples.

        Of equal ones the first count, which `topk` leaves open.
        """
        sizes_kd, count = clean_kd.abs(), max(1, round(self.neurotoxin * clean_kd.shape[1]))
        least_k1 = sizes_kd.topk(count, sorted=False).values.amin(1, keepdim=True)
        larger_kd, equal_kd = sizes_kd > least_k1, sizes_kd == least_k1
        return larger_kd | (equal_kd & (equal_kd.cumsum(1) <= count - larger_kd.sum(1, keepdim=True)))
