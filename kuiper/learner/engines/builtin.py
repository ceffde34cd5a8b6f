"""Two engines that compute gradients of a block of nodes, or train on the nodes.

`gradients` writes rows (k, d) for models thetas, (d,) or (k, d), and returns losses (k,). `updates` writes the changes
(k, d) by local training from such models, and returns columns: the mean `loss` (k,), and the `utility` (k,) if
asked, over the samples that a client uses before it uses one again. All are float64 on the CPU. Where rows hold
BatchNorm's statistics, a row of gradients holds old - new for them, and the optimiser is a
`kuiper.optim.SplitOptimizer`.
"""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from functools import partial
from typing import Any

import numpy as np
import torch
from torch.func import vmap
from torch.utils._pytree import tree_map_only

from kuiper import random
from kuiper._base.memory.buffers import empty_like
from kuiper._base.memory.pieces import Sink, into, is_large, is_split
from kuiper._base.user_code import trial_calls
from kuiper.data.source import Batch
from kuiper.data.targets import kind_of
from kuiper.errors import SpecError
from kuiper.learner.batches import Batches
from kuiper.learner.engines.training import Columns, LocalTraining, utilities
from kuiper.learner.flat import FlatModel
from kuiper.learner.module.copies import copy_all
from kuiper.optim import SplitOptimizer
from kuiper.optim.in_place import PiecewiseStep, is_elementwise, step_in_place
from kuiper.optim.layout import from_flat, to_flat
from kuiper.tasks.chain import has_gradient_hook
from kuiper.tasks.task import Gradients

_ON_CPU, _ON_GPU = 1 << 20, 1 << 24  # parameters and inputs of the nodes of one batched call


class Sequential:
    """An engine that computes one node after the other; for any model.

    Dropout and other random draws are keyed by (seed, node, batch number). BatchNorm trains on the
    statistics of each batch, as usual.
    """

    chunk_size = 1

    def __init__(self, model: FlatModel, batches: Batches) -> None:
        self.model = model
        self.batches = batches

    def gradients(self, thetas: torch.Tensor, nodes: np.ndarray, number: int, rows: torch.Tensor) -> np.ndarray:
        model, losses = self.model, []
        if is_split(model.theta) and model.streams:
            return self.stream(thetas, nodes, number, lambda index: into(rows[index]))
        for index, [batch] in enumerate(self._walks(nodes, range(number, number + 1))):
            if thetas.dim() == 2 or index == 0:
                model.theta.copy_(thetas if thetas.dim() == 1 else thetas[index])
            loss, gradients = model.gradients(*batch)
            join(gradients, rows[index])
            losses.append(loss)
        return on_cpu(losses)

    def stream(self, thetas: torch.Tensor, nodes: np.ndarray, number: int, sinks: Callable[[int], Sink]) -> np.ndarray:
        """Pass the gradient of each node to the sink for its index, and return the losses (k,)."""
        losses = []
        for index, [batch] in enumerate(self._walks(nodes, range(number, number + 1))):
            with self.model.at(thetas if thetas.dim() == 1 else thetas[index]):
                losses.append(self.model.stream(*batch, sinks(index)))
        return on_cpu(losses)

    def updates(
        self, theta: torch.Tensor, nodes: np.ndarray, numbers: range, training: LocalTraining, rows: torch.Tensor
    ) -> Columns:
        each: list[torch.Tensor] | None = [] if training.utility else None
        losses, squares, samples = [], [], first_pass(self.batches, nodes, numbers)
        large = is_split(theta) and self.model.streams  # a step per tensor takes many kernel launches
        in_pieces = large and training.plain and is_elementwise(training.optimizer)
        train = partial(self._train_in_pieces, len(numbers)) if in_pieces else self._train
        for index, walk in enumerate(self._walks(nodes, numbers)):
            losses += train(theta if theta.dim() == 1 else theta[index], walk, training, index, rows[index], each)
            if each is not None:
                squares.append(torch.cat(each)[: samples[index]].double().square().sum())
                each.clear()
        columns = {"loss": on_cpu(losses).reshape(len(nodes), -1).mean(1)}
        return columns | {"utility": utilities(on_cpu(squares), samples)} if training.utility else columns

    def _train(
        self,
        first: torch.Tensor,
        walk: Iterator[Batch],
        training: LocalTraining,
        index: int,
        update: torch.Tensor,
        each: list[torch.Tensor] | None,
    ) -> list[torch.Tensor]:
        """Train one node from the model `first` (d,), write its change to `update` (d,), and return its losses."""
        model, optimizer, losses = self.model, training.optimizer, []
        theta = model.theta.copy_(first)
        state = training.initial_state(theta, index)
        # A stateful optimiser has many operations: it is cheaper on all parameters at once.
        whole = model.keeps_statistics or bool(state) or not training.plain or isinstance(optimizer, SplitOptimizer)
        whole = whole or (not theta.is_cpu and is_elementwise(optimizer))  # one kernel launch for all tensors
        for batch in walk:
            loss, gradients = model.gradients(*batch, each)
            losses.append(loss)
            if whole:
                join(gradients, update)
                training.add_terms(update, theta, first, index, model.parameters)
                _, state = step_in_place(optimizer, theta, update, state, training.lr_scale, out=theta)
                continue
            for part, gradient in zip(model.parts, gradients, strict=True):
                optimizer.step(part, gradient, state, training.lr_scale, out=part)
        training.keep_state(state, index)
        torch.sub(theta, first, out=update)
        return losses

    def _train_in_pieces(
        self,
        steps: int,
        first: torch.Tensor,
        walk: Iterator[Batch],
        training: LocalTraining,
        index: int,
        update: torch.Tensor,
        each: list[torch.Tensor] | None,
    ) -> list[torch.Tensor]:
        """Do what `_train` does, but step each piece of the model as soon as its gradient is ready.

        The backward pass still reads the parameters then, so steps alternate between two buffers.
        """
        state = None if steps == 1 and training.state is None else training.initial_state(first, index)
        buffers, theta, losses = [empty_like(first) for _ in range(min(2, steps - 1))], first, []
        for number, batch in enumerate(walk, 1):
            out, origin = (update, first) if number == steps else (buffers[number % len(buffers)], None)
            step = PiecewiseStep(training.optimizer, theta, state, training.lr_scale, out, origin)
            with self.model.at(theta):
                losses.append(self.model.stream(*batch, step, each))
            theta = out
        return losses

    def _walks(self, nodes: np.ndarray, numbers: range) -> Iterator[Iterator[Batch]]:
        """Iterate over nodes, and for each over its batches, with the model ready to train on them.

        Random draws are keyed by the first batch and continue from there: a key for each takes 5% of a small step.
        """
        self.model.train_mode()
        keys = random.keys(self.batches.seed, "dropout", nodes, numbers[0]).tolist()
        for index, walk in enumerate(self.batches.walks(nodes, numbers)):
            self.model.seed(keys[index])
            if self.model.node_calls.functions:
                with self._at_node(int(nodes[index]), numbers, follows=index > 0):
                    yield walk
            else:
                yield walk

    def _at_node(self, node: int, numbers: range, follows: bool) -> AbstractContextManager[dict[str, Any]]:
        """Return a context in which the module has the attributes that the user's functions have set for a node."""
        return self.model.node_calls.at(node, follows=follows)


def first_pass(batches: Batches, nodes: np.ndarray, numbers: range) -> np.ndarray:
    """Return how many samples (k,) each node uses in these batches before it uses one again."""
    return np.minimum(batches.sizes[nodes], len(numbers) * batches.batch_size)


def join(gradients: Gradients, row: torch.Tensor) -> None:
    """Write the gradients of all parts to row (d,)."""
    if row.is_cpu and not is_large(len(row)):
        torch.cat([each if each.dim() == 1 else to_flat(each, 0) for each in gradients], out=row)
        return
    parts = row.split([each.numel() for each in gradients])
    copy_all((from_flat(part, each.shape), each.detach()) for part, each in zip(parts, gradients, strict=True))


def on_cpu(losses: list[torch.Tensor]) -> np.ndarray:
    """Copy all losses to the CPU at once: one by one would wait for a GPU at every step."""
    return torch.stack(losses).double().cpu().numpy()


def _channels_first(tensor: torch.Tensor) -> torch.Tensor:
    """Copy a stack of images or convolution weights. Under vmap, cuDNN's BatchNorm fails for channels_last."""
    return tensor.clone(memory_format=torch.contiguous_format) if tensor.dim() == 5 else tensor


class Batched:
    """An engine that computes a block of nodes at once with torch.func.vmap; for small, dense models.

    Attributes:
        chunk_size: nodes at once: enough that the call itself costs little, few enough for the cache.

    Raises:
        SpecError: the model draws random numbers (dropout, stochastic depth), which one call for many nodes
            cannot key, or does something else that vmap cannot do.
    """

    def __init__(self, model: FlatModel, batches: Batches) -> None:
        self.model = model
        self.batches = batches
        at_once = _ON_CPU if model.theta.is_cpu else _ON_GPU
        data = batches.data
        has_logits_per_token = data.vocabulary and kind_of(data.targets) == "tokens"
        values = data.sample_values * (data.classes if has_logits_per_token else 1)
        self.chunk_size = max(1, at_once // (model.size + batches.batch_size * values))
        self._losses = vmap(self._node_losses)
        self._try()

    def _node_losses(
        self, tensors: dict[str, torch.Tensor], x: Any, y: Any, *, per_sample: bool
    ) -> tuple[torch.Tensor, list[torch.Tensor], dict[str, torch.Tensor]]:
        """Return one node's loss, the losses of its samples if asked for, and its running buffers afterwards."""
        model = self.model
        outputs = model.forward(x, tensors)
        each = [model.task.losses(tree_map_only(torch.Tensor, torch.Tensor.detach, outputs), y)] if per_sample else []
        return model.task.vmapped_loss(outputs, y), each, {name: tensors[name] for name in model.statistics}

    def _try(self) -> None:
        """Compute a batch, so that a model that cannot be batched fails before anything runs."""
        model = self.model
        reason = ""
        if model.behaviour.draws_outside_torch:
            reason = "it draws random numbers from NumPy or `random`"
        elif model.accumulation > 1:
            reason = "grad_accumulation splits its batches"
        elif hooked := [name for name, parameter in model.trainable.items() if has_gradient_hook(parameter)]:
            reason = f"{hooked[0]} has a gradient hook"
        elif len(nodes := self.batches.hosted[:1]):
            try:
                with trial_calls():
                    self.gradients(model.theta, nodes, 1, model.theta.new_empty(1, model.size))
            except (RuntimeError, ValueError) as error:
                reason = str(error)
        if reason:
            raise SpecError(
                f"batched cannot compute this model: {reason}",
                "use engine: sequential; one call for many nodes cannot key what each of them "
                "draws (dropout, stochastic depth)",
                key="engine",
            )

    def _statistics(self, named: dict[str, torch.Tensor], nodes: int) -> dict[str, torch.Tensor]:
        """Copy the running buffers for each node; those of the module where rows hold none."""
        return {
            name: self.model.as_module_tensor(name, named[name]).clone() if name in named else own.repeat(nodes, 1)
            for name, own in self.model.statistics.items()
        }

    def gradients(
        self,
        thetas: torch.Tensor,
        nodes: np.ndarray,
        number: int,
        rows: torch.Tensor,
        each: list[torch.Tensor] | None = None,
    ) -> np.ndarray:
        losses = np.empty(len(nodes))
        self.model.train_mode()
        thetas = thetas.expand(len(nodes), -1)
        for start in range(0, len(nodes), self.chunk_size):
            block = slice(start, start + self.chunk_size)
            x, y = self.batches.stacked(nodes[block], number)
            model, count = self.model, len(nodes[block])
            before = model.unflatten(thetas[block])
            parameters = {
                name: model.as_module_tensor(name, before[name]).detach().requires_grad_() for name in model.trainable
            }
            # A node's loss depends on its own parameters only: the gradient of the sum is all gradients.
            # torch.func.grad would do the same, and import torch._dynamo (2 s) first.
            tensors = parameters | self._statistics(before, count)
            if not model.theta.is_cpu:
                tensors, x = tree_map_only(torch.Tensor, _channels_first, (tensors, x))
            values, of_samples, statistics = self._losses(tensors, x, y, per_sample=each is not None)
            if each is not None:
                each += of_samples
            model.guard.check()
            found = torch.autograd.grad(values.sum(), list(parameters.values()), allow_unused=True)
            gradients, flags = model.completed(found, (count,))
            changes = (before[name] - now.detach().float() for name, now in statistics.items() if name in before)
            for place, part in zip(model.unflatten(rows[block]).values(), (*gradients, *changes), strict=True):
                place.copy_(part)  # Gradients come transposed, so flattening them first would copy them twice.
            if flags:
                rows[block, -model.flags :] = flags[0]
            losses[block] = values.detach().cpu()
        return losses

    def updates(
        self, theta: torch.Tensor, nodes: np.ndarray, numbers: range, training: LocalTraining, rows: torch.Tensor
    ) -> Columns:
        losses, squares = np.zeros(len(nodes)), np.zeros(len(nodes))
        samples = first_pass(self.batches, nodes, numbers)
        for start in range(0, len(nodes), self.chunk_size):
            block = slice(start, start + self.chunk_size)
            first = theta.expand(len(nodes), -1)[block]
            here = first.clone(memory_format=torch.contiguous_format)
            state = training.initial_state(here, block)
            each: list[torch.Tensor] | None = [] if training.utility else None
            for number in numbers:
                losses[block] += self.gradients(here, nodes[block], number, rows[block], each) / len(numbers)
                training.add_terms(rows[block], here, first, block, self.model.parameters)
                here, state = training.optimizer.step(here, rows[block], state, training.lr_scale, out=here)
            torch.sub(here, first, out=rows[block])
            training.keep_state(state, block)
            if each is not None:
                of_samples = torch.cat(each, dim=1).cpu().double().numpy()
                in_first_pass = np.arange(of_samples.shape[1]) < samples[block, None]
                squares[block] = (of_samples**2).sum(1, where=in_first_pass)
        columns = {"loss": losses}
        return columns | {"utility": utilities(squares, samples)} if training.utility else columns


ENGINES: dict[str, type[Sequential] | type[Batched]] = {"sequential": Sequential, "batched": Batched}
