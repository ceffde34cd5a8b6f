"""Weights & Biases: one run per job, under the job's run_id, so that a resumed job goes on in it.

The jobs of a study are a group. Each is named after its cell, and has the values of the axes as tags, such as
`attack=alie`, and in its configuration.

A run's history can only grow, so each start of a job skips the steps that the run has already: on the server, or in
the offline folders of earlier starts. A run that cannot be uploaded is written offline instead.
"""

from __future__ import annotations

import json
import logging
import math
import os
import shutil
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import wandb

from kuiper._base.score import Score
from kuiper.files import degraded
from kuiper.files.caveats import LABELS, caveat_lines, caveats_in
from kuiper.files.early_end import early_end_in, early_end_text, is_paused
from kuiper.files.wandb_run import OFFLINE_RUNS, STATE, WandbRun
from kuiper.record.atomic import write_json
from kuiper.record.metrics import read_metrics
from kuiper.record.privacy import epsilon_note
from kuiper.record.trackers.wandb_log import repair

log = logging.getLogger(__name__)

_TIMEOUT = 30.0
"""Seconds for which wandb retries at the start and at the end of a run, unless its own variables say otherwise."""
_TAG = 64
"""Letters of the longest tag that wandb takes."""
_BY_TIME = "by_time"
"""Section with a copy of the primary metric that is drawn against the job's clock, since a metric has one x-axis."""
_TAGGED = ("algorithm", "aggregator", "attack", "model", "dataset")


class Wandb:
    """See `kuiper.record.trackers.Tracker`.

    Args:
        first_step: the run has all steps before it.
        folder: of rank 0, which has degraded.json.
    """

    def __init__(self, run: wandb.Run, score: Score, first_step: int = 0, folder: Path | None = None) -> None:
        self._folder = folder
        self._run = run
        self._first_step = first_step
        run.define_metric("*", step_metric="step")
        best = "min" if score.lower_is_better else "max"
        run.define_metric(f"test/{score.name}", step_metric="step", summary=f"{best},last")
        self._score = score.name
        run.define_metric(f"{_BY_TIME}/{score.name}", step_metric="test/clock")

    def log(self, step: int, values: Mapping[str, float], time: float) -> None:
        if step >= self._first_step:
            evaluated = "test/clock" in values  # nothing more comes for this step
            score = values.get(f"test/{self._score}")
            by_time = {} if score is None else {f"{_BY_TIME}/{self._score}": score}
            self._run.log({"step": step, **values, **by_time, "_timestamp": time}, step=step, commit=evaluated)
            self._first_step = step + evaluated  # after a rollback, the submitter reads the record again
            if evaluated:
                self._mark_degraded()
                self._mark_caveats()

    def _mark_degraded(self) -> None:
        if self._folder is None or not (path := self._folder / degraded.FILE).exists():
            return
        found = json.loads(path.read_bytes())["absences"]
        self._tag("degraded", bool(found))
        self._run.summary["degraded"] = degraded.degraded_text(found).removeprefix("degraded: ")

    def _mark_caveats(self) -> None:
        found = {} if self._folder is None else caveats_in(self._folder.parent)
        if found or set(LABELS) & set(self._run.tags or ()):
            for label in LABELS:
                self._tag(label, label in found)
            self._run.summary["caveats"] = "; ".join(caveat_lines(found))

    def _mark_early_end(self) -> None:
        """Keep the last score of a paused or early ended run from passing for that of a full run."""
        if self._folder is None or not (path := self._folder / "metrics.jsonl").exists():
            return
        marks = [event for event in read_metrics(path) if event["event"] in ("resumed", "end")]
        end = early_end_in(marks)
        if end or any(event["event"] == "resumed" for event in marks):  # An earlier attempt may have paused.
            self._tag("paused", is_paused(end))
            self._tag("ended early", end is not None and not is_paused(end))
            self._run.summary["early_end"] = early_end_text(end)

    def _tag(self, name: str, present: bool) -> None:
        tags = tuple(self._run.tags or ())
        if present != (name in tags):
            self._run.tags = (*tags, name) if present else tuple(tag for tag in tags if tag != name)

    def finish(self, failed: bool) -> None:
        """Upload what is left, and end this run alone."""
        self._mark_degraded()
        self._mark_caveats()
        self._mark_early_end()
        self._run.finish(exit_code=int(failed))

    def close(self, failed: bool) -> None:
        self.finish(failed)
        wandb.teardown()  # its helper process ends with the run, not some time after it


def start(folder: Path, config: Mapping[str, Any]) -> Wandb:
    chosen = WandbRun.of(config, os.environ)
    if not chosen.uploads:
        return _start_offline(folder, config, chosen)
    run = _init(folder, config, chosen, config["job"]["run_id"])
    write_json(folder / STATE, {"url": run.url})
    for offline in folder.glob(OFFLINE_RUNS):  # their steps are uploaded now, and `wandb sync` would repeat them
        shutil.rmtree(offline)
    return Wandb(run, Score.of(config), run.starting_step, folder)


def start_forwarded(folder: Path, config: Mapping[str, Any]) -> Wandb:
    """Open a job's run on the submitter, beside other runs, and without the submitter's own hardware statistics."""
    chosen = WandbRun.of(config, os.environ)._replace(mode="online")
    own = {"reinit": "create_new", "x_disable_stats": True, "x_disable_meta": True, "disable_git": True}
    run = _init(folder, config, chosen, config["job"]["run_id"], **own)
    write_json(folder / STATE, {"url": run.url})
    return Wandb(run, Score.of(config), run.starting_step, folder)


def fall_back(folder: Path, config: Mapping[str, Any], error: Exception) -> Wandb:
    """Replace an online run that has failed with an offline one."""
    chosen = WandbRun.of(config, os.environ)
    if not chosen.uploads:
        raise error
    reason = " ".join(str(error).split()) or type(error).__name__
    log.warning("wandb cannot upload and logs offline; `kuiper collect` shows how to upload later: %s", reason)
    with suppress(Exception, SystemExit):  # its helper process may have died
        wandb.teardown(exit_code=1)
    write_json(folder / STATE, {**_state(folder), "offline": reason})
    return _start_offline(folder, config, chosen._replace(mode="offline"))


def _start_offline(folder: Path, config: Mapping[str, Any], chosen: WandbRun) -> Wandb:
    """Continue the job's offline run.

    If the job has been online, that run is a complete copy under another id: which steps the server has is unknown.
    """
    first_step = max(map(repair, list(folder.glob(OFFLINE_RUNS))), default=0)
    run_id = config["job"]["run_id"] + ("-offline" if "url" in _state(folder) else "")
    return Wandb(_init(folder, config, chosen, run_id), Score.of(config), first_step, folder)


def _state(folder: Path) -> dict[str, str]:
    return dict(json.loads((folder / STATE).read_bytes())) if (folder / STATE).exists() else {}


def _init(folder: Path, config: Mapping[str, Any], chosen: WandbRun, run_id: str, **more: Any) -> wandb.Run:
    job, conf = config["job"], config["conf"]
    cell: Mapping[str, str] = job.get("cell") or {}
    values = [f"{axis}={value}" for axis, value in cell.items()]
    tags = [job["mode"], *(conf[group]["_name_"] for group in _TAGGED if group in conf), *values]
    tags += ["fork"] if job.get("parent") else []
    settings: dict[str, Any] = {"mode": chosen.mode, "silent": True, "console": "off", **more}
    if "WANDB_INIT_TIMEOUT" not in os.environ:
        settings["init_timeout"] = _TIMEOUT
    if chosen.uploads and hasattr(wandb.Settings(), "finish_timeout"):  # from wandb 0.27
        settings["finish_timeout"] = float(os.environ.get("WANDB_FINISH_TIMEOUT", _TIMEOUT))
        settings["finish_timeout_raises"] = True
    elif chosen.uploads:  # older versions go on retrying after init_timeout, which would block the fallback
        settings["x_graphql_retry_max"] = 3
    return wandb.init(
        project=chosen.project,
        entity=chosen.entity,
        group=job.get("series") or job["job_name"],
        name=",".join(values) or f"{job['job_name']} {job['run_id']}",
        id=run_id,
        resume="allow",
        dir=str(folder),
        config={**{axis: _number(value) for axis, value in cell.items()}, **config},
        tags=list(dict.fromkeys(tag[:_TAG] for tag in tags)),
        notes=epsilon_note(config),
        settings=wandb.Settings(**settings),
    )


def _number(value: str) -> float | str:
    """Return a value of an axis as a number if it is one, so that wandb sorts and draws it as such."""
    try:
        number = float(value)
    except ValueError:
        return value
    return number if math.isfinite(number) else value  # `nan` and `inf` are attacks
