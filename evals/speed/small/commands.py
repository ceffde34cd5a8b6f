"""The time of commands as a user runs them, with the kuiper of a checkout. Linux only."""

from __future__ import annotations

import ctypes
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from evals.speed.small.simulations import steps_after_warm_up

PR_SET_CHILD_SUBREAPER = 36


@contextmanager
def _scratch() -> Iterator[Path]:
    with tempfile.TemporaryDirectory() as folder:
        yield Path(folder)


def _manager(checkout: Path, folder: Path, *words: str) -> None:
    environment = os.environ | {"XDG_STATE_HOME": str(folder / "state"), "PYTHONPATH": str(checkout)}
    command = [sys.executable, str(checkout / "manager.py"), *words]
    subprocess.run(command, cwd=folder, env=environment, check=True, capture_output=True)


def _submit(checkout: Path, folder: Path, spec: str, *overrides: str) -> None:
    options = [word for each in (f"log_path={folder}/logs", *overrides) for word in ("-o", each)]
    _manager(checkout, folder, "submit", str(checkout / "configs" / spec), "--follow", *options)


def quickstart_step(checkout: Path) -> float:
    """Return the wall seconds per step of the quickstart's three processes, without evaluations."""
    with _scratch() as folder:
        _submit(checkout, folder, "quickstart.yml", "eval_interval=300")
        steps = steps_after_warm_up(folder / "logs")
    return (steps[-1]["time"] - steps[0]["time"]) / (len(steps) - 1)


def gloo_step() -> float:
    """Return the wall seconds of the same step on torch.distributed."""
    torchrun = [sys.executable, "-m", "torch.distributed.run", "--nproc_per_node=3", "--master_addr=127.0.0.1"]
    script = str(Path(__file__).with_name("loops.py"))
    return float(subprocess.run([*torchrun, script], check=True, capture_output=True).stdout)


def make_quickstart(checkout: Path) -> float:
    """Return the wall seconds of the three commands of `make quickstart`."""
    with _scratch() as folder:
        began = time.perf_counter()
        _submit(checkout, folder, "quickstart.yml", "job_name=quickstart-average", "aggregator=average")
        _submit(checkout, folder, "quickstart.yml")
        _manager(checkout, folder, "plot", "quickstart-average", "quickstart", "-o", "quickstart.png")
        return time.perf_counter() - began


def study(checkout: Path) -> float:
    """Return the CPU seconds of all processes of configs/study.yml. The caller must have no other child process."""
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)  # Agents outlive the command that starts them.
    before = os.times()
    with _scratch() as folder:
        _submit(checkout, folder, "study.yml")
        with suppress(ChildProcessError):
            while True:
                os.wait()
    after = os.times()
    return after.children_user + after.children_system - before.children_user - before.children_system
