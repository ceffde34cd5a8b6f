"""Count the launches, copies and waits of jobs on a stand-in card.

    make .venv-cuda/stand-in && .venv-cuda/bin/python -m evals.gpu.stand_in

It writes stand_in.md beside this file. The counts are the same on every machine.
"""

import os
import platform
import shutil
import tempfile
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import stand_in_cuda
import torch
from torch.utils.data import TensorDataset

import kuiper
from evals.gpu import repository
from evals.gpu.training import samples, spec
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.models.cifar_resnet import cifar_resnet
from kuiper.models.fedavg_cnn import fedavg_cnn
from kuiper.runtime.process import Process

Conf = dict[str, Any]
SHAPE, CLASSES, CLIENTS, STEPS = (3, 16, 16), 10, 2, (2, 4)
MODELS: dict[str, tuple[Callable[..., torch.nn.Module], Conf]] = {
    "CNN": (fedavg_cnn, {}),
    "ResNet-18": (cifar_resnet, {"depth": 18, "width": 4}),  # The counts do not depend on the width.
}
PROGRAMS: dict[str, Conf] = {
    "built-in step": {},
    "local_update": {"local_update": {"_target_": "repository.train"}},
    "ported client": {"local_update": {"_target_": "repository.client"}},
}


class Counts(NamedTuple):
    """Operations, which are launches and copies, and waits. A round has these besides those of its steps."""

    per_step: np.ndarray
    per_round: np.ndarray


def _usage() -> np.ndarray:
    usage = stand_in_cuda.usage()
    return np.array([usage.launches + usage.copies, usage.waits])


def _split(count_round: Callable[[int], np.ndarray]) -> Counts:
    """Derive the counts from two rounds that differ in their number of local steps."""
    short, long = map(count_round, STEPS)
    per_step = (long - short) / (CLIENTS * (STEPS[1] - STEPS[0]))
    return Counts(per_step, short - CLIENTS * STEPS[0] * per_step)


def _run(folder: Path, conf: Conf) -> tuple[Conf, list[np.ndarray]]:
    """Simulate a job on the GPU, and return its configuration and the counts after each step or round."""
    run_dir, counts = Path(tempfile.mkdtemp(dir=folder)), []
    (run_dir / "ps").mkdir()
    shutil.copy(repository.__file__, folder)
    path = spec(folder, "job", **conf, device="cuda", self_check=False)
    config = compose(load(path, ["allow=[repository]"], simulate=True), simulate=True)
    process = Process(config, run_dir, 0)
    record = process.recorder.step
    vars(process.recorder)["step"] = lambda *args, **values: (counts.append(_usage()), record(*args, **values))[1]
    with process.recorder:
        process.run()
    return config, counts


def job_counts(folder: Path, model: str, program: str) -> Counts:
    """Return the counts of the third round of FedAvg in kuiper."""
    make, options = MODELS[model]

    def count_round(steps: int) -> np.ndarray:
        path = samples(folder / f"{steps}.npz", SHAPE, CLIENTS * steps * repository.BATCH, CLASSES)
        conf = PROGRAMS[program] | {
            "algorithm": {"fedavg": {"clients_per_round": CLIENTS, "local_steps": steps}},
            "dataset": {"npz": {"path": str(path)}}, "model": {make.__name__: options},
            "optimizer": {"sgd": {"lr": repository.LR, "momentum": repository.MOMENTUM}},
            "num_workers": CLIENTS, "batch_size": repository.BATCH, "rounds": 3,
        }  # fmt: skip
        counts = _run(folder, conf)[1]
        return counts[2] - counts[1]

    return _split(count_round)


def loop_counts(model: str) -> Counts:
    """Return the counts of a round of the repository's own loop."""
    make, options = MODELS[model]

    def count_round(steps: int) -> np.ndarray:
        size = steps * repository.BATCH
        parts = [TensorDataset(torch.randn(size, *SHAPE), torch.arange(size) % CLASSES)] * CLIENTS
        loop = repository.rounds(make(SHAPE, CLASSES, **options).cuda(), parts)
        before = _usage()
        next(loop)
        return _usage() - before

    return _split(count_round)


def _report(folder: Path) -> Iterator[str]:
    versions = f"kuiper {kuiper.__version__}, Python {platform.python_version()} and torch {torch.__version__}"
    yield f"Written by `python -m evals.gpu.stand_in`, with {versions}."
    yield "The [README](README.md#on-a-stand-in-card) has the method.\n"
    yield "| Model | Program | Operations per step | Waits per step | Operations per round | Waits per round |"
    yield "|---|---|--:|--:|--:|--:|"
    for model in MODELS:
        rows = {"plain loop": loop_counts(model)} | {name: job_counts(folder, model, name) for name in PROGRAMS}
        for name, counts in rows.items():
            yield f"| {model} | {name} | {' | '.join(f'{each:g}' for each in np.concatenate(counts))} |"


if __name__ == "__main__":
    os.environ[stand_in_cuda.CARDS] = f"GPU-{uuid.uuid4()}"
    with tempfile.TemporaryDirectory() as made:
        text = "".join(f"{line}\n" for line in _report(Path(made)))
    Path(__file__).with_suffix(".md").write_text(text)
    print(text)
