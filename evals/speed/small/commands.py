"""The time of a step of the quickstart on real processes."""

import subprocess
import sys
import tempfile
from pathlib import Path

from evals.speed.small.simulations import seconds_per_step

ROOT = Path(__file__).parents[3]


def quickstart_step() -> float:
    """Return the wall seconds per step of the quickstart's three processes, without evaluations."""
    with tempfile.TemporaryDirectory() as folder:
        submit = [sys.executable, "manager.py", "submit", "configs/quickstart.yml", "--follow"]
        options = ["-o", f"log_path={folder}", "-o", "eval_interval=300"]
        subprocess.run([*submit, *options], cwd=ROOT, check=True, capture_output=True)
        return seconds_per_step(Path(folder))


def gloo_step() -> float:
    """Return the wall seconds of the same step on torch.distributed."""
    torchrun = [sys.executable, "-m", "torch.distributed.run", "--nproc_per_node=3", "--master_addr=127.0.0.1"]
    script = str(Path(__file__).with_name("loops.py"))
    return float(subprocess.run([*torchrun, script], check=True, capture_output=True).stdout)
