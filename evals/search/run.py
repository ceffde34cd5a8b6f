"""Compare successive halving with running the same candidates to the end: `python -m evals.search.run`.

Linux only: this process adopts the detached agents and jobs, so that their CPU time is counted when they end.
"""

from __future__ import annotations

import argparse
import json
import os
import resource
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

import kuiper
from kuiper.agent.processes import become_subreaper
from kuiper.cluster.runs import ledger, watch
from kuiper.cluster.study.search.state import state_of
from kuiper.identity.environment import environment

HERE = Path(__file__).parent
NAME = "search"
CPU_SHARE, POINTS = 0.25, 0.3
"""The targets: at most this share of the CPU time, and a test accuracy at most this many points lower."""
ARMS = {"halving": [], "full": ["~study.search.halving"]}
WARM_UP = ["study.search.trials=1", "seed=1", "steps=2"]


def children_cpu() -> float:
    """Wait for every descendant to end, and return the user and system seconds of all so far."""
    with suppress(ChildProcessError):
        while True:
            os.wait()
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def machine_cpu() -> float:
    """Return the busy seconds of all cores since boot. On an idle machine, they check `children_cpu`."""
    user, nice, system = map(int, Path("/proc/stat").read_text().split()[1:4])
    return (user + nice + system) / os.sysconf("SC_CLK_TCK")


def measure(overrides: list[str]) -> dict[str, Any]:
    """Run one search with a ledger of its own, so that it reuses nothing, and return its cost and choices."""
    with tempfile.TemporaryDirectory() as folder:
        os.environ["XDG_STATE_HOME"] = f"{folder}/state"
        options = [word for override in overrides for word in ("-o", override)]
        command = [sys.executable, str(HERE.parents[1] / "manager.py"), "submit", str(HERE / "search.yml"), *options]
        cpu, machine, wall = children_cpu(), machine_cpu(), time.monotonic()
        code = subprocess.run([*command, "-o", f"log_path={folder}/logs", "--follow"], cwd=folder).returncode
        wall = time.monotonic() - wall
        cost = {"cpu": children_cpu() - cpu, "machine_cpu": machine_cpu() - machine, "wall": wall, "exit_code": code}
        jobs = ledger.find(NAME)
        statuses = watch.observe(jobs)
        state = state_of(NAME, jobs, statuses)
        assert state
        runs = kuiper.load(NAME)
        worst = kuiper.table(runs, "aggregator", "", worst_over=state.search.worst_over)
        methods = {
            method: {
                "chosen": None if standing.chosen is None else state.search.candidates[standing.chosen],
                "test_top_1": None if standing.chosen is None else worst.cells[method, ""].mean,
                "rankings": standing.rankings,
            }
            for method, standing in state.standings.items()
        }
        steps = sum((status.evaluation or {}).get("step", 0) for status in statuses)
        return {**cost, "runs": len(jobs), "steps": steps, "candidates": state.search.candidates, "methods": methods}


def compare(seed: int, overrides: list[str]) -> dict[str, Any]:
    """Run both arms for one search seed. A method without a choice misses the target."""
    arms = {arm: measure([*overrides, f"study.search.seed={seed}", *own]) for arm, own in ARMS.items()}
    halving, full = arms["halving"], arms["full"]
    assert halving["candidates"] == full["candidates"]
    scores = {
        name: (one["test_top_1"], full["methods"][name]["test_top_1"]) for name, one in halving["methods"].items()
    }
    lost = {name: None if None in pair else pair[1] - pair[0] for name, pair in scores.items()}
    share = halving["cpu"] / full["cpu"]
    met = {"cpu": share <= CPU_SHARE, "score": all(each is not None and each <= POINTS for each in lost.values())}
    return {"seed": seed, "cpu_share": share, "points_lost": lost, "met": met, **arms}


def main() -> None:
    """Run the benchmark, and rewrite the results after each seed."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, nargs="+", default=[1, 2, 3], help="search seeds")
    parser.add_argument("--output", type=Path, default=HERE / "results.json")
    parser.add_argument("-o", dest="overrides", action="append", default=[], help="KEY=VALUE, as for submit")
    arguments = parser.parse_args()
    become_subreaper()
    measure([*arguments.overrides, *WARM_UP])  # Compiled kernels and cached data benefit both arms alike.
    here = {key: value for key, value in environment().items() if key in ("python", "cpu", "cores", "packages")}
    results: dict[str, Any] = {"environment": here, "overrides": arguments.overrides, "seeds": []}
    for seed in arguments.seeds:
        result = compare(seed, arguments.overrides)
        results["seeds"].append(result)
        arguments.output.write_text(json.dumps(results, indent=1) + "\n")
        verdicts = ", ".join(f"{target} {'met' if met else 'MISSED'}" for target, met in result["met"].items())
        print(
            f"seed {seed}: {result['cpu_share']:.1%} of the CPU time, points lost {result['points_lost']}: {verdicts}"
        )


if __name__ == "__main__":
    main()
