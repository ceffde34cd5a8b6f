"""The time of small jobs, against PyTorch loops and against an earlier release.

    python -m evals.speed.small EARLIER_CHECKOUT [--turns 3] [--only TEXT]

The contenders take turns. A full run writes results.json, and from that the table in docs/speed.md.
"""

from __future__ import annotations

import argparse
import compileall
import json
import os
import re
import statistics
import tempfile
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from functools import partial
from multiprocessing import get_context
from pathlib import Path
from typing import Any

from evals.machine import measured_with
from evals.speed.large.contenders import ENVIRONMENT
from evals.speed.small import commands, simulations

ROOT = Path(__file__).parents[3]
RESULTS, PAGE = Path(__file__).with_name("results.json"), ROOT / "docs" / "speed.md"
REGION = re.compile(r"(?<=<!-- table small -->\n).*?(?=<!-- end -->)", re.DOTALL)
COLUMNS = {"plain": "Plain loop", "by_hand": "By hand", "earlier": "kuiper {earlier}", "now": "kuiper"}
Contenders = Mapping[str, Callable[[], float]]


class Interpreter(ProcessPoolExecutor):
    """A process that imports the kuiper of a checkout."""

    def __init__(self, checkout: Path) -> None:
        compileall.compile_dir(checkout / "kuiper", quiet=2)  # as an installation does
        super().__init__(1, get_context("spawn"), exec, (f"import sys; sys.path.insert(0, {str(checkout)!r})",))
        self.checkout = checkout

    def call(self, function: Callable[..., Any], *arguments: Any) -> Any:
        return self.submit(function, *arguments).result()


def comparisons(earlier: Interpreter, now: Interpreter, turns: int) -> Iterator[tuple[str, str, int, Contenders]]:
    """Iterate over the name, the unit, the number of turns and the contenders of each line of the table."""
    both = {"earlier": earlier, "now": now}
    for name, workload in simulations.WORKLOADS.items():
        loops = {kind: partial(now.call, simulations.in_loop, workload, kind) for kind in ("plain", "by_hand")}
        jobs = {kind: partial(each.call, simulations.in_kuiper, workload) for kind, each in both.items()}
        yield name, "CPU ms per step", turns, loops | jobs

    def command(function: Callable[[Path], float]) -> Contenders:
        return {kind: partial(each.call, function, each.checkout) for kind, each in both.items()}

    steps = {"plain": commands.gloo_step, **command(commands.quickstart_step)}
    yield "The quickstart, three processes", "ms per step", turns, steps
    yield "`configs/study.yml`", "CPU s", 1, command(commands.study)
    yield "`make quickstart`", "s", 1, command(commands.make_quickstart)


def line(name: str, unit: str, seconds: Mapping[str, list[float]]) -> str:
    """Return the medians of a comparison, and of kuiper's ratios within each turn, as a line of the table."""
    scale = 1000 if "ms" in unit else 1
    times = [f"{scale * statistics.median(seconds[kind]):.3g}" if kind in seconds else "" for kind in COLUMNS]
    ratios = [
        f"{statistics.median(ours / theirs for ours, theirs in zip(seconds['now'], seconds[kind], strict=True)):.2f}"
        if kind in seconds
        else ""
        for kind in list(COLUMNS)[:-1]
    ]
    return f"| {' | '.join([name, unit, *times, *ratios])} |"


def table(results: Mapping[str, Any]) -> str:
    names = [name.format(earlier=results["earlier"]) for name in COLUMNS.values()]
    headings = ["Job", "Unit", *names, "Ratio to plain loop", "To by hand", f"To {results['earlier']}"]
    lines = [f"| {' | '.join(headings)} |", "|---" * len(headings) + "|", *(line(**each) for each in results["lines"])]
    return "\n".join([results["measured_with"], "", *lines, ""])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("earlier", type=Path, help="checkout of the release to compare with")
    parser.add_argument("--turns", type=int, default=3, help="of the lines per step")
    parser.add_argument("--only", default="", help="measure the lines whose name has this text, and write nothing")
    arguments, lines = parser.parse_args(), []
    with ExitStack() as stack:
        state = stack.enter_context(tempfile.TemporaryDirectory())
        os.environ.update(ENVIRONMENT, XDG_STATE_HOME=state, ATEN_CPU_CAPABILITY="avx2")
        earlier, now = (stack.enter_context(Interpreter(each)) for each in (arguments.earlier.resolve(), ROOT))
        for name, unit, turns, contenders in comparisons(earlier, now, arguments.turns):
            if arguments.only in name:
                each_turn = [{kind: measure() for kind, measure in contenders.items()} for _ in range(turns)]
                seconds = {kind: [turn[kind] for turn in each_turn] for kind in contenders}
                lines.append({"name": name, "unit": unit, "seconds": seconds})
                print(line(name, unit, seconds), flush=True)
        version = earlier.call(simulations.version)
    if not arguments.only:
        results = {"measured_with": measured_with(), "earlier": version, "lines": lines}
        RESULTS.write_text(json.dumps(results, indent=1) + "\n")
        PAGE.write_text(REGION.sub(lambda _: table(results), PAGE.read_text()))


if __name__ == "__main__":
    main()
