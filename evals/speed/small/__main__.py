"""The time of small jobs, against PyTorch loops.

    python -m evals.speed.small [--turns 3] [--only TEXT]

The contenders take turns. A full run writes the table in docs/speed.md.
"""

import argparse
import compileall
import os
import statistics
import tempfile
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from functools import partial
from multiprocessing import get_context
from typing import Any

from evals.machine import measured_with
from evals.pages import MANUAL, ROOT, publish
from evals.speed.large.contenders import ENVIRONMENT
from evals.speed.small import commands, simulations

COLUMNS = {"plain": "Plain loop", "by_hand": "By hand", "kuiper": "kuiper"}
Contenders = Mapping[str, Callable[[], float]]


def comparisons(pool: ProcessPoolExecutor) -> Iterator[tuple[str, Contenders]]:
    """Iterate over the name and the contenders of each line of the table. Simulations run in the pool."""

    def call(function: Callable[..., float], *arguments: Any) -> float:
        return pool.submit(function, *arguments).result()

    for name, workload in simulations.WORKLOADS.items():
        loops = {kind: partial(call, simulations.in_loop, workload, kind) for kind in ("plain", "by_hand")}
        yield name, loops | {"kuiper": partial(call, simulations.in_kuiper, workload)}
    steps = {"plain": commands.gloo_step, "kuiper": commands.quickstart_step}
    yield "The quickstart, three processes", steps


def line(name: str, seconds: Mapping[str, list[float]]) -> str:
    """Return the medians of a comparison, and of kuiper's ratios within each turn, as a line of the table."""
    times = [f"{1000 * statistics.median(seconds[kind]):.3g}" if kind in seconds else "" for kind in COLUMNS]
    ratios = [
        f"{statistics.median(ours / theirs for ours, theirs in zip(seconds['kuiper'], seconds[kind], strict=True)):.2f}"
        if kind in seconds
        else ""
        for kind in list(COLUMNS)[:-1]
    ]
    return f"| {' | '.join([name, *times, *ratios])} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--turns", type=int, default=3)
    parser.add_argument("--only", default="", help="measure the lines whose name has this text, and write nothing")
    arguments, lines = parser.parse_args(), []
    with ExitStack() as stack:
        state = stack.enter_context(tempfile.TemporaryDirectory())
        os.environ.update(ENVIRONMENT, XDG_STATE_HOME=state, ATEN_CPU_CAPABILITY="avx2")
        compileall.compile_dir(ROOT / "kuiper", quiet=2)  # as an installation does
        pool = stack.enter_context(ProcessPoolExecutor(1, get_context("spawn")))
        for name, contenders in comparisons(pool):
            if arguments.only in name:
                each_turn = [{kind: measure() for kind, measure in contenders.items()} for _ in range(arguments.turns)]
                seconds = {kind: [turn[kind] for turn in each_turn] for kind in contenders}
                lines.append(line(name, seconds))
                print(lines[-1], flush=True)
    if not arguments.only:
        headings = ["Job", *COLUMNS.values(), "Ratio to plain loop", "To by hand"]
        publish(
            MANUAL, "small", measured_with(), "", f"| {' | '.join(headings)} |", "|---" * len(headings) + "|", *lines
        )


if __name__ == "__main__":
    main()
