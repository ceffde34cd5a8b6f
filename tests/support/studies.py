"""Run directories of a study, written as a run writes them."""

import itertools
import json
from pathlib import Path

import yaml

from kuiper.record import Recorder
from tests.support.run_dirs import HEADER, config


def score(cell: dict[str, str], step: int) -> float:
    """Per cent: higher for later rules, lower for later attacks, a little different for each seed."""
    good = 90.0 - 7 * int(cell.get("attack", "0")[-1]) * (1 - 0.1 * int(cell.get("aggregator", "0")[-1]))
    return good * step / (step + 10) + 0.5 * int(cell.get("seed", "1"))


def study(folder: Path, axes: dict[str, list[str]], evaluations: int = 4, steps: int = 3, **conf) -> list[Path]:
    """Write a run for each combination of values that end in a digit; return the run directories."""
    made = []
    for values in itertools.product(*axes.values()):
        cell = dict(zip(axes, values, strict=True))
        name = ",".join(f"{axis}={value}" for axis, value in cell.items())
        run = folder / f"run-{len(made)}"
        (run / "ps").mkdir(parents=True)
        groups = {axis: {"_name_": value} for axis, value in cell.items() if axis != "seed"}
        settings = config(job=f"study/{name}", run_id=run.name, **{**conf, **groups, "seed": int(cell.get("seed", 1))})
        (run / "config.yaml").write_text(yaml.safe_dump(settings))
        (run / "job.json").write_text(json.dumps({"cell": cell, "final": {"state": "SUCCEEDED", "reason": ""}}))
        (run / "spec.yml").write_text("job_name: study\nauth:\n  ssh_user: ann\njob_conf: {}\n")
        with Recorder(run / "ps", "ps", HEADER) as recorder:
            for step in range(1, steps + 1):
                recorder.step(step, clock=0.5 * step, loss=1 / step, bytes_in=1000, bytes_out=1000)
            for index in range(evaluations):
                step = 10 * index
                recorder.evaluation(step, 0.5 * step, 1 / (1 + index), top_1=score(cell, step), validation_top_1=score(cell, step) - 1)
        made.append(run)
    return made
