"""Run directories, written without running a job."""

import json
from pathlib import Path
from typing import Any

import yaml

from kuiper.record import Recorder

HEADER = {
    "data_set": "digits", "model": "mlp", "sample_mode": "all", "gradient_policy": "average", "task": "cv",
}  # fmt: skip


def config(
    rule: str = "average", job: str = "job", run_id: str = "r1", mode: str = "cluster", **conf: Any
) -> dict:
    groups = {
        "algorithm": {"_name_": "parameter_server"},
        "aggregator": {"_name_": rule, "_target_": "x", **({"m": None} if rule == "multi_krum" else {})},
        "attack": {"_name_": "ipm", "eps": 10.0},
        "model": {"_name_": "mlp"},
        "dataset": {"_name_": "digits"},
    }
    values = {"seed": 1, "num_workers": 10, "num_byzantine": 3, "clock": "auto", "steps": 20, "rounds": None}
    return {"job": {"job_name": job, "run_id": run_id, "mode": mode}, "conf": {**values, **groups, **conf}}


def run_dir(folder: Path, top_1: list[float], settings: dict, worst: float | None = None) -> Path:
    (folder / "ps").mkdir(parents=True)
    with Recorder(folder / "ps", "ps", HEADER) as recorder:
        recorder.step(1, bytes_in=10, bytes_out=5)
        recorder.step(2, bytes_in=1, bytes_out=2)
        for index, accuracy in enumerate(top_1):
            more = {} if worst is None or index == 0 else {"worst": worst}
            recorder.evaluation(10 * index, 2.0 * index, 0.1, top_1=accuracy, top_5=99.0, **more)
    (folder / "config.yaml").write_text(yaml.safe_dump(settings))
    return folder


def write_run(
    folder: Path, final: float, *, host: str = "a", model: str = "m1", unused: str = "u1", fate: str = "clean",
    job: dict[str, Any] | None = None, record: dict[str, Any] | None = None, mode: str = "simulate", **conf: Any,
) -> Path:
    """Write a run that imported spec/model.py with the digest `model`, and did not import spec/notes.py."""
    (folder / "ps").mkdir(parents=True)
    settings = config(run_id=folder.name, mode=mode, **conf)
    settings["job"] |= {"code": model + unused, "spec_folder": f"/{host}/{model}{unused}", **(job or {})}
    settings["processes"] = [{"name": "ps", "host": host, "device": "cpu", "nodes": []}]
    (folder / "config.yaml").write_text(yaml.safe_dump(settings))
    files = {"kuiper/run.py": "k", "spec/model.py": model, "spec/notes.py": unused}
    (folder / "code.json").write_text(json.dumps({"digest": model + unused, "files": files}))
    (folder / "ps/code.json").write_text(json.dumps({"files": ["kuiper/run.py", "spec/model.py"]}))
    state = "FAILED" if fate == "failed" else "SUCCEEDED"
    (folder / "job.json").write_text(json.dumps({"final": {"state": state}, **(record or {})}))
    with Recorder(folder / "ps", "ps", HEADER) as recorder:
        recorder.evaluation(0, 0.0, 1.0, top_1=10.0)
        if fate == "degraded":
            recorder.metrics.event("gone", rank=2, nodes=[2, 3], reason="did not join within 60 s")
        for step in (10,) if fate == "failed" else (10, 20):
            recorder.step(step, clock=float(step), loss=float("nan") if fate == "diverged" else 1.0)
            recorder.evaluation(step, float(step), 1.0, top_1=final * step / 20)
    return folder
