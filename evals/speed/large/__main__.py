"""Time and peak memory of training with models of real size, against DDP and plain PyTorch loops.

    python -m evals.speed.large [--only TEXT ...] [--turns 9] [--checkout FOLDER]

The contenders of a comparison take turns, one step each. A full run writes the table in README.md.
"""

import argparse
import statistics
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Any, NamedTuple

from evals.machine import measured_with
from evals.pages import publish
from evals.speed.large.contenders import HERE, baseline, job

WARM_UP = 2
COMMON = {"batch_size": 32, "optimizer": {"sgd": {"lr": 0.001, "momentum": 0.9}}, "eval_interval": 1000, "seed": 1}
MODELS: dict[str, dict[str, Any]] = {
    "mlp": {
        "model": {"mlp": {"hidden": [4096, 4096]}},
        "dataset": {"synthetic": {"features": 2000, "test_samples": 100}},
    },
    "resnet18": {"model": "resnet18", "dataset": "noise", "buffers": "reestimate"},
    "transformer": {
        "model": {"transformer": {"width": 256, "layers": 4}},
        "dataset": {"synthetic_text": {"tokens": 2000, "test_samples": 100}},
    },
    "thesis_mnist": {"model": "thesis_mnist", "dataset": {"noise": {"shape": [1, 28, 28]}}},
}
ALL_REDUCE, SERVER = {"algorithm": "all_reduce"}, {"algorithm": "parameter_server"}
FEDAVG = {"algorithm": {"fedavg": {"clients_per_round": 8, "local_steps": 1}}}


class Comparison(NamedTuple):
    """Jobs, by name, and the program of baselines.py that they are compared with; without one, the first job."""

    model: str
    nodes: int
    baseline: str | None
    jobs: Mapping[str, Mapping[str, Any]]


def comparisons() -> Iterator[Comparison]:
    transports = {
        "all_reduce, collective": ALL_REDUCE | {"transport": "collective"},
        "all_reduce, mesh with TLS": ALL_REDUCE,
        "all_reduce, mesh without TLS": ALL_REDUCE | {"security": "none"},
    }
    for model in ("mlp", "resnet18", "transformer"):
        yield Comparison(model, 2, "ddp", transports)
        yield Comparison(model, 8, "accumulate", {"parameter_server, average": SERVER})
        yield Comparison(model, 8, "fedavg", {"fedavg": FEDAVG})
        yield Comparison(model, 8, "ring", {"d_psgd, ring": {"algorithm": "d_psgd", "topology": "ring"}})
    yield Comparison("thesis_mnist", 4, "separate", {"elastic_gossip": {"algorithm": "elastic_gossip"}})
    robust = {f"parameter_server, {rule}": SERVER | {"aggregator": rule, "f": 5} for rule in ("median", "multi_krum")}
    yield Comparison("mlp", 25, None, {"parameter_server, average": SERVER, **robust})


def measure(comparison: Comparison, turns: int, checkout: Path) -> Iterator[str]:
    """Run a comparison, and iterate over its lines of the table."""
    model, nodes, method, jobs = comparison
    steps = WARM_UP + turns + 1
    with tempfile.TemporaryDirectory() as temporary, ExitStack() as stack:
        folder, contenders = Path(temporary), {}
        if method:
            name = "DDP on gloo" if method == "ddp" else "plain loop"
            contenders[name] = stack.enter_context(baseline(folder, method, model, nodes, steps))
        for number, (name, conf) in enumerate(jobs.items()):
            conf = {**COMMON, **MODELS[model], **conf, "num_workers": nodes}
            conf["rounds" if method == "fedavg" else "steps"] = steps
            processes = nodes if method == "ddp" else 1
            contenders[name] = stack.enter_context(job(folder, f"job{number}", conf, processes, checkout))
        seconds = [[each.step() for each in contenders.values()] for _ in range(WARM_UP + turns)][WARM_UP:]
        for each in contenders.values():
            each.finish()
    first = next(iter(contenders.values()))
    for index, (name, each) in list(enumerate(contenders.items()))[1:]:
        low, ratio, high = statistics.quantiles((turn[index] / turn[0] for turn in seconds), method="inclusive")
        ratios = f"{ratio:.2f} ({low:.2f}-{high:.2f}) | {each.peak / first.peak:.2f}"
        step = statistics.median(turn[index] for turn in seconds)
        yield f"| `{model}` | {nodes} | {name} | {step:.3f} | {each.peak / 1e9:.2f} | {ratios} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", default=[], help="run comparisons whose model or jobs have all words")
    parser.add_argument("--turns", type=int, default=9, help="timed steps; five times as many of the short ones")
    parser.add_argument("--checkout", type=Path, default=HERE.parents[2], help="of the kuiper to measure")
    arguments = parser.parse_args()
    lines = [
        f"{measured_with()} `--turns {arguments.turns}`\n",
        "| Model | Nodes | Job | Seconds per step | Peak GB | Time ratio (quartiles) | Memory ratio |",
        "|---|---|---|---|---|---|---|",
    ]
    print(*lines, sep="\n", flush=True)
    for comparison in comparisons():
        if all(word in f"{comparison.model} {comparison.nodes} {list(comparison.jobs)}" for word in arguments.only):
            turns = arguments.turns * (5 if comparison.nodes < 8 else 1)
            for line in measure(comparison, turns, arguments.checkout):
                lines.append(line)
                print(line, flush=True)
    if not arguments.only:
        publish(HERE / "README.md", "large", *lines)


if __name__ == "__main__":
    main()
