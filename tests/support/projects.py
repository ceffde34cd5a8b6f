"""A small project with a method and data of its own, and commands that run in it."""

import json
import os
from pathlib import Path
from typing import Any

import yaml

from tests.support.jobs import manager

CONF = {"algorithm": "parameter_server", "aggregator": {"_target_": "mine.rule"}, "num_workers": 2, "model": "softmax",
        "dataset": {"table": {"train": "train.csv", "test": "test.csv", "label": "y"}}, "batch_size": 4, "steps": 4,
        "eval_interval": 2, "checkpoint_interval": 2}


def method(factor: object) -> str:
    return f"def rule(gradients, f):\n    return {factor} * gradients.mean(0)\n"


def new_project(folder: Path, **keys: Any) -> Path:
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "mine.py").write_text(method(1))
    for name, rows in (("train", range(40)), ("test", range(40, 60))):
        lines = [f"{row * 7 % 11 / 3:.2f},{row * 5 % 13 / 7 + row % 2:.2f},{row % 2}\n" for row in rows]
        (folder / f"{name}.csv").write_text("a,b,y\n" + "".join(lines))
    spec = {"job_name": "s", "mode": "simulate", "allow": ["mine"], "job_conf": CONF}
    (folder / "conf.yml").write_text(yaml.safe_dump(spec | keys))
    return folder


def says(line: str) -> Any:
    done = manager(*line.split(), "--json")
    assert done.returncode == 0, done.stdout + done.stderr
    return json.loads(done.stdout)


def files_in(folder: Path) -> dict[str, bytes]:
    """Return the content of every file below a folder, without following links to folders."""
    paths = (Path(parent, name) for parent, _, names in os.walk(folder) for name in names)
    return {str(path.relative_to(folder)): path.read_bytes() for path in paths}
