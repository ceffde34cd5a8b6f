"""The share of a job's time that automatic checkpoints take.

    python -m evals.speed.checkpoints [--minutes 15]

The jobs run at the same time and are then stopped. Their steps mostly sleep, as a processor does while a GPU trains, so
they seldom compete for a core. The cost is the `checkpoint` phase in the records: that of the server, plus that of the
slowest worker. Writes the table in scaling.md.
"""

import argparse
import json
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import yaml

from evals.machine import measured_with
from evals.pages import SCALING, publish
from kuiper.agent.look import newest_checkpoint
from kuiper.record.metrics import read_metrics

ROOT = Path(__file__).parents[2]
SIMULATION = {"mode": "simulate"}
PROCESSES = {"ps_ip": "localhost", "worker_ips": ["localhost"], "recover": True}
JOBS: list[tuple[str, dict[str, Any], dict[str, Any], int, float]] = [
    ("simulation", SIMULATION, {}, 3300, 2),
    ("`recover`, a worker with momentum", PROCESSES, {"worker_momentum": 0.9}, 3300, 17),
    ("simulation", SIMULATION, {}, 8620, 90),
]
"""The name, top-level keys, job_conf, width of the hidden layers, and seconds that a step sleeps."""
SCHEDULE = """
import functools, time

@functools.cache
def sleeping(step, steps):
    time.sleep({seconds})
    return 1.0
"""


def manager(*words: str) -> str:
    command = [sys.executable, "manager.py", *words]
    return subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout


def submit(folder: Path, index: int) -> Path:
    """Start one of `JOBS`, and return its run directory."""
    _, top, conf, hidden, seconds = JOBS[index]
    conf = conf | {
        "algorithm": "parameter_server", "num_workers": 1, "batch_size": 4, "steps": 10**6, "eval_interval": 10**6,
        "dataset": "digits", "model": {"mlp": {"hidden": [hidden, hidden]}}, "optimizer": {"sgd": {"lr": 0.001}},
        "schedule": {"_target_": "sleeping.sleeping"}, "save_model": "none",
    }  # fmt: skip
    spec = {"job_name": f"checkpoints{index}", "log_path": str(folder / "logs"), "allow": ["sleeping"]}
    (folder / "sleeping.py").write_text(SCHEDULE.format(seconds=seconds))
    (folder / "conf.yml").write_text(yaml.safe_dump(spec | top | {"job_conf": conf}))
    return Path(json.loads(manager("submit", str(folder / "conf.yml"), "--json"))[0]["run_dir"])


def steps_of(process: Path) -> list[dict[str, Any]]:
    return [each for each in read_metrics(process / "metrics.jsonl") if each["event"] == "step"]


def measure(minutes: float, index: int) -> str:
    """Run one of `JOBS`, and return its row of the table."""
    with tempfile.TemporaryDirectory() as folder:
        run_dir = submit(Path(folder), index)
        try:
            time.sleep(60 * minutes)
        finally:
            began = time.monotonic()
            manager("stop", run_dir.name)
        stop_seconds, steps = time.monotonic() - began, steps_of(run_dir / "ps")
        saved = newest_checkpoint(str(run_dir / "ps")) or 0
        megabytes = sum(path.stat().st_size for path in run_dir.glob(f"*/checkpoint/{saved}.checkpoint")) / 1e6
        of_workers = [sum(each["checkpoint"] for each in steps_of(worker)) for worker in run_dir.glob("worker_*")]
    # The line of a step has the checkpoint of the step before it.
    writes = [each["checkpoint"] for each in steps if each["checkpoint"]]
    cost, seconds = sum(writes) + max(of_workers, default=0), steps[-1]["time"] - steps[0]["time"]
    cells = f"{megabytes:.0f} | {seconds / (len(steps) - 1):.1f} | {len(writes)} | {cost:.1f} | {cost / seconds:.2%}"
    return f"| {JOBS[index][0]} | {cells} | {stop_seconds:.1f} | {steps[-1]['step'] - saved} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", type=float, default=15, help="length of the jobs, at least 4")
    minutes = parser.parse_args().minutes
    lines = [
        "| job | checkpoint, MB | step, s | checkpoints | their time, s | share | `stop`, s | finished steps lost |",
        "|---|---|---|---|---|---|---|---|",
    ]
    with ThreadPoolExecutor(len(JOBS)) as pool:
        lines += pool.map(partial(measure, minutes), range(len(JOBS)))
    about = f"`parameter_server` with an MLP and steps that mostly sleep, stopped after {minutes:g} minutes."
    lines += ["", f"{about} Checkpoints may take 1% of the time, or 5% with long steps. {measured_with()}"]
    publish(SCALING, "checkpoints", *lines)
    print("\n".join(lines))


if __name__ == "__main__":
    main()
