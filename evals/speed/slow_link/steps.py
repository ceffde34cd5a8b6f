"""Seconds per step of `all_reduce` with each compressor on a slow link, against DDP and against the virtual clock.

    python -m evals.speed.slow_link.steps [--models mlp ...] [--mbit 1000 100]

The contenders of a group take turns, one step each. The tables that it prints are in README.md.
"""

import argparse
import statistics
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, redirect_stdout
from pathlib import Path
from typing import Any

import yaml

import kuiper
from evals.machine import measured_with
from evals.speed.large.__main__ import COMMON, MODELS
from evals.speed.large.contenders import HERE, baseline, job
from evals.speed.slow_link.network import enter_namespace, limited
from kuiper.cluster.commands.plan import plan
from kuiper.config.load import load

CHECKOUT, WARM_UP = HERE.parents[2], 3
DDP = {"DDP": "ddp", "DDP, fp16 hook": "ddp_fp16", "DDP, PowerSGD hook": "ddp_power_sgd"}
JOBS: dict[str, tuple[dict[str, Any], str]] = {
    "float32": ({}, "DDP"),
    "`row_dtype: float16`": ({"row_dtype": "float16"}, "DDP, fp16 hook"),
    "`float16`": ({"compressor": "float16"}, "DDP, fp16 hook"),
    "`power_sgd_all_reduce`": ({"compressor": "power_sgd_all_reduce"}, "DDP, PowerSGD hook"),
    **{f"`{name}`": ({"compressor": name}, "DDP") for name in ("top_k", "sign_norm", "qsgd")},
}
"""The settings of each job, and the baseline that it is compared with."""
GROUPS = (list(JOBS)[:3], list(JOBS)[3:])
"""All contenders at once would not fit into memory."""


def conf_of(model: str, name: str) -> dict[str, Any]:
    return {**COMMON, **MODELS[model], "algorithm": "all_reduce", "num_workers": 2, **JOBS[name][0]}


def turns(mbit: int) -> int:
    """Return the number of timed steps. Those on a slow link are long, and vary little."""
    return 7 if mbit >= 500 else 3


def measure(model: str, names: Sequence[str], rates: Sequence[int]) -> Iterator[str]:
    """Run a group of jobs and their baselines, and iterate over their lines of the table."""
    steps, seconds = WARM_UP + sum(map(turns, rates)) + 1, dict[int, list[dict[str, float]]]()
    with tempfile.TemporaryDirectory() as temporary, ExitStack() as stack:
        folder, peers = Path(temporary), sorted({JOBS[name][1] for name in names})
        contenders = {name: stack.enter_context(baseline(folder, DDP[name], model, 2, steps)) for name in peers}
        for number, name in enumerate(names):
            conf = conf_of(model, name) | {"steps": steps}
            contenders[name] = stack.enter_context(job(folder, f"job{number}", conf, 2, CHECKOUT))
        for each in [*contenders.values()] * WARM_UP:
            each.step()
        for mbit in rates:
            with limited(mbit):
                seconds[mbit] = [{name: each.step() for name, each in contenders.items()} for _ in range(turns(mbit))]
        simulated = {name: simulated_seconds(folder, conf_of(model, name), rates) for name in names}
        for each in contenders.values():
            each.finish()
    for name, each in contenders.items():
        cells = [name, f"{each.peak / 1e9:.2f}"]
        for mbit, timed in seconds.items():
            step = statistics.median(turn[name] for turn in timed)
            cells += [f"{step:.3f}", "", ""]
            if name in JOBS:
                ratio = statistics.median(turn[name] / turn[JOBS[name][1]] for turn in timed)
                cells[-2:] = f"{ratio:.2f}", f"{simulated[name][mbit] / step:.2f}"
        yield f"| {' | '.join(cells)} |"


def simulated_seconds(folder: Path, conf: Mapping[str, Any], rates: Sequence[int]) -> dict[int, float]:
    """Return the virtual seconds of a step at each bandwidth, with the costs that `plan --measure` calibrates."""
    spec = {"job_name": "simulated", "mode": "simulate", "log_path": str(folder / "logs"), "allow": ["noise"]}
    file, conf, seconds = folder / "simulated.yml", {**conf, "steps": 1}, {}
    file.write_text(yaml.safe_dump(spec | {"job_conf": conf}))
    [measured] = plan(load(file), simulate=True, measure=True)
    costs = {"compression_cost": measured.get("compression_cost")}
    for mbit in rates:
        devices = {"uniform": {"ms_per_sample": measured["ms_per_sample"], "kbit_per_s": 1000 * mbit}}
        file.write_text(yaml.safe_dump(spec | {"job_conf": {**conf, **costs, "devices": devices}}))
        with redirect_stdout(sys.stderr):
            seconds[mbit] = kuiper.simulate(file, in_process=True)[0].evaluations[-1]["clock"]
    return seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--models", nargs="+", choices=MODELS, default=["mlp", "resnet18", "transformer"])
    parser.add_argument("--mbit", nargs="+", type=int, default=[1000, 100], help="bandwidths in each direction")
    arguments = parser.parse_args()
    enter_namespace()
    print(measured_with())
    columns = "".join(f" Seconds at {mbit} Mbit/s | Ratio | Simulated |" for mbit in arguments.mbit)
    for model in arguments.models:
        print(f"\n| `{model}` | Peak GB |{columns}\n|---|---|{'---|' * 3 * len(arguments.mbit)}", flush=True)
        for names in GROUPS:
            print(*measure(model, names, arguments.mbit), sep="\n", flush=True)


if __name__ == "__main__":
    main()
