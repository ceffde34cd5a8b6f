"""The four jobs, and their CPU time per round. The loops take their turns between kuiper's rounds."""

import io
import shutil
import tempfile
import time
from collections.abc import Callable
from contextlib import chdir, redirect_stderr, redirect_stdout, suppress
from pathlib import Path
from typing import Any, NamedTuple

import kuiper
from evals.speed.ordinary import loops
from kuiper.models._torchvision import import_torchvision

LEAST_TURNS = 3


class Job(NamedTuple):
    """Names of functions in project.py, and the CPU seconds that all turns may take together."""

    model: str
    dataset: str
    seconds: float
    train_step: str = ""


JOBS = {
    "MNIST, your own MLP": Job("Mlp", "mnist", 12),
    "MNIST, your own CNN": Job("Cnn", "mnist", 30),
    "The same with a `train_step`": Job("Cnn", "mnist", 30, "step"),
    "CIFAR-10 with crops and flips, your own CNN": Job("cifar_cnn", "cifar", 42),
}
before_round: Callable[[int], None]


class _EnoughTurns(Exception):
    """Ends a job."""


def job_conf(job: Job, rounds: int) -> dict[str, Any]:
    own_step = {"train_step": {"_target_": f"project.{job.train_step}"}, "task": "classification"}
    return {
        "algorithm": {"fedavg": {"clients_per_round": loops.CLIENTS, "local_steps": loops.STEPS}},
        "num_workers": loops.CLIENTS,
        "batch_size": loops.BATCH,
        "model": {"_target_": f"project.{job.model}"},
        "dataset": {"_target_": f"project.{job.dataset}"},
        "optimizer": {"sgd": {"lr": loops.LR}},
        "rounds": rounds,
        "eval_interval": 1,
        **(own_step if job.train_step else {}),
    }


def measure(job: Job) -> dict[str, list[float]]:
    """Return the CPU seconds of each round of the loops and of kuiper, whose start-up and first round are left out."""
    global before_round
    import_torchvision()
    from evals.speed.ordinary import project

    sets, kinds = getattr(project, job.dataset)(), ("plain", "tuned")
    rounds = {kind: loops.fedavg(getattr(project, job.model)(), *sets, getattr(loops, kind)) for kind in kinds}
    seconds: dict[str, list[float]] = {kind: [] for kind in (*kinds, "kuiper")}
    began, following = 0.0, 1

    def take_turns(step: int) -> None:
        nonlocal began, following
        if step != following:
            return
        if turns := step - 1:
            seconds["kuiper"].append(time.process_time() - began)
        if turns >= LEAST_TURNS and sum(map(sum, seconds.values())) * (turns + 1) / turns > job.seconds:
            raise _EnoughTurns
        for kind, one_round in rounds.items():
            began = time.process_time()
            one_round()
            seconds[kind].append(time.process_time() - began)
        began, following = time.process_time(), step + 1

    before_round = take_turns
    conf = job_conf(job, 10_000) | {"schedule": {"_target_": "turns.schedule"}}
    spec = {"job_name": "ordinary", "log_path": "logs", "allow": ["project", "turns"], "job_conf": conf}
    with (
        tempfile.TemporaryDirectory() as folder,
        chdir(folder),
        redirect_stdout(io.StringIO()),
        redirect_stderr(io.StringIO()),
        suppress(_EnoughTurns),
    ):
        for name in spec["allow"]:
            shutil.copy(Path(__file__).with_name(f"{name}.py"), folder)
        kuiper.simulate(spec, in_process=True)
    return seconds
