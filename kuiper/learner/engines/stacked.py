"""The sequential engine for small MLPs on a CPU, where calling an operation takes longer than its arithmetic.

Each operation computes several nodes. The results must be bitwise identical to those of one node at a time, or they
would depend on the placement. BLAS does not promise that: it picks kernels by processor, shape and alignment, though
not by value. So each size of a block is first tried on random numbers, and is computed node by node if any bit differs.

Letters: k nodes, b samples of a batch, d parameters, i inputs and o outputs of a layer.
"""

import math
from collections.abc import Callable, Iterator
from functools import cache

import numpy as np
import torch
from torch import Tensor
from torch.nn import functional

from kuiper import random
from kuiper._base.memory.buffers import aligned_like
from kuiper._base.memory.pieces import ALIGNMENT
from kuiper.data.source import Batch, are_classes
from kuiper.learner.batches import Batches
from kuiper.learner.engines.builtin import Sequential, first_pass, join
from kuiper.learner.engines.training import Columns, LocalTraining, utilities
from kuiper.learner.flat import FlatModel
from kuiper.optim.in_place import is_elementwise
from kuiper.tasks.chain import Chain

_IN_CACHE = 1 << 19
"""Parameters and activations of the nodes that are computed together."""
_COMPARED, _MOST_TRIALS = 1 << 15, 16
"""A size of a block is tried until so many values of gradients are compared, or so many times."""

Backpropagate = Callable[[Tensor, Tensor, Tensor, Tensor, list[Tensor] | None], Tensor]
"""(models (d,) or (k, d), inputs (k, b, i), labels (k, b), rows (k, d) for the gradients, a list for the losses
(k, b) of the samples or None) -> losses (k,)."""


class Stacked(Sequential):
    """A `Sequential` engine for a `Chain`, see `chunk_size_of`."""

    def __init__(self, model: FlatModel, batches: Batches) -> None:
        super().__init__(model, batches)
        assert isinstance(model.written_out, Chain)
        self.chunk_size = chunk_size_of(model, batches)
        self._relus = [layer.relu for layer in model.written_out._layers]
        self._method = cache(self._fastest_exact_method)

    def gradients(self, thetas: Tensor, nodes: np.ndarray, number: int, rows: Tensor) -> np.ndarray:
        if not self._applies_to(nodes):
            return super().gradients(thetas, nodes, number, rows)
        losses, shared = np.empty(len(nodes)), self._aligned(thetas) if thetas.dim() == 1 else None
        for block, [(inputs, labels)] in self._blocks(nodes, range(number, number + 1)):
            models = self._aligned(thetas[block]) if shared is None else shared
            backpropagate = self._method(inputs.shape[0], models.dim(), torch.get_num_threads())
            losses[block] = backpropagate(models, inputs, labels, rows[block], None).numpy()
        return losses

    def updates(
        self, theta: Tensor, nodes: np.ndarray, numbers: range, training: LocalTraining, rows: Tensor
    ) -> Columns:
        # A walk's batches lie side by side, so the later ones may be aligned unlike those of the trial.
        as_tried = self.batches.batch_size * self.batches.data.train_x[0].nbytes % ALIGNMENT == 0
        if not (as_tried and self._applies_to(nodes) and is_elementwise(training.optimizer)):
            return super().updates(theta, nodes, numbers, training, rows)
        losses, squares = np.empty((len(nodes), len(numbers))), np.empty(len(nodes))
        samples = first_pass(self.batches, nodes, numbers)
        for block, batches in self._blocks(nodes, numbers):
            first, gradients = theta.expand(len(nodes), -1)[block], rows[block]
            models = self._aligned(first)
            backpropagate = self._method(len(models), models.dim(), torch.get_num_threads())
            state = training.initial_state(models, block)
            each: list[Tensor] | None = [] if training.utility else None
            for step, (inputs, labels) in enumerate(batches):
                losses[block, step] = backpropagate(models, inputs, labels, gradients, each).numpy()
                training.add_terms(gradients, models, first, block, self.model.parameters)
                _, state = training.optimizer.step(models, gradients, state, training.lr_scale, out=models)
            training.keep_state(state, block)
            torch.sub(models, first, out=rows[block])
            if each is not None:
                of_nodes = zip(torch.cat(each, 1), samples[block], strict=True)
                squares[block] = [float(own[:count].double().square().sum()) for own, count in of_nodes]
        columns = {"loss": losses.mean(1)}
        return columns | {"utility": utilities(squares, samples)} if training.utility else columns

    def _applies_to(self, nodes: np.ndarray) -> bool:
        return len(nodes) > 1 and type(self.batches) is Batches  # not those of a backdoor

    def _blocks(self, nodes: np.ndarray, numbers: range) -> Iterator[tuple[slice, Iterator[Batch]]]:
        """Return `Batches.stacks`. Like `_walks`, this keys the global generator, which a user's algorithm may read."""
        self.model.seed(int(random.keys(self.batches.seed, "dropout", int(nodes[-1]), numbers.start)))
        return self.batches.stacks(nodes, numbers, self.chunk_size)

    def _aligned(self, thetas: Tensor) -> Tensor:
        """Copy models (d,) or (k, d) to memory that is aligned as in the trial."""
        return (self.model.theta if thetas.dim() == 1 else aligned_like(thetas)).copy_(thetas)

    def _fastest_exact_method(self, count: int, dimensions: int, threads: int) -> Backpropagate:
        generator, data = torch.Generator().manual_seed(count), self.batches.data
        shape, size, kept = (count, self.batches.batch_size), self.model.size, self.model.theta.clone()
        exact = True
        for _ in range(min(_MOST_TRIALS, math.ceil(_COMPARED / (count * size)))):
            thetas = torch.randn((count, size)[-dimensions:], generator=generator) / data.sample_values**0.5
            inputs = torch.randn(*shape, data.sample_values, generator=generator)
            labels = torch.randint(len(self.model.parts[-1]), shape, generator=generator)
            results = []
            for method in (self._together, self._one_by_one):
                rows, each = torch.empty(count, size), list[Tensor]()
                results.append([method(self._aligned(thetas), inputs, labels, rows, each), rows, *each])
            exact = exact and all(map(torch.equal, *results))
        self.model.theta.copy_(kept)
        return self._together if exact else self._one_by_one

    def _one_by_one(
        self, models: Tensor, inputs: Tensor, labels: Tensor, rows: Tensor, each: list[Tensor] | None
    ) -> Tensor:
        losses, of_samples = [], None if each is None else list[Tensor]()
        for index, row in enumerate(rows):
            if models.dim() == 2:
                self.model.theta.copy_(models[index])
            loss, gradients = self.model.gradients(inputs[index].clone(), labels[index], of_samples)
            join(gradients, row)
            losses.append(loss)
        if each is not None and of_samples is not None:
            each.append(torch.stack(of_samples))
        return torch.stack(losses)

    def _together(
        self, models: Tensor, inputs: Tensor, labels: Tensor, rows: Tensor, each: list[Tensor] | None
    ) -> Tensor:
        """Do the operations of `Chain.gradients` with one more dimension."""
        tensors = self.model.parts if models.dim() == 1 else list(self.model.unflatten(models).values())
        weights, activations = [each.expand(inputs.shape[0], -1, -1) for each in tensors[::2]], [inputs]
        for weight_koi, bias, relu in zip(weights, tensors[1::2], self._relus, strict=True):
            out_kbo = torch.baddbmm(bias.unsqueeze(-2), activations[-1], weight_koi.mT)
            activations.append(out_kbo.relu_() if relu else out_kbo)
        logs, picked = activations[-1].log_softmax(2), labels.unsqueeze(2)
        losses = torch.stack(list(map(functional.nll_loss, logs.unbind(), labels.unbind())))
        if each is not None:
            each.append(logs.gather(2, picked).neg_()[:, :, 0])
        slope_kbo = logs.exp_().scatter_add_(2, picked, logs.new_full(picked.shape, -1.0)).div_(labels.shape[1])
        gradients: list[Tensor] = []
        for index in reversed(range(len(weights))):
            if self._relus[index]:
                slope_kbo.mul_(activations[index + 1].sign())
            gradients += [slope_kbo.sum(1), torch.bmm(slope_kbo.mT, activations[index]).flatten(1)]
            if index:
                slope_kbo = torch.bmm(slope_kbo, weights[index])
        torch.cat(gradients[::-1], 1, out=rows)
        return losses


def chunk_size_of(model: FlatModel, batches: Batches) -> int:
    """Return how many nodes `Stacked` would compute together; 1 if it cannot compute this model on these batches."""
    data = batches.data
    if not (isinstance(model.written_out, Chain) and data.in_memory and not batches.transforms):
        return 1
    on_cpu = model.theta.is_cpu and data.train_x.is_cpu
    if not (on_cpu and data.train_x.dtype == torch.float32 and are_classes(data.train_y)):
        return 1
    activations = data.sample_values + sum(len(bias) for bias in model.parts[1::2])
    return max(1, _IN_CACHE // (model.size + batches.batch_size * activations))
