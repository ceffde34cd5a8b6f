"""Tables and a plot from avx512.json and avx2.json: python -m evals.rules.report."""

from __future__ import annotations

import json
import math
from pathlib import Path
from typing import Any

from evals.rules.measure import summary
from evals.rules.pairs import BY_NAME, ONCE


def report(found: dict[str, Any], result: Path) -> None:
    """Write a table and, where sizes grow, a plot: `result` with .md and .png."""
    lines = [f"{found['threads']} threads, float32; medians in milliseconds.", *found["setups"]]
    sizes = list(dict.fromkeys((one["n"], one["d"], one["f"]) for one in found["sizes"]))
    for size in sizes:
        lines += _table(size, [one for one in found["sizes"] if (one["n"], one["d"], one["f"]) == size])
    if found["memory"]:
        lines += [
            "",
            "Peak memory beyond the input, as a multiple of its size (n = 25, d = 1e6):",
            "",
            "| aggregator | kuiper | ByzFL |",
            "|---|---|---|",
        ]
        for one in found["memory"]:
            theirs = one["answer"].get("byzfl")
            lines.append(f"| {one['rule']} | {one['answer']['ours']:.2f} | {_shown(theirs, '{:.2f}')} |")
    result.with_suffix(".md").write_text("\n".join(lines) + "\n")
    if found["growth"]:
        _plot(found["growth"], result.with_suffix(".png"))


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


def _plot(growth: list[dict[str, Any]], path: Path) -> None:
    import matplotlib

    matplotlib.use("Agg")
    from matplotlib import pyplot

    figure, panels = pyplot.subplots(1, 2, figsize=(13, 6))
    for panel, key, fixed, label in (
        (panels[0], "d", ("n", 25), "d (n = 25)"),
        (panels[1], "n", ("d", 100_000), "n (d = 1e5)"),
    ):
        here = [one for one in growth if one[fixed[0]] == fixed[1] and "ours" in one["answer"]]
        for index, name in enumerate(dict.fromkeys(one["rule"] for one in here)):
            points = sorted((one[key], summary(one["answer"])["ours"]) for one in here if one["rule"] == name)
            style = ("-", "--", ":", "-.")[index // 10]
            panel.plot(*zip(*points, strict=True), style, marker=".", label=name, linewidth=1)
        reads = {}
        for one in here:
            reads.setdefault(one[key], []).append(min(one["answer"]["read"]))
        points = sorted((size, min(values)) for size, values in reads.items())
        panel.plot(*zip(*points, strict=True), "k", linewidth=3, label="one read of the input")
        panel.set(xscale="log", yscale="log", xlabel=label, ylabel="milliseconds")
        panel.grid(alpha=0.3)
    panels[1].legend(fontsize=7, loc="center left", bbox_to_anchor=(1, 0.5))
    figure.tight_layout()
    figure.savefig(path, dpi=110)


if __name__ == "__main__":
    for file in Path(__file__).parent.glob("avx*.json"):
        report(json.loads(file.read_text()), file)
