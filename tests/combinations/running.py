"""Run a job in this process or as real processes, and read everything that its user receives."""

import json
import math
import signal
import tempfile
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any
from unittest import mock

import torch
import yaml
from safetensors.torch import load_file, save_file

from kuiper.cluster.restart.fork import parent_record
from kuiper.cluster.runs.run_state import RunState
from kuiper.compat.keys import fixed_pool
from kuiper.config.compose import compose
from kuiper.errors import JobFailed
from kuiper.record.metrics import read_metrics
from kuiper.record.perf import load_perf
from kuiper.results.phases import PHASES
from kuiper.runtime import checkpoint_policy, stopping
from kuiper.runtime.build.model import offered
from kuiper.runtime.cores import Cores
from kuiper.runtime.process import Process
from tests.combinations.jobs import Job, loaded
from tests.support import forked
from tests.support.building import PartBuilder, wrapping_modules
from tests.support.simulating import simulate, ungrouped

MEASURED = {*PHASES, "phases", "cpu", "wall", "time"}
"""The values of a record that are measured in real time."""
STOPS = {"resume": 1, "fork": 2, "rollback": 3}
"""The step during which a run is stopped, for each way to continue it. Before a rollback it dies without warning."""


@dataclass
class Outcome:
    """Every number, text and tensor of a run, by (file or event, step, name)."""

    values: dict[tuple[str, int, str], Any]

    def of(self, part: str, step: int = 0) -> dict[str, Any]:
        return {name: value for (*place, name), value in self.values.items() if place == [part, step]}


class _Stopped(BaseException):
    pass


def outcome_of(job: Job, root: Path, continued: tuple[str, ...] = (), nudge: int = 0) -> Outcome:
    """Simulate a generated job in a temporary folder, and read its outcome.

    Args:
        continued: of `STOPS`. The run is stopped as by SIGTERM, and continued in each of these ways in turn.
        nudge: seeds a change of the initial weights in their last bits; 0 for none.
    """
    with tempfile.TemporaryDirectory(dir=root) as folder:
        run_dir = Path(folder, "run")
        job = _with_initial_weights(job, root, Path(folder))
        config, resume = _configure(job, root), False
        for way in (*continued, None):
            try:
                _run(config, run_dir, resume, STOPS.get(way), nudge)
                assert way is None or job.has("stop_at", "patience"), "the run was not stopped"
                break
            except _Stopped:
                resume = way == "resume"
                if way == "fork":
                    (inherited := Path(folder, "parent")).mkdir()
                    parent = parent_record(RunState(run_dir), config, config, None, inherited)
                    config, run_dir = config | {"job": config["job"] | {"parent": parent}}, Path(folder, "fork")
            except JobFailed:
                if not job.has("on_nan=stop", "on_divergence=stop") or not any("diverged" in each or job.has("on_nan=stop") for each in _events(run_dir)):
                    raise
                break
        return _read(run_dir)


def as_processes(job: Job, root: Path, workers: int) -> Outcome:
    """Run a job with so many worker processes."""
    with tempfile.TemporaryDirectory(dir=root) as folder:
        job = _with_initial_weights(job, root, Path(folder))
        hosts = {"ps_ip": f"localhost:{min(2, job.conf.get('num_servers', 1))}", "worker_ips": [f"localhost:{workers}"]}
        path = Path(folder, "job.yml")
        path.write_text(yaml.safe_dump(job.spec(root, log_path=f"{folder}/logs", **hosts)))
        return _read(forked.follow(path))


def _configure(job: Job, root: Path) -> dict[str, Any]:
    return compose(loaded(job, root), True, "run")


def _with_initial_weights(job: Job, root: Path, folder: Path) -> Job:
    if "init_from" not in job.conf:
        return job
    save_initial_weights(_configure(job.changed(init_from=None), root), folder / "initial.safetensors")
    return job.changed(init_from=str(folder / "initial.safetensors"))


def save_initial_weights(config: dict[str, Any], path: Path) -> None:
    """Write weights that fit the model of a configuration."""
    builder = PartBuilder(config)
    data = builder.dataset()
    module = builder.module(data.shape, data.classes, offered(builder.conf, data))
    save_file({name: (0.8 * each).to(each.dtype).contiguous() for name, each in module.state_dict().items()}, path)


def _run(config: dict[str, Any], run_dir: Path, resume: bool, stop: int | None, nudge: int) -> None:
    pool = Cores(config["conf"]["threads"]) if fixed_pool(config["conf"]) else None
    handler = signal.getsignal(signal.SIGTERM)
    try:
        waiting_for_ever = mock.patch.multiple(stopping, PATIENCE=math.inf, grace_of=lambda folder: (math.inf, False))
        nudging = wrapping_modules(partial(_nudged, nudge)) if nudge else nullcontext()
        with ungrouped(), mock.patch.object(checkpoint_policy, "REQUESTED_SHARE", math.inf), waiting_for_ever, nudging:
            simulate(run_dir, config=config, resume=resume, pool=pool, prepare=partial(_stop_at, stop))
    finally:
        signal.signal(signal.SIGTERM, handler)


def _stop_at(stop: int | None, process: Process) -> None:
    """Make a process stop at a step."""
    record = process.recorder.step

    def leave():
        raise _Stopped

    def step(number, **values):
        record(number, **values)
        if stop == STOPS["rollback"] and number >= stop:
            leave()
        if stop and number >= stop:
            process.terminate(leave)

    process.recorder.step = step
    signal.signal(signal.SIGTERM, lambda *_: process.terminate(leave))


@torch.no_grad()
def _nudged(nudge: int, build, settings, *arguments):
    """Build a module, and change the last bits of its initial weights."""
    module, generator = build(settings, *arguments), torch.Generator().manual_seed(nudge)
    size = 1e-3 if settings.conf["precision"] == "bfloat16" else 1e-6  # 1e-6 is lost in the cast to bfloat16
    for parameter in module.parameters():
        parameter *= 1 + size * torch.randn(parameter.shape, generator=generator)
    return module


def _events(run_dir: Path) -> list[dict[str, Any]]:
    return read_metrics(run_dir / "ps" / "metrics.jsonl")


def _read(run_dir: Path) -> Outcome:
    values = {}

    def add(part, step, entries):
        for name, value in entries.items():
            assert (part, step, name) not in values, f"{part} {step} is recorded twice"
            if name == "peers":
                add(part, step, {f"peers_{key}": each for key, each in value.items()})
            elif name not in MEASURED:
                values[part, step, name] = value

    for event in _events(run_dir):
        if event["event"] == "start":
            usual = event["conditions"]["round"]
        elif "conditions" in event:
            is_first = not any(name == "conditions_steps" for _, _, name in values)
            event |= {f"conditions_{name}": value for name, value in (usual | event.pop("conditions")).items()}
            if is_first and event.get("conditions_optimizer_state") == "kept":  # The first round has nothing to continue.
                event["conditions_optimizer_state"] = "reset"
        if event["event"] in ("step", "evaluation", "start", "diverged", "end", "not_inherited"):
            add(event["event"], event.get("step", 0), {"byzantine": event["byzantine"]} if event["event"] == "start" else event)
    with suppress(FileNotFoundError):
        for step, entry in load_perf(run_dir / "ps" / "training_perf")["perf"].items():
            add("training_perf", step, entry)
    for path in run_dir.glob("ps/model.json"):
        add("model.json", 0, {name: value for name, value in json.loads(path.read_text()).items() if name in ("step", "of", "scores")})
    for path in run_dir.glob("*/*.safetensors"):
        add(path.stem, 0, {name.replace("net.", "", 1): each for name, each in load_file(path).items()})
    return Outcome(values)
