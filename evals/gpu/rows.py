"""Compare every rule, pre-aggregator and attack with its CPU value, and its time with that of a copy on the card."""

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import numpy as np
import torch
from torch import Tensor

from evals.gpu.session import Session
from evals.rules.pairs import BY_NAME
from kuiper import aggregation, attacks, registry

N, F = 25, 5
CHECKED, MEASURED = 100_003, 25_000_000
"""Columns: an odd number, and about the parameters of ResNet-50."""
SMALL = 1_003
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
            return adversary.labels(nodes, rows[:, :SMALL].abs().long() % 10, 10)  # all would take 10 GB
        return adversary.inputs(nodes, rows[:, None, :], 1)

    return call


def random_rows(d: int, device: str) -> Tensor:
    """(N, d), F of them far from the others: not the last, which a rule that sees only ties leaves out too."""
    generator = torch.Generator(device).manual_seed(1)
    rows = torch.randn(N, d, generator=generator, device=device)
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


def against_goal(rule: str, taken: float, copy: float, gram: float) -> str:
    """Set a rule's seconds against those of a copy or of a Gram product; "" where it has no goal."""
    if rule in ("median", "trimmed_mean"):  # they move N + 1 rows, a copy 2 N
        return f"{(N + 1) / (2 * N) * copy / taken:.2f} of the copy's bandwidth (at least 0.5)"
    return f"{taken / gram:.1f} Gram products (at most 1.5)" if BY_NAME[rule].kind == "distances" else ""


def measure(session: Session) -> None:
    """The difference from the CPU, and the time in copies of the same rows."""
    if session.device == "cuda":
        session.release()
        torch.cuda.reset_peak_memory_stats()
    small = random_rows(SMALL if session.small else CHECKED, "cpu")
    there = small.to(session.device)
    big = random_rows(SMALL if session.small else MEASURED, session.device)
    target = torch.empty_like(big)
    copy = session.seconds(partial(target.copy_, big))
    del target
    gram = session.seconds(partial(torch.mm, big, big.T))
    session.show(
        "## Rules and attacks",
        "",
        f"{N} rows, {F} of them Byzantine, float32. A copy of {big.shape[1]:,} columns: {1000 * copy:.3f} ms, "
        f"{2 * big.nbytes / copy / 1e9:.0f} GB/s read and written. One float32 Gram product: {1000 * gram:.3f} ms. "
        "Differences from the CPU's result are parts of "
        f"the largest value, at {small.shape[1]:,} columns.",
        "",
        "| kind | name | differs by | ms | copies of the rows | against its goal |",
        "|---|---|---|---|---|---|",
    )
    for kind, name, make in calls():
        with session.part(f"{kind} {name}"):
            if not session.fits(f"{kind} {name}", 8):
                continue
            off = difference(make()(there), make()(small))
            if not off <= TOLERANCE:
                session.fail(f"{kind} {name}", f"differs from the CPU by {off:.1e} of the largest value")
            call = make()
            taken = session.seconds(lambda call=call: call(big))
            goal = against_goal(name, taken, copy, gram) if kind == "rule" else ""
            session.show(f"| {kind} | {name} | {off:.1e} | {1000 * taken:.2f} | {taken / copy:.1f} | {goal} |")
    if session.device == "cuda":
        session.show(
            "",
            f"Memory at most: {torch.cuda.max_memory_allocated() / 1e9:.1f} GB, of which the rows "
            f"{big.nbytes / 1e9:.1f}.",
        )
