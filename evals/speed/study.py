"""Time many short simulations beside the time of their own steps: `python -m evals.speed.study [cells]`."""

from __future__ import annotations

import json
import os
import sys
import tempfile
import time
from pathlib import Path

from kuiper.cluster import submit
from kuiper.cluster.runs import watch
from kuiper.cluster.runs.stop import stop_all
from kuiper.config.load import load

SPEC = Path(__file__).parents[2] / "configs" / "quickstart.yml"
PHASES = "compute", "wait", "aggregate", "communicate", "evaluate"
LIMIT = 1.15


def main(cells: int = 200) -> None:
    """Submit the quickstart with many seeds, as simulations, one for each core at a time, and print what it took."""
    cores = len(os.sched_getaffinity(0))
    with tempfile.TemporaryDirectory() as folder:
        os.environ["XDG_STATE_HOME"] = f"{folder}/state"
        spec = load(SPEC, [f"seed={list(range(1, cells + 1))}", f"log_path={folder}/logs"], simulate=True)
        began = time.perf_counter()
        jobs = submit.submit(spec, simulate=True)
        submitted = time.perf_counter() - began
        try:
            while not all(status.state.final for status in watch.observe(jobs[-2 * cores :])):
                time.sleep(0.1)
            whole = time.perf_counter() - began
        finally:
            stop_all(jobs, grace=0)
        states = {status.state.value for status in watch.observe(jobs)}
        assert states == {"SUCCEEDED"}, states
        steps = sum(steps_of(job.run_dir / "ps" / "metrics.jsonl") for job in jobs)
    ideal = steps / cores
    print(f"{cells} cells on {cores} cores: {whole:.1f} s, of which the submit took {submitted:.1f} s")
    print(f"their own steps: {steps:.1f} s, or {ideal:.1f} s on {cores} cores: {whole / ideal:.2f} times that")
    print("within" if whole <= LIMIT * ideal else "over", f"the limit of {LIMIT}")


def steps_of(metrics: Path) -> float:
    """Return the seconds of all steps and evaluations of a run."""
    events = [json.loads(line) for line in metrics.read_text().splitlines()]
    return sum(event[phase] for event in events if event["event"] == "step" for phase in PHASES)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
