"""Simulate a job whose clients keep private state."""

from __future__ import annotations

from pathlib import Path

from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.runtime.process import Process


def simulate(path: Path, resume: bool = False) -> Path:
    (path.parent / "run/ps").mkdir(parents=True, exist_ok=resume)
    process = Process(compose(load(path, simulate=True), True), path.parent / "run", 0, resume=resume)
    with process.recorder:
        process.run()
    return path.parent / "run"
