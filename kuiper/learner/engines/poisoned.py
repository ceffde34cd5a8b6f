"""An engine whose attackers train on poisoned batches, so that no algorithm needs to know of them."""

from collections.abc import Iterator
from copy import copy
from dataclasses import replace
from functools import partial
from itertools import groupby, starmap
from typing import Any

import numpy as np
import torch
from torch.utils._pytree import tree_map

from kuiper.attacks.poisoning import Poisoning
from kuiper.data.source import Batch
from kuiper.learner.batches import Batches
from kuiper.learner.engines.builtin import Batched, Sequential
from kuiper.learner.engines.training import Columns, LocalTraining


class PoisonedBatches(Batches):
    """The batches of attackers, poisoned after augmentation."""

    def __init__(self, clean: Batches, poisoning: Poisoning) -> None:
        vars(self).update(vars(clean))
        self._attack = poisoning

    def _poisoned(self, node: int, inputs: Any, labels: torch.Tensor) -> Batch:
        """Leave the batch of an honest node as it is: an engine tries itself on node 0."""
        return self._attack.poisoned(node, inputs, labels) if node in self._attack.triggers else (inputs, labels)

    def stacked(self, nodes: np.ndarray, number: int) -> Batch:
        batches = super().stacked(nodes, number)
        each = [
            self._poisoned(node, *tree_map(partial(torch.select, dim=0, index=index), batches))
            for index, node in enumerate(nodes.tolist())
        ]
        return tree_map(lambda *parts: torch.stack(parts), *each)

    def walks(self, nodes: np.ndarray, numbers: range) -> Iterator[Iterator[Batch]]:
        for node, walk in zip(nodes.tolist(), super().walks(nodes, numbers), strict=True):
            yield starmap(partial(self._poisoned, node), walk)


class Poisoned:
    """An engine that passes honest nodes to another one, and carries out a `Poisoning` on the attackers."""

    def __init__(self, honest: Sequential | Batched, poisoning: Poisoning) -> None:
        self.chunk_size = honest.chunk_size
        self._honest = honest
        self._attacking = copy(honest)
        self._attacking.batches = PoisonedBatches(honest.batches, poisoning)
        self._poisoning = poisoning
        self._parameters = honest.model.parameters

    def gradients(self, thetas: torch.Tensor, nodes: np.ndarray, number: int, rows: torch.Tensor) -> np.ndarray:
        losses = np.empty(len(nodes))
        for attacks, part in self._runs(nodes, number):
            points, engine = thetas if thetas.dim() == 1 else thetas[part], self._attacking if attacks else self._honest
            losses[part] = engine.gradients(points, nodes[part], number, rows[part])
            if attacks:
                own = rows[part, : self._parameters].mul_(self._poisoning.boost)
                if (mask := self._mask(points, nodes[part], range(number, number + 1))) is not None:
                    own.masked_fill_(mask, 0)
        return losses

    def updates(
        self, theta: torch.Tensor, nodes: np.ndarray, numbers: range, training: LocalTraining, rows: torch.Tensor
    ) -> Columns:
        plan, before, columns = self._poisoning, (numbers.start - 1) // len(numbers), []
        steps = plan.local_steps or len(numbers)
        own_numbers = range(before * steps + 1, (before + 1) * steps + 1)
        if self._honest.model.step.inner is not None:  # These batches are steps of the job.
            before, own_numbers = numbers.start - 1, numbers
        for attacks, part in self._runs(nodes, before + 1):
            first, local = theta if theta.dim() == 1 else theta[part], training.at(part)
            if not attacks:
                columns.append(self._honest.updates(first, nodes[part], numbers, local, rows[part]))
                continue
            mask = self._mask(first, nodes[part], own_numbers)
            local = replace(local, lr_scale=local.lr_scale * plan.lr_scale, mask=mask)
            columns.append(self._attacking.updates(first, nodes[part], own_numbers, local, rows[part]))
            rows[part] *= plan.boost
            if local.private is not None:  # these are not sent
                rows[part, local.private] /= plan.boost
        return {name: np.concatenate([each[name] for each in columns]) for name in columns[0]}

    def _runs(self, nodes: np.ndarray, step: int) -> Iterator[tuple[bool, slice]]:
        """Iterate over runs of nodes that all attack in a step, or are all honest. Slices of tensors copy nothing."""
        attackers, start = self._poisoning.triggers if step in self._poisoning.steps else {}, 0
        for attacks, run in groupby(node in attackers for node in nodes.tolist()):
            stop = start + len(list(run))
            yield attacks, slice(start, stop)
            start = stop

    def _mask(self, thetas: torch.Tensor, nodes: np.ndarray, numbers: range) -> torch.Tensor | None:
        """Return Neurotoxin's mask (k, parameters) from the gradient at thetas on these batches without poison."""
        if not self._poisoning.neurotoxin:
            return None
        total, rows = thetas.new_zeros(2, len(nodes), thetas.shape[-1])
        for number in numbers:
            with self._honest.model.step.without_state(is_trial=False):
                self._honest.gradients(thetas, nodes, number, rows)
            total += rows
        return self._poisoning.mask(total[:, : self._parameters])
