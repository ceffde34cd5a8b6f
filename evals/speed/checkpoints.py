"""The share of a run's time that the checkpoints of `recover` take, for an MLP with 25 million parameters.

    python -m evals.speed.checkpoints [--hidden 4096]

Each job asks for a checkpoint every second, so only their cost spaces them out. It runs until it has two, and is then
stopped. The cost of one is the time by which the steps around it exceed the median step. Writes checkpoints.md beside
this file.
"""

from __future__ import annotations

import argparse
import json
import statistics
import subprocess
import sys
import tempfile
import time
from itertools import pairwise
from pathlib import Path
from typing import Any

import yaml

from evals.machine import measured_with
from kuiper.agent.look import checkpoint_steps
from kuiper.record.metrics import read_metrics

ROOT = Path(__file__).parents[2]
DEFAULT_SECONDS = 300
JOBS = {
    "simulation": ({"mode": "simulate"}, {}),
    "2 workers with momentum": ({"ps_ip": "localhost", "worker_ips": ["localhost:2"]}, {"worker_momentum": 0.9}),
}


def manager(*words: str) -> str:
    command = [sys.executable, "manager.py", *words]
    return subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout


def run(folder: Path, top: dict[str, Any], conf: dict[str, Any], hidden: int) -> tuple[Path, list[int], float]:
    """Run a job. Return its directory, the steps of its first two checkpoints, and the seconds that `stop` took."""
    conf = conf | {
        "algorithm": "parameter_server", "num_workers": 2, "steps": 10**6, "eval_interval": 10**6, "save_model": "none",
        "dataset": {"synthetic": {"features": 2000, "samples": 1024, "test_samples": 64}},
        "model": {"mlp": {"hidden": [hidden, hidden]}},
    }  # fmt: skip
    spec = {"job_name": "checkpoints", "log_path": str(folder / "logs"), "recover": {"every": "1s"}, "job_conf": conf}
    (folder / "conf.yml").write_text(yaml.safe_dump(spec | top))
    [job] = json.loads(manager("submit", str(folder / "conf.yml"), "--json"))
    ps, steps = Path(job["run_dir"], "ps"), list[int]()
    try:
        while len(steps) < 2 or max(step_ends(ps)) <= steps[1] + 1:
            if (ps / "exit.json").exists():
                raise SystemExit((ps / "log").read_text())
            time.sleep(1)
            steps = sorted(checkpoint_steps(map(str, ps.glob("checkpoint/*"))))
    finally:
        began = time.monotonic()
        manager("stop", job["run_id"])
    return ps.parent, steps[:2], time.monotonic() - began


def step_ends(process: Path) -> dict[int, float]:
    return {each["step"]: each["time"] for each in read_metrics(process / "metrics.jsonl") if each["event"] == "step"}


def row(name: str, run_dir: Path, steps: list[int], stop_seconds: float) -> str:
    ends = step_ends(run_dir / "ps")
    median = statistics.median(later - earlier for earlier, later in pairwise(ends.values()))
    cost = statistics.mean(ends[step + 1] - ends[step] - median for step in steps)
    apart = ends[steps[1]] - ends[steps[0]]
    megabytes = sum(path.stat().st_size for path in run_dir.glob(f"*/checkpoint/{steps[1]}.checkpoint")) / 1e6
    shares = f"{cost / apart:.1%} | {cost / max(apart, DEFAULT_SECONDS):.2%}"
    return f"| {name} | {megabytes:.0f} | {median:.2f} | {cost:.2f} | {apart:.0f} | {shares} | {stop_seconds:.1f} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--hidden", type=int, default=4096, help="width of the two hidden layers")
    hidden = parser.parse_args().hidden
    lines = [
        "| job | MB | step, s | checkpoint, s | apart, s | share with `every: 1s` | share at 5 minutes | `stop`, s |",
        "|---|---|---|---|---|---|---|---|",
    ]
    for name, (top, conf) in JOBS.items():
        with tempfile.TemporaryDirectory() as folder:
            lines.append(row(name, *run(Path(folder), top, conf, hidden)))
    lines += ["", f"`parameter_server` with two hidden layers of {hidden}. {measured_with()}"]
    Path(__file__).with_suffix(".md").write_text("\n".join([*lines, ""]))
    print("\n".join(lines))


if __name__ == "__main__":
    main()
