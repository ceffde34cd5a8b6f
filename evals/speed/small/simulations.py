"""The wall time of one simulated step."""

import io
import json
import shutil
import tempfile
import time
from contextlib import chdir, redirect_stderr, redirect_stdout
from pathlib import Path
from typing import Any, NamedTuple

WARM_UP = 10
OWN = {"model": {"_target_": "own_mlp.Net"}}


class Workload(NamedTuple):
    """A job with an MLP of one hidden layer: the median under ALIE, or D-PSGD on a ring if it has no attackers."""

    nodes: int
    attackers: int
    steps: int
    dataset: str = "digits"
    inputs: int = 64
    hidden: int = 64
    changes: dict[str, Any] | None = None


WORKLOADS = {
    "digits, 10 workers": Workload(10, 3, 300),
    "MNIST, 25 workers": Workload(25, 5, 60, "mnist", 784, 100),
    "digits, 100 workers": Workload(100, 20, 60),
    "digits, 10 workers, your own class": Workload(10, 3, 150, changes=OWN),
    "digits, 10 workers, your own `train_step`": Workload(
        10, 3, 150, changes=OWN | {"train_step": {"_target_": "own_mlp.step"}}
    ),
    "digits, `d_psgd` on a ring of 32": Workload(32, 0, 450),
}


def job_conf(workload: Workload) -> dict[str, Any]:
    steps = WARM_UP + workload.steps
    robust = {"algorithm": "parameter_server", "aggregator": "median", "attack": "alie"}
    return {
        **(robust if workload.attackers else {"algorithm": "d_psgd", "topology": "ring"}),
        "num_workers": workload.nodes,
        "num_byzantine": workload.attackers,
        "dataset": workload.dataset,
        "model": {"mlp": {"hidden": [workload.hidden]}},
        "optimizer": {"sgd": {"lr": 0.01, "momentum": 0.9}},
        "steps": steps,
        "eval_interval": steps,
        **(workload.changes or {}),
    }


def seconds_per_step(folder: Path) -> float:
    """Return the mean wall time of a step of the only run below a folder, after its warm-up."""
    [file] = {path.resolve() for path in folder.glob("**/ps/metrics.jsonl")}
    events = map(json.loads, file.read_text().splitlines())
    ends = [event["time"] for event in events if event["event"] == "step"][WARM_UP:]
    return (ends[-1] - ends[0]) / (len(ends) - 1)


def in_kuiper(workload: Workload) -> float:
    """Return the seconds per step of a job, from its record."""
    import kuiper

    spec = {"job_name": "small", "log_path": "logs", "job_conf": job_conf(workload)}
    with tempfile.TemporaryDirectory() as folder, chdir(folder):
        shutil.copy(Path(__file__).with_name("own_mlp.py"), folder)
        with redirect_stdout(io.StringIO()), redirect_stderr(io.StringIO()):
            kuiper.simulate(spec | ({"allow": ["own_mlp"]} if workload.changes else {}))
        return seconds_per_step(Path(folder))


def in_loop(workload: Workload, method: str) -> float:
    """Return the seconds per step of a loop whose gradients come from `plain` or `by_hand`."""
    from evals.speed.small import loops

    problem = loops.Problem(workload.inputs, workload.hidden)
    gradients = getattr(problem, method)
    if workload.attackers:
        step = loops.byzantine(problem, gradients, workload.nodes, workload.attackers)
    else:
        step = loops.ring(problem, gradients, workload.nodes)
    for _ in range(WARM_UP):
        step()
    began, steps = time.perf_counter(), min(workload.steps, 150)
    for _ in range(steps):
        step()
    return (time.perf_counter() - began) / steps
