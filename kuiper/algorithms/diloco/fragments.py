"""Fragments of DiLoCo's global model, each with its own outer optimizer, aggregator and compressor."""

from dataclasses import dataclass, field
from itertools import pairwise

import torch

from kuiper._base.memory.buffers import empty_like
from kuiper.aggregation.rule import Rule
from kuiper.aggregation.split import SplitRule
from kuiper.algorithms.checkpointing import Stateful
from kuiper.algorithms.parts import JobParts
from kuiper.compression import Compressor
from kuiper.errors import SpecError
from kuiper.optim import Optimizer, SplitOptimizer, State
from kuiper.optim.in_place import step_in_place


@dataclass
class _Kept:
    state: State = field(default_factory=dict)


@dataclass
class Fragment:
    """A contiguous part of the flat model.

    Attributes:
        span: its position in the model.
        state: of the outer optimizer; empty before the first outer step.
        attack: holds the state of an attack on this fragment.
    """

    span: slice
    optimizer: Optimizer
    rule: Rule | SplitRule
    compressor: Compressor | None
    state: State = field(default_factory=dict)
    attack: _Kept = field(default_factory=_Kept)

    @property
    def width(self) -> int:
        return int(self.span.stop - self.span.start)

    def outer_step(self, theta: torch.Tensor, gradient: torch.Tensor) -> torch.Tensor:
        """Return a copy of the model theta (d,) in which this fragment has taken a step along a gradient (width,)."""
        theta = empty_like(theta).copy_(theta)
        values = theta[self.span]
        state = self.state or self.optimizer.init(values)
        _, self.state = step_in_place(self.optimizer, values, gradient, state, 1.0, out=values)
        return theta

    def stateful_parts(self) -> dict[str, Stateful]:
        """Return the parts that the server's checkpoint holds, by prefix."""
        parts: dict[str, Stateful] = {"optimizer": self, "rule": self.rule, "attack": self.attack}
        return {f"fragment {self.span.start} {name} ": part for name, part in parts.items()}


def split_model(job: JobParts, count: int, optimizer: Optimizer) -> list[Fragment]:
    """Split the trainable parameters into fragments whose sizes differ by at most one.

    The last fragment also holds what follows the parameters, such as BatchNorm's statistics.

    Raises:
        SpecError: there are more fragments than parameters.
    """
    parameters, size = job.learner.parameters, job.learner.size
    if count > parameters:
        raise SpecError(
            f"is {count}, and the model has {parameters} trainable parameters",
            f"write at most {parameters}",
            key="algorithm.fragments",
        )
    rule = job.rule.rules[0] if isinstance(job.rule, SplitRule) else job.rule
    assert rule is not None
    fragments = []
    for start, stop in pairwise([*(parameters * index // count for index in range(count)), size]):
        compressor = None if job.compressor is None else job.compressor.for_span(start, stop)
        if stop > parameters and isinstance(job.rule, SplitRule):
            own = parameters - start
            outer = SplitOptimizer(optimizer, own)
            split = SplitRule(rule.copy(), own, job.rule.is_robust, job.rule.is_outnumbered)
            fragments.append(Fragment(slice(start, stop), outer, split, compressor))
        else:
            fragments.append(Fragment(slice(start, stop), optimizer, rule.copy(), compressor))
    return fragments
