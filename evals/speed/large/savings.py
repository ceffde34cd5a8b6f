"""Time and peak memory with each saving for large models turned off, relative to the same job with all of them.

    python -m evals.speed.large.savings [--only NAME ...] [--turns 4]

The two jobs take turns, one step each. The table that it prints is in evals/speed/README.md, which also says how
to slow the link down for `hooks`.
"""

import argparse
import statistics
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from evals.machine import measured_with
from evals.speed.large.__main__ import ALL_REDUCE, COMMON, MODELS, SERVER
from evals.speed.large.contenders import HERE, job

NODES = 4
JOBS: dict[str, dict[str, Any]] = {
    "parameter_server": SERVER,
    "parameter_server, median": SERVER | {"aggregator": "median"},
    "all_reduce": ALL_REDUCE | {"transport": "collective"},
    "fedavg": {"algorithm": {"fedavg": {"clients_per_round": NODES, "local_steps": 1}}},
    "d_psgd": {"algorithm": "d_psgd", "topology": "ring"},
}
OWN_MLP = MODELS["mlp"] | {"model": {"_target_": "without.Mlp"}}
SAVINGS = {
    "one_sum": ("mlp", "parameter_server"),
    "buckets": ("mlp", "all_reduce"),
    "client_steps": ("mlp", "fedavg"),
    "peer_steps": ("mlp", "d_psgd"),
    "one_pass": ("mlp", "d_psgd"),
    "direct_rows": ("mlp", "parameter_server, median"),
    "hooks": ("resnet18", "all_reduce"),
    "tiles": ("mlp", "parameter_server"),
    "no_copy": ("mlp", "fedavg"),
    "optimizer_pieces": ("mlp", "parameter_server"),
    "recycling": ("mlp", "fedavg"),
}
"""By their names in without.py: the model and the job in which each gains most."""


def measure(saving: str, model: str, kind: str, turns: int) -> str:
    """Return a line of the table."""
    processes, nodes = (2, 2) if kind == "all_reduce" else (1, NODES)
    conf = {**COMMON, **MODELS.get(model, OWN_MLP), **JOBS[kind], "num_workers": nodes}
    conf["rounds" if kind == "fedavg" else "steps"] = turns + 2
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        contenders = []
        for name in ("nothing", saving):
            own = conf | {"metrics": {"unused": {"_target_": f"without.{name}"}}}
            contenders.append(stack.enter_context(job(Path(folder), name, own, processes, HERE.parents[2])))
        seconds = [[each.step() for each in contenders] for _ in range(1 + turns)][1:]
        for each in contenders:
            each.finish()
    ratio = statistics.median(without / usual for usual, without in seconds)
    return f"| `{saving}` | {model}, {kind} | {ratio:.2f} | {contenders[1].peak / contenders[0].peak:.2f} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=SAVINGS, default=list(SAVINGS))
    parser.add_argument("--model", choices=[*MODELS, "own MLP"], help="in place of each saving's own")
    parser.add_argument("--job", choices=JOBS, help="in place of each saving's own")
    parser.add_argument("--turns", type=int, default=4)
    arguments = parser.parse_args()
    print(f"{measured_with()}\n\n| Saving | Job | Time without it | Memory without it |\n|---|---|---|---|")
    for saving in arguments.only:
        model, kind = SAVINGS[saving]
        print(measure(saving, arguments.model or model, arguments.job or kind, arguments.turns), flush=True)


if __name__ == "__main__":
    main()
