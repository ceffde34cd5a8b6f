"""CPU time and peak memory of `plot` on a large study, beside those of another installation of kuiper. Linux only.

    python -m evals.speed.history FOLDER OTHER_PYTHON [--configurations 200] [--seeds 5]

If FOLDER does not exist, the other installation runs one small job there, whose records are copied to every cell.
"""

from __future__ import annotations

import argparse
import itertools
import json
import os
import subprocess
import sys
from pathlib import Path

import yaml

SPEC = """
job_name: history
mode: simulate
study: {grid: {batch_size: [1], seed: [1]}}
job_conf: {algorithm: parameter_server, num_workers: 4, dataset: digits, model: softmax, steps: 100, eval_interval: 10}
"""


def measure(python: str, folder: Path, *words: str) -> tuple[float, float]:
    """Run a subcommand, and return its CPU seconds and its peak memory in MB."""
    environment = os.environ | {"XDG_STATE_HOME": str(folder / "state")}
    command = [python, "-m", "kuiper.cli", *words]
    process = subprocess.Popen(command, cwd=folder, env=environment, stdout=subprocess.DEVNULL)
    _, status, usage = os.wait4(process.pid, 0)
    if status:
        sys.exit(f"failed: {command}")
    return usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1024


def generate(python: str, folder: Path, configurations: int, seeds: int) -> None:
    """Run the first cell of the study, and copy it to the others."""
    folder.mkdir(parents=True)
    (folder / "conf.yml").write_text(SPEC)
    measure(python, folder, "submit", "conf.yml", "--follow")
    record = folder / "logs" / "history" / "study.json"
    study = json.loads(record.read_text())
    [first] = record.parent.glob("*=*/2*")
    job, config = json.loads((first / "job.json").read_text()), yaml.safe_load((first / "config.yaml").read_text())
    axes = {"batch_size": range(1, configurations + 1), "seed": range(1, seeds + 1)}
    for index, (size, seed) in list(enumerate(itertools.product(*axes.values())))[1:]:
        name, cell = f"batch_size={size},seed={seed}", {"batch_size": str(size), "seed": str(seed)}
        run = record.parent / name / f"20000101-000000-{index:04x}"
        (run / "ps").mkdir(parents=True)
        about = {"job_name": f"history/{name}", "run_id": run.name, "cell": cell}
        place = {"run_dir": str(run), "position": index, "sites": [job["sites"][0] | {"run_dir": str(run)}]}
        sections = {"job": config["job"] | about, "conf": config["conf"] | {"batch_size": size, "seed": seed}}
        (run / "job.json").write_text(json.dumps(job | about | place))
        (run / "config.yaml").write_text(yaml.dump(config | sections, Dumper=yaml.CSafeDumper, sort_keys=False))
        for path in first.rglob("*"):
            if path.is_file() and not (copy := run / path.relative_to(first)).exists():
                os.link(path, copy)
        study["cells"][name] = cell
    record.write_text(json.dumps(study | {"axes": {axis: [*map(str, values)] for axis, values in axes.items()}}))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=lambda text: Path(text).absolute())
    parser.add_argument("other_python")
    parser.add_argument("--configurations", type=int, default=200)
    parser.add_argument("--seeds", type=int, default=5)
    args = parser.parse_args()
    if not args.folder.exists():
        generate(args.other_python, args.folder, args.configurations, args.seeds)
    theirs, ours = (measure(python, args.folder, "plot", "history") for python in (args.other_python, sys.executable))
    for name, other, own in zip(("CPU seconds", "peak MB"), theirs, ours, strict=True):
        print(f"{name}: {own:.1f} against {other:.1f}, ratio {own / other:.2f}")


if __name__ == "__main__":
    main()
