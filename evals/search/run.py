"""Compare the race with a full search of the same candidates: `python -m evals.search.run`.

Linux only: this process adopts the detached agents and jobs, so that their CPU time is counted when they end.
"""

import argparse
import json
import os
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import product
from pathlib import Path
from statistics import fmean
from typing import Any

from kuiper.agent.processes import become_subreaper
from kuiper.cluster.runs import ledger, watch
from kuiper.cluster.study.search.state import state_of
from kuiper.identity.environment import environment

HERE = Path(__file__).parent
NAME = "search"
TASKS = {"ps": "steps", "federated": "rounds"}
"""The specs in this folder, each with the key for the length of a run."""
FULL = "study.search.race=false"
TINY = [FULL, "study.search.trials=1", "seed=1"]


def children_cpu() -> float:
    """Wait for every descendant to end, and return the user and system seconds of all so far."""
    with suppress(ChildProcessError):
        while True:
            os.wait()
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


@contextmanager
def own_ledger() -> Iterator[str]:
    """Yield a folder for runs, in which a study finds no earlier ones to reuse."""
    with tempfile.TemporaryDirectory() as folder:
        os.environ["XDG_STATE_HOME"] = f"{folder}/state"
        yield folder


def measure(task: str, folder: str, overrides: list[str]) -> dict[str, Any]:
    """Submit a search and follow it. Return its cost, the number of runs that it trained, and its choices."""
    options = [word for override in (*overrides, f"log_path={folder}/logs") for word in ("-o", override)]
    command = [sys.executable, str(HERE.parents[1] / "manager.py"), "submit", str(HERE / f"{task}.yml"), *options]
    cpu, begun = children_cpu(), time.time()
    code = subprocess.run([*command, "--follow"], cwd=folder).returncode
    wall = time.time() - begun
    cost = {"cpu": children_cpu() - cpu, "wall": wall, "exit_code": code}
    jobs = ledger.find(NAME)
    statuses = watch.observe(jobs)
    state = state_of(NAME, jobs, statuses)
    assert state
    methods = {}
    for method, choice in state.choices.items():
        if choice.chosen is not None:
            seeds = state.methods[method].tuning[choice.chosen].values()
            scores = [[(state.runs[cell][1].evaluation or {})["top_1"] for cell in runs.values()] for runs in seeds]
            methods[method] = {"chosen": state.values(state.reported(method)), "test": fmean(map(min, scores))}
    trained = sum((status.evaluation or {}).get("time", 0) > begun for status in statuses)
    return {**cost, "cells": len(jobs), "trained": trained, "methods": methods}


def compare(task: str, seed: int, overrides: list[str]) -> dict[str, Any]:
    """Run the race, and then the runs that it left out.

    All runs have the same length, so the CPU time of the full search follows from that of these runs.
    """
    overrides = [*overrides, f"study.search.seed={seed}"]
    for _ in range(2):  # The first one compiles the kernels and caches the data.
        with own_ledger() as folder:
            start_up = measure(task, folder, [*overrides, *TINY, f"{TASKS[task]}=2"])["cpu"]
    with own_ledger() as folder:
        race = measure(task, folder, overrides)
        rest = measure(task, folder, [*overrides, FULL])
    full_cpu = start_up + (rest["cpu"] - start_up) * race["cells"] / rest["trained"]
    lost = {name: best["test"] - race["methods"][name]["test"] for name, best in rest["methods"].items()}
    shares = {"run_share": race["trained"] / race["cells"], "cpu_share": race["cpu"] / full_cpu}
    measured = {"full_cpu": full_cpu, "start_up_cpu": start_up, "race": race, "rest": rest}
    return {"task": task, "seed": seed, **shares, "points_lost": lost, **measured}


def main() -> None:
    """Run the benchmark, and rewrite the results after each search."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tasks", nargs="+", choices=TASKS, default=list(TASKS))
    parser.add_argument("--seeds", type=int, nargs="+", default=[1], help="search seeds")
    parser.add_argument("--output", type=Path, default=HERE / "results.json")
    parser.add_argument("-o", dest="overrides", action="append", default=[], help="KEY=VALUE, as for submit")
    arguments = parser.parse_args()
    become_subreaper()
    here = {key: value for key, value in environment().items() if key in ("python", "cpu", "cores", "packages")}
    results: dict[str, Any] = {"environment": here, "overrides": arguments.overrides, "searches": []}
    for task, seed in product(arguments.tasks, arguments.seeds):
        result = compare(task, seed, arguments.overrides)
        results["searches"].append(result)
        arguments.output.write_text(json.dumps(results, indent=1) + "\n")
        print(
            f"{task}, seed {seed}: {result['run_share']:.1%} of the runs; {result['race']['cpu']:.0f} s of "
            f"{result['full_cpu']:.0f} s, {result['cpu_share']:.1%} of the CPU time; "
            f"points lost {result['points_lost']}"
        )


if __name__ == "__main__":
    main()
