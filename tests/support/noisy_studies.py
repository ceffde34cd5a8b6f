"""Studies with noisy learning curves, written without running a job."""

import io
import itertools
import json
import math
import pickle
import random
from contextlib import redirect_stderr
from pathlib import Path

import yaml

from kuiper.analysis.runs import load_runs
from kuiper.analysis.study import Runs, compared
from kuiper.record import Recorder
from tests.support.run_dirs import HEADER, config


def synthetic_study(folder: Path, axes: dict, tune=None, fates=None, stop_at=None, interval=4, draw=0) -> Runs:
    """Write and load a study with noisy learning curves. `fates` spoils the runs with some indices."""
    cells = [dict(zip(axes, values, strict=True)) for values in itertools.product(*axes.values())]
    folders = []
    for index, cell in enumerate(cells):
        if (fate := (fates or {}).get(index)) != "missing":
            folders.append(folder / f"run-{index}")
            _write_run(folders[-1], cell, fate, stop_at, interval, draw)
    record = {"axes": axes, "cells": {str(index): cell for index, cell in enumerate(cells)}, "tune": tune}
    return compared(load_runs(folders), record)


def _write_run(folder: Path, cell: dict, fate, stop_at, interval: int, draw: int) -> None:
    (folder / "ps").mkdir(parents=True)
    conf = {axis: {"_name_": value} for axis, value in cell.items() if axis in ("aggregator", "attack")}
    conf |= {"seed": int(cell["seed"]), "steps": 40, "eval_interval": interval}
    conf |= {"optimizer": {"_name_": "sgd", "lr": float(cell.get("optimizer.lr", 0.1))}}
    conf |= {"stop_at": {"validation_top_1": stop_at}} if stop_at else {}
    (folder / "config.yaml").write_text(yaml.safe_dump(config(job=f"s/{folder.name}", run_id=folder.name, mode="simulate", **conf)))
    state = "FAILED" if fate == "failed" else "SUCCEEDED"
    (folder / "job.json").write_text(json.dumps({"cell": cell, "final": {"state": state, "reason": ""}}))
    method, noise = random.Random(f"{draw}{cell | {'seed': ''}}"), random.Random(f"{draw}{cell}")
    slowness, seconds = (3 + 9 * method.random()) * (0.7 + 0.6 * noise.random()), 2 + 12 * method.random()
    with redirect_stderr(io.StringIO()), Recorder(folder / "ps", "ps", HEADER) as recorder:
        recorder.evaluation(0, 0.0, 2.0, top_1=10.0, validation_top_1=10.0)
        for step in range(1, 13 if fate == "failed" else 41):
            recorder.step(step, clock=seconds * step, loss=1 / step, bytes_in=round(400 * seconds), bytes_out=1000)
            if step % interval == 0:
                test, validation = (round(10 + 80 * step / (step + slowness) + 3 * noise.random(), 2) for _ in range(2))
                loss = math.nan if fate == "diverged" and step > 20 else 1 / step
                recorder.evaluation(step, seconds * step, loss, top_1=test, validation_top_1=validation)
                if stop_at and validation >= stop_at:
                    recorder.metrics.event("end", early_end={"cause": "stop_at", "reason": "target reached", "step": step, "steps": 40})
                    break
    perf = pickle.loads((folder / "ps/training_perf").read_bytes())
    for evaluation in perf["perf"].values():
        evaluation["wall"] = evaluation["round"] / 10
    (folder / "ps/training_perf").write_bytes(pickle.dumps(perf))
