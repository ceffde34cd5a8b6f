"""Time every aggregator against ByzFL 0.0.11, and against the reads and products that it needs.

    python -m evals.rules.bench [--only NAME ...]

A full run writes results.json and results.md.
"""

import argparse
import json
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from pathlib import Path
from typing import Any

from evals.machine import measured_with
from evals.rules.measure import times
from evals.rules.pairs import BY_NAME
from evals.rules.report import report

RESULT = Path(__file__).with_name("results")
SIZES = [(25, 1_000_000, 5), (100, 100_000, 20)]
SUBSETS = (15, 100_000, 3)
"""A size at which ByzFL's search over all subsets ends too."""


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--threads", type=int, default=2)
    parser.add_argument("--passes", type=int, default=9)
    parser.add_argument("--only", nargs="+", choices=list(BY_NAME), metavar="NAME", help="and write nothing")
    options = parser.parse_args()
    BY_NAME["average"].byzfl(0)  # Imports ByzFL once for all forks.
    found: dict[str, Any] = {"threads": options.threads, "measured_with": measured_with("byzfl"), "sizes": []}
    for name in options.only or BY_NAME:
        for n, d, f in [*SIZES, SUBSETS] if BY_NAME[name].kind == "search" else SIZES:
            with ProcessPoolExecutor(1, get_context("fork")) as pool:
                answer = pool.submit(times, name, n, d, f, options.passes, options.threads).result()
            found["sizes"].append({"rule": name, "n": n, "d": d, "f": f, "answer": answer})
    found = json.loads(json.dumps(found), parse_float=lambda number: round(float(number), 3))
    print(report(found), end="")
    if not options.only:
        RESULT.with_suffix(".json").write_text(json.dumps(found).replace('{"rule"', '\n{"rule"') + "\n")
        RESULT.with_suffix(".md").write_text(report(found))


if __name__ == "__main__":
    main()
