"""Measure the share of a study's time that is spent in training: `python -m evals.speed.study [SPEC] [-o KEY=VALUE]`.

The share is the time of all steps and evaluations, divided by the number of cores and by the time from the start of
`submit --follow` to its end. A number in place of SPEC runs the quickstart with that many seeds.
"""

from __future__ import annotations

import compileall
import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

from kuiper.agent.processes import usable_cores

ROOT = Path(__file__).parents[2]
PHASES = "read", "compute", "wait", "aggregate", "communicate", "evaluate"


class Run(NamedTuple):
    """The start and end of a job's agent in unix seconds, and the seconds of its steps and evaluations."""

    started: float
    ended: float
    training: float


def read_run(folder: Path) -> Run:
    """Read the times of a simulation from the folder of its process."""
    events = [json.loads(line) for line in (folder / "metrics.jsonl").read_text().splitlines()]
    end = json.loads((folder / "exit.json").read_text())
    training = sum(event.get(phase, 0) for event in events if event["event"] == "step" for phase in PHASES)
    return Run(end["started"], end["ended"], training)


def main(spec: str = str(ROOT / "configs" / "study.yml"), *options: str) -> None:
    """Run a study of simulations, one per core, and print where the time of each core went."""
    if spec.isdigit():
        seeds = f"seed={list(range(1, int(spec) + 1))}"
        spec, options = str(ROOT / "configs" / "quickstart.yml"), ("--simulate", "-o", seeds, *options)
    compileall.compile_dir(ROOT / "kuiper", quiet=2)  # as an installation does
    with tempfile.TemporaryDirectory() as folder:
        words = [sys.executable, str(ROOT / "manager.py"), "submit", spec, "--follow", "-o", f"log_path={folder}/logs"]
        env = {**os.environ, "XDG_STATE_HOME": f"{folder}/state"}
        began = time.time()
        subprocess.run([*words, *options], env=env, stdout=subprocess.DEVNULL, check=True)
        ended = time.time()
        runs = [read_run(path.parent) for path in Path(folder).glob("logs/*/*/*/ps/exit.json")]
    cores = len(usable_cores())
    first, last = min(run.started for run in runs), sorted(run.ended for run in runs)[-cores:]
    training, in_jobs = sum(run.training for run in runs), sum(run.ended - run.started for run in runs)
    parts = {
        "before the first job (submit, imports)": first - began,
        "training": training / cores,
        "start and end of jobs": (in_jobs - training) / cores,
        "between jobs": (sum(end - first for end in last) - in_jobs) / cores,
        "after a core's last job": ended - sum(last) / cores,
    }
    print(f"{len(runs)} jobs on {cores} cores: {ended - began:.1f} s")
    for name, seconds in parts.items():
        print(f"  {name:<40}{seconds:6.1f} s {seconds / (ended - began):6.1%}")


if __name__ == "__main__":
    main(*sys.argv[1:])
