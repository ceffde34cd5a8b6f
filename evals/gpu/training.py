"""A simulation of 25 workers on the device against one plain loop of the same total batch."""

import json
import shutil
import statistics
from collections.abc import Callable
from contextlib import redirect_stderr
from pathlib import Path
from typing import Any

import numpy as np
import torch
import yaml

from evals.gpu import own_objects
from evals.gpu.plain_loop import CLASSES, LAYOUTS, LR, plain_step
from evals.gpu.session import Session
from kuiper import random
from kuiper.config.compose import compose
from kuiper.config.instantiate import factory
from kuiper.config.load import load
from kuiper.runtime.process import Process

WARM_UP = 3
MODELS = {"mnist_cnn": ((28, 28), 64), "preact_resnet18": ((3, 32, 32), 32)}
"""Model -> the shape of its images, and the batch of one worker."""


def samples(path: Path, shape: tuple[int, ...], count: int, test: int) -> Path:
    """Random images in an .npz file."""
    draw = np.random.default_rng(1)
    arrays = {}
    for name, size in (("train", count), ("test", test)):
        arrays[f"x_{name}"] = draw.integers(0, 256, (size, *shape), dtype=np.uint8)
        arrays[f"y_{name}"] = np.arange(size) % CLASSES
    np.savez(path, **arrays)
    return path


def spec(folder: Path, name: str, **conf: Any) -> Path:
    """A spec file, of a parameter server and two processes, whose job_conf `conf` completes."""
    head = {"job_name": name, "ps_ip": "localhost", "worker_ips": ["localhost:2"], "log_path": str(folder / "logs")}
    job_conf = {"algorithm": "parameter_server", "optimizer": {"sgd": {"lr": LR}}, **conf}
    shutil.copy(own_objects.__file__, folder)
    path = folder / f"{name}.yml"
    path.write_text(yaml.safe_dump(head | {"allow": ["own_objects"], "job_conf": job_conf}))
    return path


def events(run_dir: Path, kind: str) -> list[dict[str, Any]]:
    lines = (run_dir / "ps" / "metrics.jsonl").read_text().splitlines()
    return [event for event in map(json.loads, lines) if event["event"] == kind]


def simulate(path: Path) -> tuple[Path, dict[str, Any]]:
    """Simulate the job of a spec file in this process; return its run directory and its configuration."""
    config = compose(load(path, simulate=True), simulate=True)
    run_dir = path.with_suffix("")
    (run_dir / "ps").mkdir(parents=True)
    with (run_dir / "ps" / "log").open("w") as log, redirect_stderr(log):
        process = Process(config, run_dir, 0)
        with process.recorder:
            process.run()
    return run_dir, config


def simulated(session: Session, data: Path, name: str, **conf: Any) -> tuple[list[float], dict[str, Any]]:
    """Simulate a job on a file of `samples`; return the seconds of each step after some, and its configuration."""
    path = spec(data.parent, name, dataset={"npz": {"path": str(data)}}, device=session.device, **conf)
    run_dir, config = simulate(path)
    times = [step["time"] for step in events(run_dir, "step")]
    warm = min(WARM_UP, len(times) - 2)
    return [after - before for before, after in zip(times[warm:], times[warm + 1 :], strict=False)], config


def plain(
    config: dict[str, Any], shape: tuple[int, ...], batch: int, device: str, layout: torch.memory_format
) -> Callable[[], None]:
    """One step of a loop by hand: forward, backward, an SGD step, on `batch` samples that are there already."""
    conf, shape = config["conf"], shape if len(shape) == 3 else (1, *shape)
    random.seed_torch(1, "initial weights")
    module = factory(conf["model"])(shape, CLASSES).to(device)
    return plain_step(module, shape, batch, layout, conf["precision"] == "bfloat16")


def measure(session: Session, folder: Path) -> None:
    workers, steps = (2, 2) if session.small else (25, 30)
    session.show(
        "",
        "## Training",
        "",
        f"{workers} workers simulated in one process, the average, against one plain loop "
        "of the same total batch; samples are on the device. Images a second; kuiper keeps these convolutions "
        "channels_last. The goal for ResNet-18 is 80% of the faster loop.",
        "",
        "| model | precision | engine | total batch | simulated | plain | plain, channels_last | of the faster |",
        "|---|---|---|---|---|---|---|---|",
    )
    for model, (shape, batch) in MODELS.items():
        if session.small:
            shape, batch = (*shape[:-2], 16, 16), 2
        data = samples(folder / f"{model}.npz", shape, 2 * workers * batch, 20 if session.small else 1000)
        for precision in ("float32", "bfloat16"):
            name = f"{model}-{precision}"
            with session.part(f"training {name}"):
                if precision == "bfloat16" and session.device == "cuda" and torch.cuda.get_device_capability()[0] < 8:
                    session.skip(f"training {name}", "this GPU has no bfloat16")
                    continue
                if not session.fits(f"training {name}", 60):
                    continue
                conf = {"num_workers": workers, "steps": steps, "eval_interval": steps, "precision": precision}
                conf["self_check"] = not session.small  # on a CPU, it takes longer than these steps
                taken, config = simulated(session, data, name, model=model, batch_size=batch, **conf)
                total = workers * batch
                loops = [total / session.seconds(plain(config, shape, total, session.device, one)) for one in LAYOUTS]
                ours = total / statistics.median(taken)
                session.show(
                    f"| {model} | {precision} | {config['conf']['engine']} | {total} | {ours:,.0f} "
                    f"| {loops[0]:,.0f} | {loops[1]:,.0f} | {ours / max(loops):.0%} |"
                )
