"""How long selectors take for up to a million clients, and generators for 500,000 devices.

    python -m evals.speed.selection [--clients 10000 100000 1000000]

Prints a table and writes it to selection.md beside this file. Ends with 1 if Oort takes more than 50 ms to select from
a million clients, or more than a second to register them, or a generator more than 10 s. Times are of the CPU, which is
the time that passes where a core is free: nothing here waits, or uses two cores.
A copy of one float per client tells how fast the memory was.
"""

from __future__ import annotations

import argparse
import os
import statistics
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import numpy as np

from evals.machine import measured_with
from kuiper import registry
from kuiper.cluster.prepare.run_files import KEEP_MEMORY

RESULT = Path(__file__).with_suffix(".md")
CHOSEN, REPEATS, ROUND = 1300, 15, 40
LIMITS = {"register": 1.0, "select": 0.050, "generate": 10.0}
DEVICES, GENERATORS = 500_000, {"devices": "phones", "availability": "diurnal"}
TRIED = {"none tried": 0.0, "half tried": 0.5, "all tried": 1.0}


def seconds(call: Callable[[], object], repeats: int = REPEATS) -> float:
    """Return the median time of a call."""
    times = []
    for _ in range(repeats):
        start = time.thread_time()
        call()
        times.append(time.thread_time() - start)
    return statistics.median(times)


def measure(name: str, clients: int) -> dict[str, float]:
    """Return the seconds of `register`, and of `select` by how many clients were tried."""
    rng, nodes = np.random.default_rng(0), np.arange(clients)
    selector = registry.function(registry.chosen("selector", name))()
    samples, took = rng.integers(1, 600, clients).astype(float), rng.lognormal(3, 1, clients)
    found = {"register": seconds(lambda: selector.register(nodes, samples, took))}
    for state, part in TRIED.items():
        tried = nodes[rng.random(clients) < part]
        selector.register(nodes, samples, took)
        for round, some in enumerate(np.array_split(rng.permutation(tried), ROUND - 1), start=1):
            utility = rng.lognormal(5, 1, len(some))
            selector.update(round, some, utility, took[some], rng.random(len(some)) < 1 / 1.3)
        found[state] = seconds(lambda: selector.select(ROUND, CHOSEN, nodes, 1))
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--clients", type=int, nargs="+", default=[10_000, 100_000, 1_000_000])
    arguments = parser.parse_args()
    if not KEEP_MEMORY.keys() <= os.environ.keys():  # as in a job's processes: memory is kept, not mapped anew
        os.execve(sys.executable, sys.orig_argv, os.environ | KEEP_MEMORY)
    columns, slow = ["register", *TRIED], []
    lines = [
        f"CPU milliseconds to register clients and to select {CHOSEN} of them, median of {REPEATS}.",
        measured_with(),
        "",
        f"| clients | selector | {' | '.join(columns)} | array copy (baseline) |",
        "|---|---|" + "---|" * (len(columns) + 1),
    ]
    for clients in arguments.clients:
        array = np.random.default_rng(0).random(clients)
        for name in ("random", "round_robin", "power_of_choice", "oort"):
            found, copy = measure(name, clients), seconds(array.copy)
            cells = [f"{1000 * value:.2f}" for value in (*found.values(), copy)]
            lines.append(f"| {clients:,} | `{name}` | {' | '.join(cells)} |")
            if name == "oort" and clients == 1_000_000:
                slow = [key for key, value in found.items() if value > LIMITS.get(key, LIMITS["select"])]
    lines += ["", f"CPU seconds to generate {DEVICES:,} devices, median of 3.", "", "| generator | s |", "|---|---|"]
    for group, name in GENERATORS.items():
        took = seconds(partial(registry.function(registry.chosen(group, name)), DEVICES, 1), repeats=3)
        lines.append(f"| `{group}: {name}` | {took:.2f} |")
        if took > LIMITS["generate"]:
            slow.append(name)
    RESULT.write_text("\n".join(lines) + "\n")
    print(RESULT.read_text(), end="")
    sys.exit(f"over the limit: {', '.join(slow)}" if slow else 0)


if __name__ == "__main__":
    main()
