"""Call the CLI in this process, on runs that have ended."""

import sys
from pathlib import Path
from typing import Any

import pytest

from kuiper.cli import app
from kuiper.cluster.runs import ledger
from kuiper.cluster.runs.ledger import HostRun, Job, PlacedProcess
from kuiper.spec.address import Address
from tests.support.jobs import manager


def ended(folder: Path, name: str, state: str = "SUCCEEDED", reason: str = "", top_1: float = 90.0, **more: Any) -> Job:
    """Record a job that has ended."""
    run_id = f"id-{name.rpartition('=')[2]}"
    run_dir = folder / "logs" / name / run_id
    (run_dir / "ps").mkdir(parents=True)
    (run_dir / "ps" / "training_perf").touch()
    (run_dir / "config.yaml").write_text("conf: {steps: 3}")
    final = {"state": state, "reason": reason, "evaluation": {"step": 3, "top_1": top_1}, "diverged": None}
    job = Job(run_dir, name, run_id, "simulate", 0.0, 1.0, [PlacedProcess("ps", "localhost")],
              [HostRun(Address("localhost"), str(run_dir))], final=final, **more)
    job.save()
    return job


def clean_everything() -> None:
    """Remove all runs that have ended, also those in use, and then the code that no run needs."""
    ids = [job.run_id for job in ledger.jobs()]
    for words in (ids, ["--older-than", "0s"]):
        done = manager("clean", *words, "--yes")
        assert done.returncode == 0, done.stdout + done.stderr


def called(monkeypatch: pytest.MonkeyPatch, *arguments: str) -> int:
    """Run the command line in this process; its exit code."""
    monkeypatch.setattr(sys, "argv", ["kuiper", *arguments])
    with pytest.raises(SystemExit) as end:
        app.run()
    return int(end.value.code or 0)
