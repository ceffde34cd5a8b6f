"""One job of three processes, a server and two workers, that share the card."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

from evals.gpu.session import Session
from evals.gpu.training import events, spec
from kuiper.config.compose import problems
from kuiper.config.load import load

ROOT = Path(__file__).parents[2]
SECONDS = 100.0
TOLERANCE = 1e-4
"""Between losses of the processes and of a simulation: sums of other order."""


def submit(path: Path, folder: Path, *options: str) -> Path:
    """Run a job to its end; its run directory.

    Raises:
        RuntimeError: it did not succeed.
    """
    words = [sys.executable, "manager.py", "submit", str(path), "--follow", "--json", *options]
    environment = {**os.environ, "XDG_STATE_HOME": str(folder / "state")}
    try:
        done = subprocess.run(words, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=SECONDS)
    except (subprocess.TimeoutExpired, TimeoutError):  # its agents go on without the submit, on the card
        stop = [sys.executable, "manager.py", "stop", path.stem]
        subprocess.run(stop, cwd=ROOT, env=environment, capture_output=True, timeout=SECONDS / 3)
        raise
    if done.returncode:
        raise RuntimeError(f"submit exits with {done.returncode}: {(done.stderr or done.stdout).strip()[-250:]}")
    [job] = json.loads(done.stdout)
    return Path(job["run_dir"])


def measure(session: Session, folder: Path) -> None:
    """Both ways of running it give the same losses, and each process says which device it had."""
    with session.part("a job of three processes"):
        if not session.fits("a job of three processes", 2 * SECONDS):
            return
        path = spec(
            folder,
            "shared",
            num_workers=4,
            model={"mlp": {"hidden": [64]}},
            dataset="digits",
            steps=10,
            eval_interval=10,
            device=session.device,
        )
        both = [submit(path, folder), submit(path, folder, "--simulate", "-o", "job_name=shared-simulated")]
        files = [both[0] / "environment.json", *sorted(both[0].glob("worker_*/environment.json"))]
        devices = [json.loads(file.read_text())["device"] for file in files]
        if any(not device.startswith(session.device) for device in devices):
            session.fail("a job of three processes", f"ran on {devices}")
        losses = [[step["loss"] for step in events(run_dir, "step")] for run_dir in both]
        off = max(abs(a - b) for a, b in zip(*losses, strict=True))
        if not off <= TOLERANCE:
            session.fail("a job of three processes", f"its losses differ from the simulation's by {off:.1e}")
        times = [step["time"] for step in events(both[0], "step")]
        session.show(
            "",
            "## Three processes on one card",
            "",
            f"A server and two workers with two nodes each, on "
            f"{', '.join(devices)}: {1000 * (times[-1] - times[0]) / (len(times) - 1):.1f} ms a step, and losses "
            f"within {off:.1e} of the simulation's.",
        )


def refusal(session: Session, folder: Path) -> None:
    """Collectives between processes on one GPU are refused with the reason, before anything starts."""
    path = spec(folder, "nccl", num_workers=2, model="softmax", dataset="digits", steps=1, transport="collective")
    said = [one.message for one in problems(load(path, ["worker_ips=['localhost:[2]']"])) if "NCCL" in one.message]
    if said:
        session.show("", f"Two workers on one GPU are refused collectives: transport {said[0]}.")
    else:
        session.fail("NCCL on one GPU", "is not refused")
