"""Time one aggregator at one size."""

import math
import time
from statistics import median

import torch

from evals.rules.pairs import BY_NAME, SETS, Call
from kuiper.errors import JobFailed


def times(name: str, n: int, d: int, f: int, passes: int, threads: int) -> dict[str, list[float]]:
    """Milliseconds of every pass: the rule, its counterpart, and what both are measured by, in turn."""
    torch.set_num_threads(threads)
    pair, rows = BY_NAME[name], torch.randn(n, d, generator=torch.Generator().manual_seed(1))
    calls: dict[str, Call] = {"ours": pair.ours(f)}
    if pair.theirs and math.comb(len(rows), f) <= SETS.get(pair.theirs, math.inf):
        calls["byzfl"] = pair.byzfl(f)
    calls["read"] = lambda rows: rows.sum()
    if pair.kind in ("distances", "mixes", "search"):
        calls["gram"] = lambda rows: rows @ rows.T
    if pair.kind == "mixes":
        mask = torch.ones(len(rows), len(rows))
        calls["product"] = lambda rows: mask @ rows
    first = time.perf_counter()
    try:
        calls["ours"](rows)
    except JobFailed as error:  # a search that passed its limit
        return {"refused": [0.0], "why": error.message}
    taken = {"first": [1000 * (time.perf_counter() - first)]}
    for turn in range(passes):
        for who, call in calls.items():
            if turn and who == "byzfl" and sum(taken[who]) > 2000:  # milliseconds
                continue
            began = time.perf_counter()
            call(rows)
            taken.setdefault(who, []).append(1000 * (time.perf_counter() - began))
    return taken


def summary(taken: dict[str, list[float]]) -> dict[str, float]:
    """The median of each."""
    return {who: median(values) for who, values in taken.items() if who != "why"}
