"""Simulations that are continued or forked in this process, and everything that they leave behind."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import yaml

from kuiper.cluster.restart.fork import parent_record
from kuiper.cluster.runs.run_state import RunState
from kuiper.config.bounds.privacy import inherited_warnings
from kuiper.config.compose import compose, dump
from kuiper.config.load import load
from kuiper.record.perf import load_perf
from kuiper.runtime.process import Process
from tests.support.jobs import events


def simulate(folder: Path, conf: dict[str, Any], resume: bool = False, parent: Path | None = None, step: int | None = None) -> Path:
    """Run, continue or fork a simulation in this process, in the run directory `folder`."""
    (folder / "ps").mkdir(parents=True, exist_ok=True)
    config = compose(load({"job_name": "job", "job_conf": conf}, simulate=True), True, "run")
    if parent:
        (folder / "parent").mkdir(exist_ok=True)
        old = yaml.safe_load((parent / "config.yaml").read_text())
        config["job"]["parent"] = parent_record(RunState(parent), old, config, step, folder / "parent")
        inherited_warnings(config["conf"], config["job"]["parent"])
    (folder / "config.yaml").write_text(dump(config))
    process = Process(config, folder, 0, resume=resume)
    with process.recorder:
        process.run()
    return folder


def result(run_dir: Path) -> dict[str, Any]:
    """Everything that a run leaves behind, apart from wall times."""
    timed = {"time", "wall", "phases", "cpu", "compute", "wait", "aggregate", "communicate", "evaluate", "checkpoint", "read"}
    found = {kind: events(run_dir, kind) for kind in ("start", "step", "evaluation", "end")}
    found["perf"] = list(load_perf(run_dir / "ps" / "training_perf")["perf"].values())
    found = {kind: [{key: one[key] for key in one.keys() - timed} for one in each] for kind, each in found.items()}
    return found | {path.name: path.read_bytes() for path in (run_dir / "ps").glob("*.safetensors")}
