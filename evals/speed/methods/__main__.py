"""Time per round with your own functions, against a plain PyTorch loop over the same functions.

    python -m evals.speed.methods [--only TEXT ...] [--turns 15]

The job and the loop take turns, one round each. The table that it prints is in README.md beside this file.
"""

import argparse
import importlib
import pkgutil
import statistics
import sys
import tempfile
from pathlib import Path

import torch

from evals.machine import measured_with
from evals.speed.large import gate
from evals.speed.large.contenders import job, programs
from evals.speed.methods import Comparison

HERE = Path(__file__).parent
WARM_UP = 2


def comparisons() -> dict[str, Comparison]:
    names = [each.name for each in pkgutil.iter_modules([str(HERE)]) if each.name != "__main__"]
    modules = [importlib.import_module(f"{__package__}.{name}") for name in names]
    return {name: each for module in modules for name, each in getattr(module, "COMPARISONS", {}).items()}


def measure(name: str, comparison: Comparison, turns: int) -> str:
    """Run a comparison, and return its line of the table."""
    rounds = WARM_UP + turns + 2
    conf = {**comparison.conf, comparison.length: rounds, "eval_interval": rounds}
    command = [sys.executable, "-Wignore", "-m", __package__, "--loop", name, str(rounds)]
    with (
        tempfile.TemporaryDirectory() as folder,
        programs(Path(folder), "loop", lambda path: [[*command, path]]) as plain,
        job(Path(folder), "job", conf, 1, HERE.parents[2]) as ours,
    ):
        seconds = [(plain.step(), ours.step()) for _ in range(rounds - 1)]
        ours.finish()
    seconds = seconds[WARM_UP:]
    low, ratio, high = statistics.quantiles((second / first for first, second in seconds), method="inclusive")
    medians = " | ".join(f"{statistics.median(each):.3f}" for each in zip(*seconds, strict=True))
    return f"| {name} | {medians} | {ratio:.2f} ({low:.2f}-{high:.2f}) |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", default=[""], help="run comparisons whose name has one of these words")
    parser.add_argument("--turns", type=int, default=15, help="timed rounds")
    parser.add_argument("--loop", nargs=3, metavar=("NAME", "ROUNDS", "GATE"), help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.loop:
        name, rounds, path = arguments.loop
        torch.manual_seed(0)
        comparisons()[name].loop(gate.steps(int(rounds), path))
        return
    print(f"{measured_with()} `--turns {arguments.turns}`.\n")
    print("| Method | Plain loop (s) | kuiper (s) | Ratio (quartiles) |\n|---|---|---|---|", flush=True)
    for name, comparison in comparisons().items():
        if any(word in name for word in arguments.only):
            print(measure(name, comparison, arguments.turns), flush=True)


if __name__ == "__main__":
    main()
