"""The spec of a small study, and run directories with given scores."""

import json
import math
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import yaml

from kuiper.config.load import load
from kuiper.record import Recorder
from kuiper.spec.job import Spec

HEADER = {"data_set": "digits", "model": "mlp", "sample_mode": "all", "gradient_policy": "average", "task": "cv"}
CONF = {"algorithm": "parameter_server", "num_workers": 10, "dataset": "iris", "model": "softmax", "steps": 5, "batch_size": 8,
        "optimizer": {"sgd": {"lr": 0.5, "momentum": 0.9}}}


def spec(folder: Path, study: Any, *options: str, axes: tuple[str, ...] = (), **conf: Any) -> Spec:
    path = folder / "conf.yml"
    path.write_text(yaml.safe_dump({"job_name": "s", "mode": "simulate", "log_path": str(folder), "study": study,
                                    "job_conf": CONF | conf}, sort_keys=False))
    return load(path, options, axes=axes)


def write_run(folder: Path, conf: Mapping[str, Any], state: str = "SUCCEEDED", diverged: bool = False, **scores: float) -> Path:
    """A run directory with two evaluations, the first of 10 %."""
    (folder / "ps").mkdir(parents=True)
    with Recorder(folder / "ps", "ps", HEADER) as recorder:
        recorder.step(1, bytes_in=10, bytes_out=5, loss=2.0)
        recorder.evaluation(0, 0.0, 2.0, top_1=10.0)
        recorder.evaluation(20, 4.0, math.nan if diverged else 0.5, **scores)
    conf = {"algorithm": {"_name_": "parameter_server"}, **conf}
    (folder / "config.yaml").write_text(yaml.safe_dump({"job": {"job_name": "job", "run_id": folder.name}, "conf": conf}))
    (folder / "job.json").write_text(json.dumps({"final": {"state": state}}))
    return folder
