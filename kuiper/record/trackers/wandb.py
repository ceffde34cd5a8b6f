"""Weights & Biases: one run per job, under the job's run_id, so that a resumed job goes on in it.

The jobs of a study are a group. Each is named after its cell, and has the values of the axes as tags, such as
`attack=alie`, and in its configuration.

WANDB_PROJECT (default kuiper), WANDB_ENTITY and WANDB_MODE count as everywhere. Without WANDB_MODE it
is online where WANDB_API_KEY is set (name it in the spec's `secrets`) and offline elsewhere;
`wandb sync` uploads an offline run later.
"""

from __future__ import annotations

import math
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import wandb

from kuiper.record.privacy import epsilon_note
from kuiper.score import Score

_INIT_SECONDS = 30.0
_TAG = 64
"""Letters of the longest tag that wandb takes."""
_TAGGED = ("algorithm", "aggregator", "attack", "model", "dataset")


class Wandb:
    """See `kuiper.record.trackers.Tracker`."""

    def __init__(self, run: wandb.Run, score: Score) -> None:
        self._run = run
        run.define_metric("*", step_metric="step")  # evaluations come after their step's line
        best = "min" if score.lower_is_better else "max"
        run.define_metric(f"test/{score.name}", step_metric="step", summary=f"{best},last")

    def log(self, step: int, values: Mapping[str, float]) -> None:
        self._run.log({"step": step, **values})

    def close(self, failed: bool) -> None:
        self._run.finish(exit_code=int(failed))
        wandb.teardown()  # its helper process ends with the run, not some time after it


def start(folder: Path, config: Mapping[str, Any]) -> Wandb:
    job, conf = config["job"], config["conf"]
    mode: Any = os.environ.get("WANDB_MODE") or ("online" if os.environ.get("WANDB_API_KEY") else "offline")
    cell: Mapping[str, str] = job.get("cell") or {}
    values = [f"{axis}={value}" for axis, value in cell.items()]
    tags = [job["mode"], *(conf[group]["_name_"] for group in _TAGGED if group in conf), *values]
    settings = wandb.Settings(mode=mode, silent=True, console="off", init_timeout=_INIT_SECONDS)
    return Wandb(
        wandb.init(
            project=os.environ.get("WANDB_PROJECT", "kuiper"),
            group=job.get("series") or job["job_name"],
            name=",".join(values) or f"{job['job_name']} {job['run_id']}",
            id=job["run_id"],
            resume="allow",
            dir=str(folder),
            config={**{axis: _number(value) for axis, value in cell.items()}, **config},
            tags=list(dict.fromkeys(tag[:_TAG] for tag in tags)),
            notes=epsilon_note(config),
            settings=settings,
        ),
        Score.of(config),
    )


def _number(value: str) -> float | str:
    """Return a value of an axis as a number if it is one, so that wandb sorts and draws it as such."""
    try:
        number = float(value)
    except ValueError:
        return value
    return number if math.isfinite(number) else value  # `nan` and `inf` are attacks
