"""Virtual time to 98% of the best accuracy that random selection reaches with the same seed, for each selector.

    python -m evals.oort.sooner [STUDY] [AXIS=VALUE]

Prints a table. Ends with 1 unless guided selection is 1.5 times sooner, on average over seeds.
"""

from __future__ import annotations

import sys
from statistics import mean

import kuiper
from kuiper.analysis.runs import Run
from kuiper.analysis.time_to_accuracy import time_to_accuracy

PART, SOONER = 0.98, 1.5


def row(name: str, runs: dict[str, Run], baseline: dict[str, Run]) -> tuple[str, float]:
    """Return a line of the table, and how many times sooner than the baseline the target is reached.

    Unless every seed reaches its target there are no means, and the speed-up is 0.

    Args:
        runs, baseline: seed -> run.
    """
    targets = {seed: PART * max(run.values) for seed, run in baseline.items()}
    times = {seed: time_to_accuracy(run, targets[seed]) for seed, run in runs.items()}
    first = {seed: time_to_accuracy(run, targets[seed]) for seed, run in baseline.items()}
    ratios = [(first[seed] or 0) / time if time else 0.0 for seed, time in times.items()]
    reached = [time / 3600 for time in times.values() if time is not None]
    rounds = [runs[seed].rounds[runs[seed].clock.index(time)] for seed, time in times.items() if time is not None]
    complete = len(reached) == len(runs)
    cells = [
        name,
        f"{mean(run.values[-1] for run in runs.values()):.1f}",
        f"{mean(run.clock[-1] for run in runs.values()) / 3600:.2f}",
        f"{mean(rounds):.0f}" if complete else "–",
        f"{mean(reached):.2f}" if complete else "–",
        f"{len(reached)} of {len(runs)}",
        f"{mean(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})" if complete else "–",
    ]
    return f"| {' | '.join(cells)} |", mean(ratios) if complete else 0.0


def main() -> None:
    names, chosen = ([word for word in sys.argv[1:] if ("=" in word) is is_axis] for is_axis in (False, True))
    runs = kuiper.load(*names or ["oort"]).where(dict(word.split("=") for word in chosen))
    of = {
        name: {runs.axis(run, "seed"): run for run in runs.where({"selector": name})} for name in runs.axes["selector"]
    }
    print(
        "| selector | final accuracy, % | hours of all rounds | rounds to the target | hours to it | reached "
        "| times sooner (range) |"
    )
    print("|---|---|---|---|---|---|---|")
    sooner = {}
    for name, some in of.items():
        line, sooner[name] = row(name, some, of["random"])
        print(line)
    best = max(times for name, times in sooner.items() if name != "random")
    sys.exit(0 if best >= SOONER else f"guided selection is {best:.2f} times sooner, not {SOONER}")


if __name__ == "__main__":
    main()
