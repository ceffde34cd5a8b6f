"""Everyday work around a study, against the same work by hand.

python -m evals.speed.everyday [--only jobs|analysis] [--runs 300] [--turns 3]

Times are CPU seconds of the whole process tree, with start-up and detached processes, so it needs Linux.
A full run writes the table in docs/speed.md.
"""

import argparse
import ctypes
import json
import os
import re
import resource
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import chdir, contextmanager, suppress
from itertools import chain, islice, product
from pathlib import Path
from statistics import median
from typing import Any

from evals.machine import measured_with
from evals.pages import MANUAL, publish

ROUNDS, SEEDS = 500, 3
RATE = "script.flags.rate"
FEW, MANY = 6, 60
"""The cost of a further job is the difference between studies of these sizes, per job."""
PR_SET_CHILD_SUBREAPER = 36
KUIPER = [sys.executable, "-m", "kuiper.cli"]
MAIN = f"""
import math, random, sys
seed, rate = int(sys.argv[2]), int(sys.argv[4])
random.seed(100 * rate + seed)
for step in range(1, {ROUNDS} + 1):
    accuracy = 0.9 - 0.8 * math.exp(-step / (40 + rate)) + random.random() / 50
    print(f"Round {{step}} acc {{accuracy:.4f}} loss {{1 - accuracy:.4f}}")
"""
NET = """
from torch import nn

class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.hidden, self.output = nn.Linear(64, 64), nn.Linear(64, 10)

    def forward(self, x):
        return self.output(self.hidden(x.flatten(1)).relu())
"""
BY_HAND = """
import glob, pickle, sys
import pandas as pd

work, name = sys.argv[1:]

def read(folder):
    rows = list(pickle.load(open(f"{folder}/ps/training_perf", "rb"))["perf"].values())
    method, _, seed = folder.split("/")[2].rpartition(",seed=")
    return pd.DataFrame(rows).rename(columns={"top_1: ": "accuracy"}).assign(method=method, seed=seed)

frame = pd.concat(map(read, glob.glob(f"logs/{name}/*/2*")))
if work in ("table", "report"):
    print(frame.groupby(["method", "seed"]).tail(1).groupby("method").accuracy.agg(["mean", "sem"]).to_string())
if work in ("plot", "report"):
    import matplotlib.pyplot as plt
    for method, runs in frame.groupby("method"):
        curve = runs.groupby("round").accuracy.agg(["mean", "sem"])
        plt.plot(curve["mean"], label=method)
        plt.fill_between(curve.index, curve["mean"] - curve["sem"], curve["mean"] + curve["sem"], alpha=0.2)
    plt.legend(loc="lower right")
    plt.savefig("logs/by_hand.png" if work == "plot" else "logs/by_hand.svg")
"""


def children_seconds() -> float:
    """Wait for every child process, and return the CPU time of all children so far."""
    with suppress(ChildProcessError):
        while True:
            os.wait()
    return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])


@contextmanager
def empty_project() -> Iterator[Path]:
    """Work in a temporary project, with one thread per process. Detached processes become children of this one."""
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    with tempfile.TemporaryDirectory() as folder:
        os.environ.update(XDG_STATE_HOME=f"{folder}/state", OMP_NUM_THREADS="1", MPLBACKEND="agg")
        os.environ["PATH"] = os.path.dirname(sys.executable) + os.pathsep + os.environ["PATH"]
        project = Path(folder, "project")
        project.mkdir()
        with chdir(project):
            yield project


def cpu_seconds(command: Sequence[str]) -> float:
    """Run a command, wait for every process that it leaves behind, and return their CPU time."""
    before = children_seconds()
    done = subprocess.run(command, capture_output=True, text=True, stdin=subprocess.DEVNULL)
    if done.returncode:
        sys.exit(f"{' '.join(command)} failed:\n{done.stdout}{done.stderr}")
    return children_seconds() - before


def submit(name: str, spec: dict[str, Any]) -> float:
    """Run a study to its end, and return its CPU time."""
    Path(f"{name}.yml").write_text(json.dumps({"job_name": name, **spec}))
    return cpu_seconds([*KUIPER, "submit", f"{name}.yml", "--follow"])


def script_study(runs: int) -> dict[str, Any]:
    """Return a spec. Each size has its own seeds, so that no study reuses the runs of another."""
    grid = {RATE: list(range(1, runs // SEEDS + 1)), "seed": list(range(runs, runs + SEEDS))}
    scores = ["Round {step} acc {top_1*100} loss {loss}"]
    script = {"command": "python main.py", "flags": {"seed": "${seed}", "rate": 1}, "scores": scores}
    return {"study": {"grid": grid}, "job_conf": {"script": script}}


def training_study(runs: int, model: dict[str, Any]) -> dict[str, Any]:
    conf = {"algorithm": "parameter_server", "aggregator": "median", "num_workers": 10, "dataset": "digits", "steps": 5}
    study = {"grid": {"seed": list(range(runs, 2 * runs))}}
    return {"mode": "simulate", "allow": ["net"], "study": study, "job_conf": conf | {"model": model}}


def stored_bytes(name: str) -> int:
    """Return the size of a study's files. Hard links to one file count once, as in `du`."""
    files = [path.stat() for path in Path("logs", name).rglob("*") if path.is_file()]
    return sum({file.st_ino: file.st_size for file in files}.values())


def row(work: str, against: str, ours: float, theirs: float) -> str:
    return f"| {work} | {ours:.3g} | {against} | {theirs:.3g} | {ours / theirs:.2f} |"


def compare(work: str, against: str, ours: Sequence[str], theirs: Sequence[str], turns: int) -> str:
    pairs = [(cpu_seconds(ours), cpu_seconds(theirs)) for _ in range(turns)]
    return row(work, against, *map(median, zip(*pairs, strict=True)))


def jobs() -> Iterator[str]:
    """Yield the cost of each further job of a study."""

    def further(name: str, few: dict[str, Any], many: dict[str, Any]) -> float:
        first = submit(f"{name}{FEW}", few)
        return (submit(f"{name}{MANY}", many) - first) / (MANY - FEW)

    script = further("script", script_study(FEW), script_study(MANY))
    kilobytes = (stored_bytes(f"script{MANY}") - stored_bytes(f"script{FEW}")) / (MANY - FEW) / 1e3
    alone = median(cpu_seconds([sys.executable, "main.py", "--seed", "1", "--rate", "1"]) for _ in range(MANY))
    yield row(f"Each further script job, which stores {kilobytes:.0f} kB", "The script alone", script, alone)
    models = {"own": {"_target_": "net.Net"}, "built_in": {"mlp": {"hidden": [64]}}}
    own, built_in = (further(name, training_study(FEW, m), training_study(MANY, m)) for name, m in models.items())
    yield row("Each further job with an own model class", "A built-in model", own, built_in)


def copy_study(name: str, copy: str, size: int) -> None:
    """Make a study of some size from copies of another's runs. Repeated ones get further values of the rate."""
    study = json.loads(Path("logs", name, "study.json").read_text())
    rates, cells, runs = len(study["axes"][RATE]), {}, {}
    for turn, (old_name, old_cell) in islice(product(range(size), study["cells"].items()), size):
        rate, run_id = int(old_cell[RATE]) + turn * rates, study["runs"][old_name]
        cell_name = f"rate={rate},seed={old_cell['seed']}"
        cells[cell_name], runs[cell_name] = old_cell | {RATE: str(rate)}, run_id
        folder = Path("logs", copy, cell_name, run_id)
        shutil.copytree(Path("logs", name, old_name, run_id), folder, copy_function=os.link)
        for path in (folder / "config.yaml", folder / "job.json"):
            text = path.read_text().replace(f"{name}/{old_name}", f"{copy}/{cell_name}")
            text = re.sub(r"(rate\W+)\d+", rf"\g<1>{rate}", text)
            path.unlink()
            path.write_text(re.sub(rf"(series\W+){name}", rf"\g<1>{copy}", text))
    axes = study["axes"] | {RATE: [str(rate + 1) for rate in range(size // SEEDS)]}
    study |= {"name": copy, "axes": axes, "cells": cells, "runs": runs}
    Path("logs", copy, "study.json").write_text(json.dumps(study))


def analysis(runs: int, turns: int) -> Iterator[str]:
    """Yield the cost of reading a finished study of scripts."""

    def by_hand(work: str, name: str) -> list[str]:
        return [sys.executable, "-c", BY_HAND, work, name]

    def table(name: str) -> list[str]:
        return [*KUIPER, "report", name, "--table", "-o", "logs/table.md"]

    drawn = runs * 2 // 5 // SEEDS * SEEDS
    submit("wide", script_study(runs))
    plan, status = [*KUIPER, "plan", "wide.yml"], [*KUIPER, "status", "wide"]
    yield compare(f"`plan`, {runs} finished jobs", "`status`", plan, status, turns)
    load = [sys.executable, "-c", "import kuiper; kuiper.load('wide').evaluations()"]
    against = "pickle and pandas"
    yield compare(f"`load`, {runs} runs", against, load, by_hand("load", "wide"), turns)
    yield compare(f"`report --table`, {runs} runs", against, table("wide"), by_hand("table", "wide"), turns)
    copy_study("wide", "drawn", drawn)
    for work, file in (("plot", "logs/curves.png"), ("report", "logs/report.html")):
        ours = [*KUIPER, work, "drawn", "-o", file]
        yield compare(f"`{work}`, {drawn} runs", "pandas and Matplotlib", ours, by_hand(work, "drawn"), turns)
    copy_study("wide", "tenfold", 10 * runs)
    yield compare(
        f"`report --table`, {10 * runs:,} runs", against, table("tenfold"), by_hand("table", "tenfold"), turns
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=("jobs", "analysis"))
    parser.add_argument("--runs", type=int, default=300, help=f"of the study to read; a multiple of {SEEDS}")
    parser.add_argument("--turns", type=int, default=3)
    args = parser.parse_args()
    parts = {"jobs": jobs(), "analysis": analysis(args.runs, args.turns)}
    lines = ["| Work | CPU seconds | Against | CPU seconds | Ratio |", "|---|--:|---|--:|--:|"]
    print(*lines, sep="\n")
    with empty_project() as project:
        (project / "main.py").write_text(MAIN)
        (project / "net.py").write_text(NET)
        for line in parts[args.only] if args.only else chain(*parts.values()):
            print(line, flush=True)
            lines.append(line)
    if not args.only:
        publish(MANUAL, "everyday", measured_with("pandas", "matplotlib"), "", *lines)


if __name__ == "__main__":
    main()
