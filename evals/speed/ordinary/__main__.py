"""The time of an ordinary project, with its own network and torchvision Dataset, against PyTorch loops.

    python -m evals.speed.ordinary [--only TEXT]

A full run writes the table in docs/speed.md.
"""

import argparse
import os
import statistics
import tempfile
from collections.abc import Mapping
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context

from evals.machine import measured_with
from evals.pages import MANUAL, publish
from evals.speed.large.contenders import ENVIRONMENT
from evals.speed.ordinary.jobs import JOBS, measure

HEADINGS = "Job", "Rounds", "Plain loop", "Tuned loop", "kuiper", "Ratio to plain loop", "To tuned loop (quartiles)"
Seconds = Mapping[str, list[float]]


def ratios(seconds: Seconds, kind: str) -> list[float]:
    """Return the quartiles of kuiper's time relative to a loop's in the same turn."""
    each = [ours / theirs for ours, theirs in zip(seconds["kuiper"], seconds[kind], strict=True)]
    return statistics.quantiles(each, method="inclusive")


def line(name: str, seconds: Seconds) -> str:
    times = [f"{statistics.median(seconds[kind]):.3f}" for kind in ("plain", "tuned", "kuiper")]
    low, median, high = ratios(seconds, "tuned")
    compared = f"{ratios(seconds, 'plain')[1]:.2f}", f"{median:.2f} ({low:.2f}-{high:.2f})"
    return f"| {' | '.join([name, str(len(seconds['kuiper'])), *times, *compared])} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", default="", help="measure the jobs whose name has this text, and write nothing")
    only, jobs = parser.parse_args().only, {}
    with tempfile.TemporaryDirectory() as state:
        os.environ.update(ENVIRONMENT, XDG_STATE_HOME=state)
        with ProcessPoolExecutor(1, get_context("spawn")) as process:  # it starts with the allocator's settings
            for name in filter(lambda name: only in name, JOBS):
                jobs[name] = process.submit(measure, JOBS[name]).result()
                print(line(name, jobs[name]), flush=True)
    if not only:
        head = f"| {' | '.join(HEADINGS)} |", "|---" * len(HEADINGS) + "|"
        publish(MANUAL, "ordinary", measured_with("torchvision"), "", *head, *(line(*each) for each in jobs.items()))


if __name__ == "__main__":
    main()
