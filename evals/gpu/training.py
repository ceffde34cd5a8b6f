"""Random images, specs, and simulations in this process, for the GPU checks and benchmarks."""

import json
import shutil
from contextlib import redirect_stderr
from pathlib import Path
from typing import Any

import numpy as np
import yaml

from evals.gpu import own_objects
from evals.gpu.plain_loop import CLASSES, LR
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.runtime.process import Process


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
