"""Wall time to a test accuracy on MNIST at 100 Mbit/s, for DDP and for kuiper with compression.

    python -m evals.speed.slow_link.race [--seeds 2 3 4] [--only TEXT]

README.md describes the method, and has the table that this prints.
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable, Sequence
from contextlib import redirect_stdout
from functools import partial
from pathlib import Path
from typing import Any

import yaml

import kuiper
from evals.machine import measured_with
from evals.speed.large.contenders import ENVIRONMENT
from evals.speed.slow_link.network import enter_namespace, limited

MBIT = 100
SPEC = yaml.safe_load(Path(__file__).with_name("race.yml").read_text())
GRID, TASK = SPEC["study"]["grid"], SPEC["job_conf"]
TARGET = TASK["stop_at"]["top_1"]
Results = list[dict[str, Any]]
Contender = Callable[[Results], Results]
"""Trains each run, given by lr, seed and perhaps steps, and returns its steps, seconds and accuracy."""


def ddp(folder: Path, hook: str | None, runs: Results) -> Results:
    command = [sys.executable, "-Wignore", "-m", "evals.speed.slow_link.race_ddp", f"{tempfile.mkdtemp(dir=folder)}/s"]
    orders, env = json.dumps([run | {"hook": hook} for run in runs]), os.environ | ENVIRONMENT
    with subprocess.Popen([*command, "1", orders], env=env):
        results: Results = json.loads(subprocess.check_output([*command, "0", orders], env=env))
    return results


def all_reduce(folder: Path, compressor: str, runs: Results) -> Results:
    """Simulate the runs that look for the target, and run those of a given length as real processes."""
    spec, conf = {"job_name": "race", "log_path": tempfile.mkdtemp(dir=folder)}, TASK | {"compressor": compressor}
    if "steps" not in runs[0]:
        axis = {"optimizer.lr": [run["lr"] for run in runs], "seed": [run["seed"] for run in runs]}
        with redirect_stdout(sys.stderr):
            done = list(kuiper.simulate(spec | {"study": {"together": [axis]}, "job_conf": conf}))
        by_setting = {(one.config["conf"]["optimizer"]["lr"], one.config["conf"]["seed"]): one for one in done}
        done = [by_setting[run["lr"], run["seed"]] for run in runs]
    else:
        done, spec = [], spec | {"ps_ip": "localhost", "worker_ips": ["localhost:2"]}
        for run in runs:
            length = {"steps": run["steps"], "eval_interval": run["steps"], "stop_at": None}
            job = kuiper.submit(spec | {"job_conf": conf | length | {"optimizer.lr": run["lr"], "seed": run["seed"]}})
            done += job.wait()
    return [{"steps": one.rounds[-1], "seconds": one.clock[-1], "accuracy": one.values[-1]} for one in done]


def race(contender: Contender, seeds: Sequence[int]) -> str:
    """Tune the learning rate on one seed, and time the steps that each other seed needs. Return a line of the table."""
    rates = GRID["optimizer.lr"]
    tuning = contender([{"lr": lr, "seed": TASK["seed"]} for lr in rates])
    _, lr = min(((one["steps"], -one["accuracy"]), lr) for one, lr in zip(tuning, rates, strict=True))
    runs = [{"lr": lr, "seed": seed} for seed in seeds]
    runs = [run | {"steps": one["steps"]} for run, one in zip(runs, contender(runs), strict=True)]
    with limited(MBIT):
        timed = contender(runs)
    seconds = [one["seconds"] if one["accuracy"] >= TARGET else float("inf") for one in timed]
    steps, each = (
        ", ".join(f"{x:.{n}f}" for x in xs) for xs, n in (([one["steps"] for one in timed], 0), (seconds, 1))
    )
    return f"{lr} | {steps} | {each} | {statistics.median(seconds):.1f}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seeds", nargs="+", type=int, default=[2, 3, 4], help="of the timed runs; at least two")
    parser.add_argument("--only", default="", help="run the contenders whose name contains this text")
    arguments = parser.parse_args()
    enter_namespace()
    print(f"{measured_with()}\n\n| Contender | Learning rate | Steps | Seconds | Median |\n|---|---|---|---|---|")
    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(temporary)
        contenders = {f"kuiper, `{name}`": partial(all_reduce, folder, name) for name in GRID["compressor"]}
        contenders |= {"DDP, PowerSGD hook": partial(ddp, folder, "power_sgd"), "DDP": partial(ddp, folder, None)}
        for name, contender in contenders.items():
            if arguments.only in name:
                print(f"| {name} | {race(contender, arguments.seeds)} |", flush=True)


if __name__ == "__main__":
    main()
