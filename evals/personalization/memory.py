"""Peak memory of simulations with 10,000 clients that keep state, beside the estimate of `plan`.

    python -m evals.personalization.memory

Each job runs in a new process, and is then resumed from its last checkpoint in another. Linux only.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

import yaml

from evals.machine import measured_with
from evals.speed.large.contenders import ENVIRONMENT
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.config.memory.peaks import peaks, together
from kuiper.config.memory.sizes import sizes_of
from kuiper.record.metrics import read_metrics

ROUNDS = 5
CONF = {
    "num_workers": 10_000,
    "dataset": {"synthetic": {"samples": 40_000, "features": 100}},
    "model": {"mlp": {"hidden": [2250]}},
    "client_holdout": 0.25,
    "batch_size": 3,
    "rounds": ROUNDS,
    "checkpoint_interval": ROUNDS - 1,
    "device": "cpu",
}
JOBS: dict[str, tuple[str, int, dict[str, Any]]] = {
    "`fedavg`, which has no state": ("fedavg", 10, {}),
    "`ditto`": ("ditto", 10, {}),
    "`scaffold`": ("scaffold", 10, {}),
    "`fedavg` with `top_k` and error feedback": ("fedavg", 10, {"compressor": "top_k"}),
    "`ditto`, all in memory": ("ditto", 200, {}),
    "`ditto`, `client_state_memory: 100MB`": ("ditto", 200, {"client_state_memory": "100MB"}),
}


def config_of(folder: Path) -> dict[str, Any]:
    return compose(load(folder / "conf.yml", simulate=True), True)


def simulate(folder: Path, resume: bool) -> None:
    from kuiper.runtime.process import Process

    process = Process(config_of(folder), folder, 0, resume=resume)
    with process.recorder:
        process.run()
    print(Path("/proc/self/status").read_text().split("VmHWM:")[1].split()[0])


def run(folder: Path, resume: bool) -> tuple[float, list[dict[str, Any]]]:
    """Return the peak resident megabytes of a simulation, and its events."""
    command = [sys.executable, "-m", "evals.personalization.memory", str(folder), *["resume"] * resume]
    done = subprocess.run(command, env=os.environ | ENVIRONMENT, capture_output=True, text=True, check=False)
    if done.returncode:
        raise SystemExit(done.stderr)
    return int(done.stdout) * 1024 / 1e6, read_metrics(folder / "ps" / "metrics.jsonl")


def measure(algorithm: str, cohort: int, conf: dict[str, Any], folder: Path) -> str:
    rounds = {"clients_per_round": cohort, "overcommit": 1.0, "local_steps": 1}
    job_conf = {**CONF, **conf, "algorithm": {algorithm: rounds}}
    (folder / "conf.yml").write_text(yaml.safe_dump({"job_name": "memory", "mode": "simulate", "job_conf": job_conf}))
    (folder / "ps").mkdir()
    config = config_of(folder)
    estimate = together(peaks(config, sizes_of(config["conf"])), on_gpu=False) / 1e6
    (peak, events), (resumed, again) = run(folder, False), run(folder, True)
    first, second = ([each for each in lines if each["event"] == "evaluation"][-1] for lines in (events, again))
    assert all(first[name] == second[name] for name in ("digest", "nodes_mean")), "resuming changed the result"
    trained = [each for each in events if each["event"] == "step"][-1]["participants"]
    [checkpoint] = (folder / "ps" / "checkpoint").glob("*.checkpoint")
    megabytes = " | ".join(f"{each:.0f}" for each in (peak, resumed, estimate, checkpoint.stat().st_size / 1e6))
    return f"{trained} | {megabytes} | {first['digest'][:8]}, {first['nodes_mean']:.1f}"


def main() -> None:
    if sys.argv[1:]:
        simulate(Path(sys.argv[1]), "resume" in sys.argv[2:])
        return
    print(f"{measured_with()}\n")
    print("| Job | Clients trained | Peak (MB) | Peak on resume (MB) | `plan` (MB) | Checkpoint (MB) | Digest, score |")
    print("|---|---:|---:|---:|---:|---:|---|", flush=True)
    for name, job in JOBS.items():
        with tempfile.TemporaryDirectory(dir=".") as folder:  # /tmp may be in memory
            print(f"| {name} | {measure(*job, Path(folder).resolve())} |", flush=True)


if __name__ == "__main__":
    main()
