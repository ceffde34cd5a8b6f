"""Seconds that omniscient attacks take in a gather of n = 25 gradients of the CNN, beside a step without one.

    python evals/byzantine_cost/attacks.py [--runs 20] [--small]

Prints a table and the machine, and writes them to attacks.md beside this file unless --small. A step is 25 gradients of
32 samples; an attack that searches against a rule may take 5 % of it. Gradients and the attack take turns, so that a
machine whose speed changes slows both; a time is the median of all runs.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

import numpy as np
import torch
from torch.nn import functional

from kuiper import aggregation, attacks
from kuiper.identity.environment import environment
from kuiper.models.mnist_cnn import mnist_cnn

N, F, SAMPLES = 25, 5, 32
RULES = ("krum", "trimmed_mean", "median", "bulyan", "geometric_median")
SEARCHING = ("optimal_ipm", "optimal_alie", "small_perturbation")
OTHERS = ("ipm", "alie", "min_max", "min_sum", "fang_krum", "fang_trimmed_mean")


def in_turn(functions: Sequence[Callable[[], object]], runs: int) -> np.ndarray:
    """Return the median seconds of each function; the run before each timed one compiles, or fills the caches."""
    taken = np.empty((runs, len(functions)))
    for run, which in np.ndindex(taken.shape):
        functions[which]()
        begun = time.perf_counter()
        functions[which]()
        taken[run, which] = time.perf_counter() - begun
    return np.median(taken, axis=0)


def gradients() -> tuple[torch.Tensor, Callable[[], torch.Tensor]]:
    """Return the gradients (n, d) of n batches of noise, and the function that computes one."""
    torch.manual_seed(1)
    model = mnist_cnn((1, 28, 28), 10)

    def gradient() -> torch.Tensor:
        inputs, labels = torch.randn(SAMPLES, 1, 28, 28), torch.randint(10, (SAMPLES,))
        found = torch.autograd.grad(functional.cross_entropy(model(inputs), labels), list(model.parameters()))
        return torch.cat([each.flatten() for each in found])

    return torch.stack([gradient() for _ in range(N)]), gradient


def main() -> None:
    raw = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=raw)
    parser.add_argument("--runs", type=int, default=20)
    parser.add_argument("--small", action="store_true", help="three runs of each")
    arguments = parser.parse_args()
    runs = 3 if arguments.small else arguments.runs
    rows, gradient = gradients()
    here = environment()
    lines = [
        f"kuiper {here['packages']['kuiper']} on {here['cpu']}, {here['cores']} cores, "
        f"{rows.shape[1]:,} parameters, medians of {runs} runs",
        "",
        "| attack | against | 1 thread: ms | a step | share | 2 threads: ms | a step | share |",
        "|---|---|---|---|---|---|---|---|",
    ]
    print("\n".join(lines), flush=True)
    for name, spec in [*((name, spec) for spec in RULES for name in SEARCHING), *((name, "") for name in OTHERS)]:
        rule = aggregation.make(spec, f=F) if spec else None
        if rule is not None:
            rule(rows)  # as in the step before: the attack tries code that is compiled
        adversary = attacks.make(name, N, F, rule).adversary
        lines.append(f"| {name} | {spec} |")
        for threads in (1, 2):
            torch.set_num_threads(threads)
            attack, one = in_turn([partial(adversary.replaced, np.arange(N), rows, {}, 1), gradient], runs)
            lines[-1] += f" {1e3 * attack:.1f} | {1e3 * N * one:.0f} | {100 * attack / (N * one):.1f} % |"
        print(lines[-1], flush=True)
    if not arguments.small:
        (Path(__file__).parent / "attacks.md").write_text("\n".join(lines) + "\n")


if __name__ == "__main__":
    main()
