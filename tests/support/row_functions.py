"""Every aggregator, pre-aggregator and attack as a function of rows, for comparisons between devices."""

from collections.abc import Callable, Iterator
from typing import Any

import numpy as np
import torch
from torch import Tensor

from kuiper import aggregation, attacks, registry

N, F = 25, 5
TOLERANCE = 1e-4
"""Of the largest value; sums of other order differ by rounding, and some rules iterate."""
OWN_F, OWN = 2, 8
"""Attackers that know no other's rows, and the batches of each."""

Call = Callable[[Tensor], Tensor]


def calls() -> Iterator[tuple[str, str, Callable[[], Call]]]:
    """Kind and name of each, and what makes it anew: a function of rows (N, d)."""
    for name in aggregation.names():
        yield "rule", name, lambda name=name: _rule(aggregation.make(name, f=F))
    for name in aggregation.pre_names():
        yield "pre-aggregator", f"{name} + average", lambda name=name: _rule(aggregation.make("average", f=F, pre=name))
    for name, conf in registry.table("attack").items():
        if conf["_acts_on_"] in ("rows", "gather", "neighbours"):
            yield "attack", name, lambda name=name: _attack(name)
        elif conf["_acts_on_"] in ("labels", "inputs"):
            yield "attack", name, lambda name=name, acts_on=conf["_acts_on_"]: _on_data(name, acts_on)
        if "knowledge" in conf:
            yield "attack", f"{name}, own batches", lambda name=name: _own(name)


def _rule(rule: aggregation.Rule) -> Call:
    return lambda rows: rule(rows, step=1)


def _made(spec: Any, f: int = F) -> attacks.Attack:
    return attacks.make(spec, N, f, aggregation.make("trimmed_mean", f=f))


def _attack(name: str) -> Call:
    return lambda rows: _made(name)(rows[: N - F], own=rows[N - F :], step=1)


def _own(name: str) -> Call:
    return lambda rows: _made({name: {"knowledge": "own", "batches": OWN}}, OWN_F)(
        rows, own=rows[: OWN_F * OWN].view(OWN_F, OWN, -1), step=1
    )


def _on_data(name: str, acts_on: str) -> Call:
    """Of data it changes labels or inputs; what stands for them are rows."""

    def call(rows: Tensor) -> Tensor:
        adversary, nodes = _made(name).adversary, np.arange(N)
        if acts_on == "labels":
            return adversary.labels(nodes, rows[:, :1003].abs().long() % 10, 10)
        return adversary.inputs(nodes, rows[:, None, :], 1)

    return call


def random_rows(d: int) -> Tensor:
    """(N, d), F of them far from the others: not the last, which a rule that sees only ties leaves out too."""
    rows = torch.randn(N, d, generator=torch.Generator().manual_seed(1))
    rows[:: N // F] *= 3
    return rows


def difference(found: Tensor, expected: Tensor) -> float:
    """The largest, as a part of the largest expected value; infinite where one is finite and the other is not."""
    found, expected = found.detach().cpu().double(), expected.double()
    if found.shape != expected.shape or not torch.equal(found.isfinite(), expected.isfinite()):
        return float("inf")
    off = (found - expected)[expected.isfinite()].abs()
    largest = expected[expected.isfinite()].abs()
    return float(off.max() / largest.max().clamp(min=1e-30)) if len(off) else 0.0
