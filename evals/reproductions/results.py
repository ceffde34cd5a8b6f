"""The summary lines of finished runs, kept in a .jsonl file beside each study."""

import json
import math
from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise
from pathlib import Path
from typing import Any

import yaml

from kuiper import registry
from kuiper.analysis.runs import load_runs, traffic
from kuiper.cluster.runs import ledger
from kuiper.compat.keys import as_stored
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.record.metrics import read_metrics
from kuiper.spec.job import Spec

EVALS = Path(__file__).parents[1]
Line = dict[str, Any]
LAST = (
    "attack_success_rate", "nodes_mean", "nodes_weighted_mean", "nodes_worst_decile", "noise_multiplier",
    "top_1", "validation_top_1", "validation_perplexity",
)  # fmt: skip
"""The values of a run's last evaluation that tables and figures need."""


class Study:
    """The cells that a study file runs, and the lines of those that have finished."""

    def __init__(self, path: Path) -> None:
        self.cells = load(path).each()
        self.file = path.with_suffix(".jsonl")

    def lines(self) -> list[Line | None]:
        """Return the line of each cell. A line that was computed with other settings does not count."""
        stored = [json.loads(text) for text in self.file.read_text().splitlines()] if self.file.exists() else []
        return [next((line for line in stored if line["settings"] == settings(cell)), None) for cell in self.cells]

    def missing(self) -> list[Spec]:
        """Return the cells that have no line."""
        return [cell for cell, line in zip(self.cells, self.lines(), strict=True) if line is None]

    def add(self, cell: Spec, run_dir: Path) -> None:
        """Append the line of a cell's finished run."""
        events = read_metrics(run_dir / "ps" / "metrics.jsonl")
        evaluations = [event for event in events if event["event"] == "evaluation"]
        environment = json.loads((run_dir / "environment.json").read_text())
        metric, git = evaluations[-1]["score"]["name"], environment.get("git") or {}
        [run] = load_runs([run_dir])
        line = {
            "job": cell.job_name,
            "settings": settings(cell),
            "code": json.loads((run_dir / "code.json").read_text())["digest"],
            "commit": None if git.get("modified") else git.get("commit"),
            "kuiper": environment["packages"]["kuiper"],
            "torch": environment["packages"]["torch"],
            "cpu": environment["cpu"],
            "cpu_seconds": round(sum(event.get("cpu", 0) for event in events), 1),
            "metric": metric,
            "steps": [event["step"] for event in evaluations],
            "clock": [round(event["clock"], 2) for event in evaluations],
            "scores": [event[metric] and round(event[metric], 4) for event in evaluations],
            "average_model": evaluations[-1].get("average_model"),
            "last": {name: _rounded(run.evaluations[-1][name]) for name in LAST if name in run.evaluations[-1]},
            "diverged": run.diverged,
            "parameters": events[0]["parameters"],
            "bytes": run.bytes,
            "step_bytes": _most_per_step(events, run.config["conf"]),
        }
        with self.file.open("a") as file:
            file.write(json.dumps(line) + "\n")


def _rounded(value: float) -> float | None:
    return round(value, 4) if math.isfinite(value) else None


def _most_per_step(events: Sequence[Mapping[str, Any]], conf: Mapping[str, Any]) -> int:
    """Return the most bytes that one step moved."""
    moved = [0, *traffic(events, registry.has_server(conf["algorithm"])).values()]
    return int(max(after - before for before, after in pairwise(moved)))


def settings(cell: Spec) -> dict[str, Any]:
    """Return the settings that the study file gives a cell, without the one that cannot affect a result."""
    return {key: value for key, value in cell.job_conf.items() if key != "checkpoint_interval"}


class Runs:
    """The runs of studies in a log folder, found by their resolved configuration and not by name."""

    def __init__(self, logs: Path) -> None:
        jobs = filter(None, (ledger.load(path.parent) for path in logs.glob("*/*/*/config.yaml")))
        self.jobs = [
            (job, dict(_flat(yaml.safe_load((job.run_dir / "config.yaml").read_text())["conf"])))
            for job in sorted(jobs, key=lambda job: job.created, reverse=True)
        ]

    def of(self, cell: Spec) -> list[ledger.Job]:
        """Return the runs of a cell, newest first. Keys that only another version of kuiper has are not compared."""
        if not self.jobs:
            return []
        wanted = dict(_flat(compose(cell)["conf"]))
        return [job for job, conf in self.jobs if all(conf[key] == wanted[key] for key in conf.keys() & wanted.keys())]


def _flat(value: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    """Yield the values of a resolved configuration by dotted key, without metadata."""
    if isinstance(value, list):
        yield f"{path}.length", len(value)
        value = {str(index): item for index, item in enumerate(value)}
    if not isinstance(value, Mapping):
        yield path, value
        return
    yield path, value.get("_name_")
    for key, item in as_stored(value).items():
        if key not in ("checkpoint_interval", "join_timeout", "pool") and not key.startswith("_"):
            yield from _flat(item, f"{path}.{key}")
