"""CPU time of a short FedAvg round with `cifar_resnet` on one core, against a plain loop.

python -m evals.speed.ordinary.resnet
"""

import os
import tempfile
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context

from evals.speed.large.contenders import ENVIRONMENT
from evals.speed.ordinary import loops
from evals.speed.ordinary.__main__ import ratios
from evals.speed.ordinary.jobs import Job, measure

MODELS = {"resnet18": {"depth": 18, "norm": "group"}, "resnet20": {"depth": 20, "norm": "batch"}}


def compare(name: str) -> str:
    loops.CLIENTS, loops.STEPS, loops.REESTIMATION = 2, 2, (0, 0)
    changes = {"model": {"cifar_resnet": MODELS[name]}, "self_check": False}
    low, median, high = ratios(measure(Job(name, "small_cifar", 12), ("plain",), **changes), "plain")
    return f"{MODELS[name]}: {median:.2f} x the plain loop (quartiles {low:.2f}-{high:.2f})"


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as state:
        os.environ.update(ENVIRONMENT, XDG_STATE_HOME=state)
        with ProcessPoolExecutor(1, get_context("spawn")) as process:
            print(*process.map(compare, MODELS), sep="\n")
