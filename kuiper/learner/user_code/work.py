"""Measure how much a call of the user's `local_update` trains, for the virtual clock and the run's conditions."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import torch
from torch.optim.optimizer import register_optimizer_step_post_hook

from kuiper.boundary.facts import Work
from kuiper.boundary.functions import LOCAL_UPDATE
from kuiper.errors import SpecError
from kuiper.learner.tally import Trained, largest, one_step
from kuiper.learner.user_code.local_data import ON_READ
from kuiper.learner.user_code.round_batches import RoundBatches

TRAINED_SAMPLES = "trained_samples"
_STEPS_PER_BATCH = 1.5
"""An optimizer that steps more often than this trains on batches that were not counted."""
_graph_position = torch.autograd._get_sequence_nr
"""Returns the number of operations that autograd has recorded in this thread."""


@dataclass
class _Use:
    """The steps of one optimizer during a call."""

    parameters: list[torch.Tensor]
    first_step: Trained
    steps: int = 0
    last_update: int = 0
    last_groups: Sequence[Mapping[str, Any]] = ()

    def size(self) -> int:
        return sum(each.numel() for each in self.parameters)


class WorkMeter:
    """Measures one call by the samples that it takes, and checks them against the steps of all its optimizers.

    Samples count as trained on if autograd records an operation after they were taken, so a look at the labels is free.

    Args:
        has_other_data: True to look for backward passes outside the loops over `batches`, too.
    """

    def __init__(self, batches: RoundBatches, has_other_data: bool = False) -> None:
        self._batches, batches.on_pass = batches, self._on_pass
        self._last_backward = _backward_id() if has_other_data else None
        self._open_loops = self._inside = self._outside = 0
        self._graph = self._graph_at_pass = _graph_position()
        self._has_graph = False
        self._drawn_at_pass = self._looked_at = 0  # batches
        self._length = self._pending = self._own_samples = self._own_batches = 0  # of `local_data`
        self._uses: dict[tuple[type, int], _Use] = {}
        self._optimizer: torch.optim.Optimizer | None = None  # the one that stepped last
        self._updates, self._batch_of_update = 0, -1

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Measure the call within a block."""
        ON_READ.append(self._on_read)
        try:
            with register_optimizer_step_post_hook(self._on_step):
                yield
        finally:
            ON_READ.pop()
            self._batches.on_pass = lambda change: None
        self._on_pass(0)

    def _on_read(self, count: int, length: int) -> None:
        self._settle_reads()
        self._length = length
        if torch.is_grad_enabled():  # A whole pass without any training was a look.
            self._pending = count + (self._pending if self._pending != length else 0)

    def _settle_reads(self) -> None:
        """Count the pending samples of `local_data` as one batch, if the function has computed on them."""
        if (graph := _graph_position()) != self._graph:
            self._own_samples, self._own_batches = (
                self._own_samples + self._pending,
                self._own_batches + bool(self._pending),
            )
            self._graph, self._pending, self._has_graph = graph, 0, True

    def _on_pass(self, change: int) -> None:
        """Account for what has happened since a loop over the batches last began or ended."""
        self._settle_reads()
        if self._graph == self._graph_at_pass:
            self._looked_at += self._batches.drawn_with_gradients - self._drawn_at_pass
        if (before := self._last_backward) is not None:
            self._last_backward = _backward_id()
            if self._open_loops:
                self._inside += self._last_backward - before - 1
            else:
                self._outside += self._last_backward - before - 1
        self._open_loops += change
        self._drawn_at_pass, self._pending = self._batches.drawn_with_gradients, 0
        self._graph = self._graph_at_pass = _graph_position()

    def _on_step(self, optimizer: torch.optim.Optimizer, *_: Any) -> None:
        """Count a step. A GAN's two optimizers, or a wrapper, make one update together."""
        if optimizer is not self._optimizer:
            self._optimizer, self._use = optimizer, self._use_of(optimizer)
        use, batch = self._use, self._batches.drawn + self._own_batches + (self._pending > 0)
        if batch != self._batch_of_update or use.last_update == self._updates:
            self._updates, self._batch_of_update = self._updates + 1, batch
        use.steps, use.last_update = use.steps + 1, self._updates
        use.last_groups = list(map(dict, optimizer.param_groups))

    def _use_of(self, optimizer: torch.optim.Optimizer) -> _Use:
        """Identify an optimizer by its class and first parameter, since a function may build one for each step."""
        parameters = [each for group in optimizer.param_groups for each in group["params"]]
        key = type(optimizer), id(next(iter(parameters), None))
        if key not in self._uses:
            self._uses[key] = _Use(parameters, one_step(optimizer))
        return self._uses[key]

    def _has_more_steps(self, batches: int) -> bool:
        return not batches or any(use.steps > _STEPS_PER_BATCH * batches for use in self._uses.values())

    def _trains_elsewhere(self) -> bool:
        """Return True if the loops have a backward pass for each batch, and over a quarter as many run outside them."""
        return self._inside >= self._batches.drawn_with_gradients > 0 and self._outside > max(1, self._inside / 4)

    def _is_counted(self) -> bool:
        """Return True if the batches from both sources explain the steps and the backward passes. SAM has two each."""
        drawn = self._batches.drawn
        needs_own_batches = self._trains_elsewhere() or not (drawn or self._uses)
        has_more_backward = needs_own_batches and not 0 < self._outside <= 2 * self._own_batches
        return not (has_more_backward or self._has_more_steps(drawn + self._own_batches))

    def saw_nothing(self, returned: Mapping[str, Any]) -> bool:
        """Return True if the call has neither taken a sample, nor computed a gradient, nor declared its work."""
        return not (self._batches.drawn or self._length or self._has_graph or TRAINED_SAMPLES in returned)

    def work(self, returned: Mapping[str, Any], charges_reads: bool) -> Work:
        """Return the work that the virtual clock charges, given the numbers that the call returned.

        A batch that is drawn with gradients off counts as a third, except that one pass always counts in full.
        """
        if (samples := returned.get(TRAINED_SAMPLES)) is not None:
            if not 0 <= samples < math.inf:
                message = f"it returns {samples!r:.80} as {TRAINED_SAMPLES}"
                raise SpecError(message, "return a finite number of at least 0", key=LOCAL_UPDATE)
            return Work(samples=float(samples))
        drawn, length = self._batches.drawn, len(self._batches)
        full = max(self._batches.drawn_with_gradients, min(drawn, length))
        passes = (full + (drawn - full) / 3) / length
        if not (self._has_more_steps(drawn) or self._trains_elsewhere()):
            return Work(passes)
        if charges_reads and self._is_counted():
            epochs = 0 if drawn or self._own_samples % self._length else self._own_samples // self._length
            return Work(samples=passes * self._batches.samples_per_pass() + self._own_samples, epochs=epochs)
        return Work(max(1.0, passes) if self._has_more_steps(drawn) else passes, is_estimate=True)

    def trained(self, returned: Mapping[str, Any]) -> Trained:
        """Return the training of the call. Of several optimizers, it names the one with the most parameters."""
        batches, samples = self._batches, math.nan
        if TRAINED_SAMPLES in returned:
            samples = largest([returned], TRAINED_SAMPLES)
        elif self._is_counted():
            samples = (batches.drawn_with_gradients - self._looked_at) * batches.batch_size + self._own_samples
            samples = samples or batches.drawn * batches.batch_size  # It has made a list first, or needs no gradients.
        if not self._uses:
            return Trained(samples)
        use = max(self._uses.values(), key=_Use.size) if len(self._uses) > 1 else self._use
        return use.first_step._replace(samples=samples, steps=self._updates, last_lr=largest(use.last_groups, "lr"))


def _backward_id() -> int:
    """Run a backward pass and return its id. Autograd numbers them consecutively, even on copies of the model."""
    found: list[int] = []
    with torch.inference_mode(False):
        probe = torch.zeros((), device="cpu", requires_grad=True)
        probe.register_hook(lambda _: found.append(torch._C._current_graph_task_id()))
        probe.backward()
    return found[0]
