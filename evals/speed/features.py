"""The features that no other benchmark covers, each on a small and a ten times larger input.

python -m evals.speed.features [--only TEXT]

Times are CPU seconds of the whole process tree, so it needs Linux. Each measurement is forked from a process that has
imported the libraries. A third, tiny input measures the rest of the start-up. Only a complete table is published.
A case that fails prints its error and gets a row that says so; the others still run.
"""

import argparse
import gc
import multiprocessing
import os
import shutil
import sys
from collections.abc import Callable
from contextlib import chdir
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from evals.machine import measured_with
from evals.pages import SPEED, publish
from evals.speed.everyday import children_seconds, empty_project

if TYPE_CHECKING:
    from evals.speed.feature_cases import Case

HEADER = (
    "| Feature | What grows | Start-up | Command, small / large | Python, small / large | Growth | Ratio to by hand |",
    "|---|---|--:|--:|--:|--:|---|",
)
NOISE_SECONDS, NOISE_SHARE = 0.05, 0.1
"""Smaller differences between two CPU times cannot be measured."""


class WorkFailed(Exception):
    """A child process failed. The message is the end of its output."""


def forked_seconds(work: Callable[[], object], folder: Path) -> float:
    """Do some work in a child process, and return the CPU time of all processes that it starts."""
    output = folder.with_name("output.txt")

    def child() -> None:
        os.environ["XDG_STATE_HOME"] = f"{folder}-state"  # or commands would also read the runs of other inputs
        with output.open("w") as file, chdir(folder):
            os.dup2(file.fileno(), 1)
            os.dup2(file.fileno(), 2)
            work()

    before = children_seconds()
    process = multiprocessing.get_context("fork").Process(target=child)
    process.start()
    process.join()
    if process.exitcode:
        raise WorkFailed(f"{folder.name} failed:\n{output.read_text()[-2000:]}")
    return children_seconds() - before


def input_folder(case: Case, size: int) -> Path:
    """Return the project that holds an input. Cases with the same input share it."""
    folder = Path(f"{case.make.__name__}-{size}").absolute()
    if not folder.exists():
        folder.mkdir()
        try:
            forked_seconds(partial(case.make, size), folder)
        except WorkFailed:
            shutil.rmtree(folder, ignore_errors=True)  # or the next case would use half an input
            raise
    return folder


def start_up(tiny: float, small: float) -> float:
    """Return the time for an empty input, by extrapolation. Noise can make the tiny input look slower."""
    return min(tiny - (small - tiny) / 9, small)


def net(tiny: float, small: float, large: float) -> float:
    """Return the time for the large input without start-up."""
    return max(large - start_up(tiny, small), 0.01)


def growth(tiny: float, small: float, large: float) -> float:
    """Return the factor by which the time beyond start-up grows from the small to the large input. Linear is 10."""
    fixed, noise = start_up(tiny, small), NOISE_SECONDS + NOISE_SHARE * tiny
    return max(large - fixed, noise) / max(small - fixed, noise)


def measure(case: Case) -> str:
    """Return a case's line of the table."""
    sizes = case.size // 100, case.size // 10, case.size
    folders = [input_folder(case, size) for size in sizes]

    def times(work: Callable[[int], object] | None) -> list[float]:
        return [forked_seconds(partial(work, n), at) for n, at in zip(sizes, folders, strict=True)] if work else []

    against, by_hand = case.by_hand or ("", None)
    theirs, python, command = times(by_hand), times(case.python), times(case.command)
    ours = [each for each in (command, python) if each]
    cells = [case.feature, f"{case.size:,} {case.grows}", f"{start_up(*ours[0][:2]):.2f}"]
    cells += [f"{each[1]:.2f} / {each[2]:.2f}" if each else "" for each in (command, python)]
    cells.append(f"{max(growth(*each) for each in ours):.0f}")
    cells.append(f"{net(*ours[-1]) / net(*theirs):.1f} ({against})" if theirs else "")
    return f"| {' | '.join(cells)} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", default="", metavar="TEXT", help="the features whose name contains this text")
    args = parser.parse_args()
    lines, failed = list(HEADER), []
    print(*lines, sep="\n", flush=True)
    with empty_project() as project:
        os.environ.update(ATEN_CPU_CAPABILITY="avx2", KUIPER_CACHE=str(project / "cache"))
        os.environ.update(WANDB_MODE="offline", WANDB_ERROR_REPORTING="false")
        from evals.speed.feature_cases import CASES  # The libraries read the environment as they are imported.

        gc.freeze()  # or each child would scan and copy the libraries' objects
        for case in CASES:
            if args.only.lower() in case.feature.lower():
                try:
                    lines.append(measure(case))
                except WorkFailed as error:
                    print(error, file=sys.stderr, flush=True)
                    failed.append(case.feature)
                    lines.append(f"| {case.feature} | failed | | | | | |")
                print(lines[-1], flush=True)
    if not args.only:
        publish(SPEED, "features", *lines, "", measured_with("pandas", "networkx"))
    if failed:
        sys.exit(f"failed: {', '.join(failed)}")


if __name__ == "__main__":
    main()
