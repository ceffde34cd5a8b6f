"""Clients that keep private tensors, or their optimizer's state, between rounds.

Letters: k clients, d shared values of a model, p private values.
"""

from collections.abc import Callable, Collection, Iterator
from dataclasses import replace
from typing import Any

import numpy as np
import torch
from torch.nn import functional

from kuiper._base.memory.buffers import empty
from kuiper.errors import SpecError
from kuiper.learner.engines.training import Columns, LocalTraining
from kuiper.learner.learner import Learner
from kuiper.optim import Optimizer, State

PRIVATE, OPTIMIZER = "private tensors", "local optimizer "
"""In the state of clients: the name of their private values (k, p), and the prefix of their optimizer's state."""
ALL = "*"
"""In place of the names of private tensors: all of them."""


class PersonalLearner(Learner):
    """A learner whose models and updates hold the shared tensors only.

    Links, aggregators, compressors and attacks therefore never see a private value.

    Args:
        whole: the learner of the whole model, which still has its initial weights.
        private: names of the tensors that stay on their client.

    Attributes:
        theta: (d,) the shared part of the initial model.

    Raises:
        SpecError: a name is unknown.
    """

    def __init__(self, whole: Learner, private: Collection[str] = ()) -> None:
        model = whole.model
        if unknown := [name for name in private if name not in model.slices]:
            raise SpecError(
                f"the private tensor {unknown[0]!r} is not a trainable parameter or an aggregated buffer",
                f"choose among {', '.join(model.slices)}; BatchNorm statistics need `buffers: aggregate`",
                key="algorithm",
            )
        self.whole, self.private = whole, tuple(private)
        is_private = torch.zeros_like(model.theta, dtype=torch.bool)
        for name in private:
            model.unflatten(is_private)[name].fill_(True)
        self._private, self._shared, self._positions = _runs(is_private), _runs(~is_private), is_private.nonzero()[:, 0]
        self._parameters = int((~is_private[: model.parameters]).sum())
        self.theta, self._initial = _gathered(model.theta, self._shared), _gathered(model.theta, self._private)
        super().__init__(model, whole.data, whole.batches, whole.engine, whole.by_class)

    @property
    def size(self) -> int:
        return len(self.theta)

    @property
    def parameters(self) -> int:
        return self._parameters

    def client_state(self, clients: int, optimizer: Optimizer | None) -> State:
        """Return the state of clients that have not trained yet, with that of an optimizer if they keep it."""
        state = {} if optimizer is None else optimizer.init(self.with_initial(self.theta))
        state = {PRIVATE: self._initial} | {OPTIMIZER + name: each for name, each in state.items()}
        return {name: each.repeat(clients, *[1] * each.dim()) for name, each in state.items()}

    def joined(self, theta: torch.Tensor, private: torch.Tensor) -> torch.Tensor:
        """Return whole models (..., d + p) from shared values (d,) and private values (..., p)."""
        models = empty((*private.shape[:-1], self.model.size), theta)
        _scatter(theta, self._shared, models)
        _scatter(private, self._private, models)
        return models

    def with_initial(self, theta: torch.Tensor) -> torch.Tensor:
        """Return the whole model (d + p,) of a new client: shared values (d,) and the initial private values."""
        return self.joined(theta, self._initial)

    def personal_updates(
        self, own: State, theta: torch.Tensor, nodes: np.ndarray, numbers: range, training: LocalTraining
    ) -> tuple[torch.Tensor, Columns]:
        """Train clients on the batches `numbers`, as `Learner.updates` does, and advance their state `own` in place.

        A client whose training gives NaN or Inf keeps its earlier state, so that it can recover in its next round.
        """
        steps = len(numbers)
        self.model.step.tally.count(nodes, steps * self.batch_size, steps, training.optimizer, training.lr_scale)
        if training.offsets is not None:
            offsets = theta.new_zeros(len(nodes), self.model.size)
            _scatter(functional.pad(training.offsets, (0, self.size - self.parameters)), self._shared, offsets)
            training = replace(training, offsets=offsets[:, : self.model.parameters])
        results: list[tuple[State, torch.Tensor]] = []

        def compute(indices: np.ndarray, numbers: range, out: torch.Tensor) -> Columns:
            index = torch.from_numpy(indices).to(theta.device)
            state = {
                name: torch.index_select(each, 0, index, out=empty((len(index), *each.shape[1:]), each))
                for name, each in own.items()
                if name.startswith((PRIVATE, OPTIMIZER))
            }
            optimizer = {name.removeprefix(OPTIMIZER): each for name, each in state.items() if name != PRIVATE}
            local = replace(training.of(indices), state=optimizer or None, private=self._positions)
            models = self.joined(theta, state[PRIVATE])
            changes = self.model.pool.empty(models.shape, models)
            columns = self.pooled.updates(models, nodes[indices], numbers, local, changes)
            _gathered(changes, self._shared, out)
            for run, part in _parts(state[PRIVATE], self._private):
                part += changes[:, run]
            results.append((state, changes.sum(1).isfinite()))  # a sum takes a tenth of the time of a mask
            return columns

        rows, columns = self._rows(nodes, numbers, compute, theta.device)
        state, finite = results[0]  # later ones are attackers' estimates of honest updates
        kept = slice(None) if finite.all() else finite  # A mask takes four times as long as a plain copy.
        for name, each in state.items():
            own[name][kept] = each[kept]
        return rows, columns | {"samples": self.samples(nodes)}

    def gradients(self, *arguments: Any, **options: Any) -> Any:
        """Refuse to train without the state of clients, which would silently use the initial private values."""
        raise SpecError(
            "it has private tensors, and calls the learner without them",
            "train with `super().train(...)`, or pass `learner.joined(...)` to `learner.whole`",
            key="algorithm",
        )

    updates = gradients

    def named(self, model: torch.Tensor, names: Collection[str], prefix: str) -> State:
        """Return copies of some tensors of a whole model (d + p,) as the module has them, by prefix and name."""
        views = self.model.unflatten(model)
        tensors = {prefix + name: self.model.as_module_tensor(name, views[name]) for name in names}
        return {name: each.cpu().clone(memory_format=torch.contiguous_format) for name, each in tensors.items()}

    # The server's model is that of a new client: it has the initial private values.

    def evaluate(self, theta: torch.Tensor) -> dict[str, Any]:
        return self.whole.evaluate(self.with_initial(theta))

    def state(self, theta: torch.Tensor, wanted: Callable[[str], bool] | None = None) -> State:
        return self.whole.state(self.with_initial(theta), wanted)


def _runs(mask: torch.Tensor) -> list[slice]:
    """Return the runs of True in a mask. Copying runs is several times faster than indexing."""
    edges = np.flatnonzero(np.diff(mask.cpu().numpy(), prepend=False, append=False)).tolist()
    return list(map(slice, edges[::2], edges[1::2])) or [slice(0, 0)]


def _gathered(whole: torch.Tensor, runs: list[slice], out: torch.Tensor | None = None) -> torch.Tensor:
    return torch.cat([whole[..., run] for run in runs], -1, out=out)


def _parts(values: torch.Tensor, runs: list[slice]) -> Iterator[tuple[slice, torch.Tensor]]:
    """Iterate over the runs, each with a view of its part of the gathered values."""
    return zip(runs, values.split([run.stop - run.start for run in runs], -1), strict=True)


def _scatter(values: torch.Tensor, runs: list[slice], whole: torch.Tensor) -> None:
    for run, part in _parts(values, runs):
        whole[..., run] = part
