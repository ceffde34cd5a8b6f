"""CPU time of `check` and `plan`, compared with another checkout of kuiper.

python -m evals.speed.composition OTHER_CHECKOUT    # about four minutes; writes composition.md beside this file
"""

from __future__ import annotations

import argparse
import os
import resource
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

import yaml

from evals.machine import measured_with

ROOT = Path(__file__).resolve().parents[2]
JOB = {"algorithm": "parameter_server", "model": "mlp", "dataset": "digits", "num_workers": 20, "num_byzantine": 2}
CHOICES = {
    "aggregator": ["median", "krum", "rfa", "cge", "phocas", "meamed", "aksel", "trimmed_mean", "medoid", "average"],
    "attack": ["alie", "ipm", "zero", "nan", "inf", "mimic", "reverse", "sign_flip", "gaussian", "min_max"],
    "optimizer": ["sgd", "adam", "adamw", "adagrad", "rmsprop"],
}
CASES: list[tuple[str, str, dict[str, Any]]] = [
    ("check", "1 job", {}),
    ("plan", "1,000 jobs, 1 set of choices", {"study": {"grid": {"seed": list(range(1000))}}}),
    ("plan", "1,000 jobs, 500 sets of choices", {"study": {"grid": {**CHOICES, "seed": [1, 2]}}}),
]


def cpu_seconds(checkout: Path, command: str, folder: str) -> float:
    """Run a command of a checkout on the spec in `folder`, and return its user and system time."""
    env = os.environ | {"PYTHONPATH": str(checkout), "XDG_STATE_HOME": folder, "PYTHONPYCACHEPREFIX": f"{folder}/pyc"}
    env.pop("PYTHONDONTWRITEBYTECODE", None)
    before = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    words = [sys.executable, "-m", "kuiper.cli", command, "conf.yml"]
    subprocess.run(words, cwd=folder, env=env, stdout=subprocess.DEVNULL, check=True)
    return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before


def main() -> None:
    """Time the two checkouts in turn, and write the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("other", type=Path, help="the checkout to compare with")
    parser.add_argument("--repeats", type=int, default=3, help="runs of each plan")
    options = parser.parse_args()
    checkouts = options.other.resolve(), ROOT
    version = subprocess.check_output([sys.executable, "-m", "kuiper.cli", "--version"], cwd=checkouts[0], text=True)
    lines = [
        "# Cost of composition\n",
        f"Written by `python -m evals.speed.composition OTHER_CHECKOUT`. {measured_with()}",
        f"CPU seconds, best of 5 for `check` and of {options.repeats} for `plan`.\n",
        f"| Command | {version.strip()} | This version | Ratio |\n|---|---|---|---|",
    ]
    with tempfile.TemporaryDirectory() as folder:
        for command, label, study in CASES:
            spec = {"job_name": "timed", "mode": "simulate", "job_conf": JOB | {"attack": "ipm", "steps": 10}, **study}
            Path(folder, "conf.yml").write_text(yaml.safe_dump(spec))
            repeats = range(options.repeats if study else 5)
            runs = [[cpu_seconds(checkout, command, folder) for checkout in checkouts] for _ in repeats]
            other, this = map(min, zip(*runs, strict=True))
            lines.append(f"| `{command}`, {label} | {other:.2f} | {this:.2f} | {this / other:.2f} |")
            print(lines[-1])
    Path(__file__).with_suffix(".md").write_text("\n".join(lines) + "\n")


if __name__ == "__main__":
    main()
