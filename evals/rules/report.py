"""The tables of results.md."""

import math
from typing import Any

from evals.rules.measure import summary
from evals.rules.pairs import BY_NAME, ONCE


def report(found: dict[str, Any]) -> str:
    """Return one table per size of the input."""
    lines = [f"{found['threads']} threads, float32; medians in milliseconds.", found["measured_with"]]
    sizes = list(dict.fromkeys((one["n"], one["d"], one["f"]) for one in found["sizes"]))
    for size in sizes:
        lines += _table(size, [one for one in found["sizes"] if (one["n"], one["d"], one["f"]) == size])
    return "\n".join(lines) + "\n"


def _table(size: tuple[int, int, int], found: list[dict[str, Any]]) -> list[str]:
    lines = [
        "",
        f"n = {size[0]}, d = {size[1]:,}, f = {size[2]}:",
        "",
        "| aggregator | kuiper | ByzFL | speed-up | time in input reads | time in reads and products | first call |",
        "|---|---|---|---|---|---|---|",
    ]
    ratios = []
    for one in found:
        taken, pair = summary(one["answer"]), BY_NAME[one["rule"]]
        if "refused" in taken:
            lines.append(f"| {pair.name} | refused | | | | | |")
            continue
        baseline = taken["read"] + taken["gram"] + taken.get("product", 0) if "gram" in taken else None
        speedup = taken["byzfl"] / taken["ours"] if "byzfl" in taken else None
        if speedup and pair.name not in ONCE:
            ratios.append(speedup)
        part = _shown(baseline and taken["ours"] / baseline, "{:.2f}")
        lines.append(
            f"| {pair.name} | {taken['ours']:.1f} | {_shown(taken.get('byzfl'), '{:.0f}')} | "
            f"{_shown(speedup, '{:.1f}')} | {taken['ours'] / taken['read']:.1f} | {part} | "
            f"{taken['first'] / 1000:.2f} s |"
        )
    if ratios:
        mean = math.exp(sum(map(math.log, ratios)) / len(ratios))
        lines += ["", f"Geometric mean of {len(ratios)} speed-ups: {mean:.1f}; minimum: {min(ratios):.1f}."]
    return lines


def _shown(value: float | None, pattern: str) -> str:
    return "" if value is None else pattern.format(value)
