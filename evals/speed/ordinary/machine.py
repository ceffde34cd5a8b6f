"""Wall time of a CNN with default settings, against a plain loop, Flower and all cores used fully.

    python -m evals.speed.ordinary.machine [--python PYTHON_WITH_FLOWER] [--turns N]

It prints a table in Markdown, and the memory of a job with one process and with eight.
"""

import argparse
import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any

import psutil

from evals.machine import measured_with, versions_in
from evals.speed.ordinary.jobs import Job, job_conf
from kuiper.kinds.training import KEEP_MEMORY

ROOT, CORES = Path(__file__).parents[3], len(os.sched_getaffinity(0))
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.endswith("_NUM_THREADS")}
LARGE_DATA = {"synthetic": {"samples": 250_000, "features": 1000, "test_samples": 4000}}
JOB, ROUNDS, TIMED = Job("Cnn", "mnist", 0), 12, 8
ALONE = "kuiper, `pool: null`"
VARIANTS = {"kuiper": {}, "kuiper, with a `train_step`": {"train_step": "step"}, ALONE: {"pool": None}}


def per_round(ends: list[float]) -> float:
    return statistics.median(later - earlier for earlier, later in pairwise(ends[-TIMED - 1 :]))


def program(python: str, kind: str, copies: int = 1) -> float:
    """Return the seconds per round of a program of rounds.py, divided among the copies that run at once."""
    words = [python, "-m", "evals.speed.ordinary.rounds", kind, str(ROUNDS)]
    environment = ENVIRONMENT | {"PYTHONPATH": str(ROOT), **(KEEP_MEMORY if kind == "tuned" else {})}
    running = [subprocess.Popen(words, env=environment, stdout=subprocess.PIPE) for _ in range(copies)]
    ends = [json.loads(each.communicate()[0]) for each in running]
    return statistics.mean(map(per_round, ends)) / copies


def submit(conf: dict[str, Any], watch: Callable[[Path], None] = lambda run_dir: None) -> list[dict[str, Any]]:
    """Run a simulation, and return its record."""
    with tempfile.TemporaryDirectory() as folder:
        shutil.copy(Path(__file__).with_name("project.py"), folder)
        spec = {"job_name": "machine", "mode": "simulate", "allow": ["project"], "job_conf": conf}
        Path(folder, "job.yml").write_text(json.dumps(spec))
        manager, environment = [sys.executable, str(ROOT / "manager.py")], ENVIRONMENT | {"XDG_STATE_HOME": folder}
        run = partial(subprocess.check_output, cwd=folder, env=environment)
        [job] = json.loads(run([*manager, "submit", "job.yml", "--json", "-q"]))
        watch(run_dir := Path(folder, job["run_dir"]))
        run([*manager, "wait", "machine", "-q"])
        return [json.loads(line) for line in (run_dir / "ps" / "metrics.jsonl").read_text().splitlines()]


def ours(serial: list[float], train_step: str = "", **changes: Any) -> float:
    """Return the seconds per round, and note the CPU time per round of the job's first process."""
    events = submit(job_conf(JOB._replace(train_step=train_step), ROUNDS) | changes)
    serial.append(statistics.median([each["cpu"] for each in events if each["event"] == "step"][-TIMED:]))
    return per_round([each["time"] for each in events if each["event"] == "evaluation"])


def memory(pool: int | None) -> float:
    """Return the peak of the summed proportional set sizes of a job with 1 GB of data, in GB."""
    peaks = [0]

    def watch(run_dir: Path) -> None:
        first = psutil.Process(json.loads((run_dir / "ps" / "proc.json").read_text())["pid"])
        while not (run_dir / "ps" / "exit.json").exists():
            with suppress(psutil.Error, OSError):
                if '"evaluation"' in (run_dir / "ps" / "metrics.jsonl").read_text():
                    peaks.append(sum(each.memory_full_info().pss for each in (first, *first.children())))
            time.sleep(0.1)

    rounds = {"algorithm": {"fedavg": {"clients_per_round": 32, "overcommit": 1.3}}, "num_workers": 100, "rounds": 8}
    submit(rounds | {"dataset": LARGE_DATA, "model": {"mlp": {"hidden": [200]}}, "pool": pool}, watch)
    return max(peaks) / 1e9


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--python", help="an interpreter that has Flower and kuiper; Flower is left out without it")
    parser.add_argument("--turns", type=int, default=2)
    arguments, setup = parser.parse_args(), measured_with("torchvision")
    serial: dict[str, list[float]] = {name: [] for name in VARIANTS}
    contenders = {"Limit": partial(program, sys.executable, "tuned", CORES)}
    contenders |= {name: partial(ours, serial[name], **changes) for name, changes in VARIANTS.items()}
    contenders["Plain loop"] = partial(program, sys.executable, "plain")
    if arguments.python:
        setup += f" Flower ran with {versions_in(arguments.python, 'torch', 'flwr', 'ray')}."
        contenders["Flower"] = partial(program, arguments.python, "flower")
        contenders["Flower, one CPU per client"] = partial(program, arguments.python, "flower_one_cpu")
    turns = [{name: measure() for name, measure in contenders.items()} for _ in range(arguments.turns)]
    seconds = {name: statistics.mean(turn[name] for turn in turns) for name in contenders}
    alone = statistics.mean(serial[ALONE])
    print(f"{setup}\n\n| Program | Seconds per round | Ratio to the limit | Serial share |")
    print("|---|---|---|---|")
    for name, each in seconds.items():
        share = f"{statistics.mean(serial[name]) / alone:.0%}" if name in serial else ""
        print(f"| {name} | {each:.2f} | {each / seconds['Limit']:.2f} | {share} |")
    print(f"\nGB in one process: {memory(None):.2f}; with eight workers: {memory(8):.2f}")


if __name__ == "__main__":
    main()
