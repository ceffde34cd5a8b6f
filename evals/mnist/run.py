"""Final accuracy of the shipped MNIST specs, and of each setting of `buffers` for a model with BatchNorm.

    python -m evals.mnist.run

Simulates each job once, and writes the tables in README.md.
"""

import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml

import kuiper
from evals.machine import measured_with
from evals.pages import publish
from kuiper.record import load_perf

CONFIGS = Path(__file__).parents[2] / "configs"
SPECS = ("mnist_parameter_server", "mnist_multi_krum_alie", "mnist_elastic_gossip", "mnist_fedavg_dirichlet")
TWO_DIGITS = {"model": {"mlp": {"hidden": [200], "norm": "batch"}}, "partition": {"shards": {"shards_per_node": 2}}}
FEDAVG = TWO_DIGITS | {"rounds": 30}
GOSSIP = TWO_DIGITS | {"num_workers": 5, "epochs": 1}


def last_evaluation(name: str, **changes: Any) -> dict[str, Any]:
    """Simulate a shipped spec with some keys of its `job_conf` replaced, and return its final scores."""
    spec = yaml.safe_load((CONFIGS / f"{name}.yml").read_text())
    spec["job_conf"] |= {"eval_interval": 1_000_000, **changes}
    with tempfile.TemporaryDirectory() as logs:
        kuiper.simulate(spec | {"log_path": logs}, in_process=True)
        [perf] = {path.resolve() for path in Path(logs).glob("**/ps/training_perf")}
        return list(load_perf(perf)["perf"].values())[-1]


def specs() -> Iterator[str]:
    yield "| Spec | Test accuracy (%) |\n|---|---|"
    for spec in SPECS:
        yield f"| `{spec}` | {last_evaluation(spec)['top_1: ']:.2f} |"


def buffers() -> Iterator[str]:
    yield "| Algorithm | `buffers` | Test accuracy (%) | Worst peer (%) | Average model (%) | Test loss |"
    yield "|---|---|---|---|---|---|"
    for name, spec, changes, settings in (
        ("fedavg", "mnist_fedavg_dirichlet", FEDAVG, ("reestimate", "aggregate")),
        ("elastic_gossip", "mnist_elastic_gossip", GOSSIP, ("reestimate", "aggregate", "local")),
    ):
        for setting in settings:
            last = last_evaluation(spec, **changes, buffers=setting)
            scores = [f"{last[key]:.2f}" if key in last else "" for key in ("top_1: ", "worst", "average_model")]
            yield f"| `{name}` | `{setting}` | {' | '.join(scores)} | {last['loss']:.3f} |"


if __name__ == "__main__":
    text = "\n".join([*specs(), "", *buffers(), "", measured_with(), ""])
    publish(Path(__file__).with_name("README.md"), "mnist", text.rstrip())
    print(text, end="")
