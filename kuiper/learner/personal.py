"""Clients that keep private tensors, or their optimizer's state, between rounds.

Letters: k clients, d shared values of a model, p private values.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import replace
from typing import Any

import numpy as np
import torch

from kuiper.errors import SpecError
from kuiper.learner.evaluate import evaluate_nodes
from kuiper.learner.learner import Learner
from kuiper.learner.training import Columns, LocalTraining
from kuiper.optim import Optimizer, State

PRIVATE, OPTIMIZER = "private tensors", "local optimizer "
"""In the state of clients: the name of their private values (k, p), and the prefix of their optimizer's state."""


class PersonalLearner(Learner):
    """A learner whose models and updates hold the shared tensors only.

    Links, aggregators, compressors and attacks therefore never see a private value.

    Args:
        whole: the learner of the whole model, which still has its initial weights.
        private: names of the tensors that stay on their client.

    Attributes:
        theta: (d,) the shared part of the initial model.

    Raises:
        SpecError: a name is unknown, or no parameter is left to share.
    """

    def __init__(self, whole: Learner, private: Collection[str] = ()) -> None:
        model = whole.model
        if unknown := [name for name in private if name not in model.slices]:
            raise SpecError(
                f"algorithm: the private tensor {unknown[0]!r} is not a trainable parameter or an aggregated buffer",
                f"choose among {', '.join(model.slices)}; BatchNorm statistics need `buffers: aggregate`",
            )
        if model.trainable.keys() <= set(private):
            raise SpecError("algorithm: all trainable parameters are private", "share at least one")
        self.whole, self.private = whole, tuple(private)
        is_private = torch.zeros_like(model.theta, dtype=torch.bool)
        for name in private:
            model.unflatten(is_private)[name].fill_(True)
        self._private, self._shared = is_private.nonzero()[:, 0], (~is_private).nonzero()[:, 0]
        self._parameters = int((self._shared < model.parameters).sum())
        self.theta, self._initial = model.theta[self._shared], model.theta[self._private]
        super().__init__(model, whole.data, whole.batches, whole.engine, whole.by_class)

    @property
    def size(self) -> int:
        return len(self._shared)

    @property
    def parameters(self) -> int:
        return self._parameters

    def client_state(self, clients: int, optimizer: Optimizer | None) -> State:
        """Return the state of clients that have not trained yet, with that of an optimizer if they keep it."""
        state = {} if optimizer is None else optimizer.init(self.joined(self.theta, self._initial))
        state = {PRIVATE: self._initial} | {OPTIMIZER + name: each for name, each in state.items()}
        return {name: each.repeat(clients, *[1] * each.dim()) for name, each in state.items()}

    def joined(self, theta: torch.Tensor, private: torch.Tensor) -> torch.Tensor:
        """Return whole models (..., d + p) from shared values (d,) and private values (..., p)."""
        models = theta.new_empty(*private.shape[:-1], self.model.size)
        models[..., self._shared], models[..., self._private] = theta, private
        return models

    def personal_updates(
        self, own: State, theta: torch.Tensor, nodes: np.ndarray, numbers: range, training: LocalTraining
    ) -> tuple[torch.Tensor, Columns]:
        """Train clients on the batches `numbers`, as `Learner.updates` does, and advance their state `own` in place.

        A client whose training gives NaN or Inf keeps its earlier state, so that it can recover in its next round.
        """
        if training.offsets is not None:
            offsets = theta.new_zeros(len(nodes), self.model.parameters)
            offsets[:, self._shared[: self.parameters]] = training.offsets
            training = replace(training, offsets=offsets)
        results: list[tuple[State, torch.Tensor]] = []

        def compute(indices: np.ndarray, numbers: range, out: torch.Tensor) -> Columns:
            index = torch.from_numpy(indices).to(theta.device)
            state = {name: each[index] for name, each in own.items() if name.startswith((PRIVATE, OPTIMIZER))}
            optimizer = {name.removeprefix(OPTIMIZER): each for name, each in state.items() if name != PRIVATE}
            local = replace(training.of(indices), state=optimizer or None, private=self._private)
            models = self.joined(theta, state[PRIVATE])
            changes = torch.empty_like(models)
            columns = self._engine.updates(models, nodes[indices], numbers, local, changes)
            out.copy_(changes[:, self._shared])
            state[PRIVATE] += changes[:, self._private]
            results.append((state, changes.isfinite().all(1)))
            return columns

        rows, columns = self._rows(nodes, numbers, compute, theta.device, None)
        state, finite = results[0]  # later ones are attackers' estimates of honest updates
        for name, each in state.items():
            own[name][finite] = each[finite]
        return rows, columns | {"samples": self.samples(nodes)}

    def gradients(self, *arguments: Any, **options: Any) -> Any:
        """Refuse to train without the state of clients, which would silently use the initial private values."""
        raise SpecError(
            "algorithm: it has private tensors, and calls the learner without them",
            "train with `super().train(...)`, or pass `learner.joined(...)` to `learner.whole`",
        )

    updates = gradients

    def client_scores(
        self, theta: torch.Tensor, private: torch.Tensor, part: str, samples: np.ndarray
    ) -> tuple[dict[str, Any], float]:
        """Return the test scores of one client's model, and its primary metric on its own samples of a set."""
        model, seed = self.joined(theta, private), self.batches.seed
        [local] = evaluate_nodes(self.model, model, self.data, self._trusted, part, [samples], seed)
        return self.whole.evaluate(model), local

    def private_state_dict(self, nodes: np.ndarray, private: torch.Tensor) -> State:
        """Return the private values (k, p) of clients as the module's tensors, named `CLIENT/TENSOR`."""
        named = {}
        for node, values in zip(nodes.tolist(), private, strict=True):
            views = self.model.unflatten(self.joined(self.theta, values))
            for name in self.private:
                tensor = self.model.as_module_tensor(name, views[name])
                named[f"{node}/{name}"] = tensor.cpu().clone(memory_format=torch.contiguous_format)
        return named

    # The server's model is that of a new client: it has the initial private values.

    def evaluate(self, theta: torch.Tensor) -> dict[str, Any]:
        return self.whole.evaluate(self.joined(theta, self._initial))

    def evaluate_nodes(self, theta: torch.Tensor, nodes: np.ndarray) -> tuple[str, list[float]]:
        return self.whole.evaluate_nodes(self.joined(theta, self._initial), nodes)

    def state(self, theta: torch.Tensor, wanted: Callable[[str], bool] | None = None) -> State:
        return self.whole.state(self.joined(theta, self._initial), wanted)
