"""Results and speed of small in-memory jobs against an earlier release: `python evals/data/small_jobs.py RELEASE`."""

from __future__ import annotations

import argparse
import subprocess
import tempfile
from pathlib import Path
from typing import Any

from job import ROOT, measure, write_results

COMMON = {"dataset": "digits", "model": "mlp", "num_workers": 10, "batch_size": 16, "eval_interval": 50}
SERVER = {"algorithm": "parameter_server", "engine": "sequential", "steps": 300}
FEDAVG = {"algorithm": {"fedavg": {"clients_per_round": 20, "local_steps": 5}}, "num_workers": 50, "rounds": 50}
JOBS: dict[str, dict[str, Any]] = {
    "Parameter server, MLP": SERVER,
    "Median under label flipping": SERVER | {"aggregator": "median", "attack": "label_flip", "num_byzantine": 2},
    "Augmentation and validation": SERVER
    | {"dataset": {"digits": {"augment": ["random_crop"]}}, "validation": 0.1, "steps": 150},
    "FedAvg, sequential engine": FEDAVG | {"engine": "sequential", "partition": "shards"},
    "FedAvg, batched engine": FEDAVG | {"engine": "batched", "rounds": 100},
    "D-PSGD": {"algorithm": "d_psgd", "steps": 300},
    "Language model": SERVER | {"dataset": "synthetic_text", "model": "bigram", "steps": 200},
}


def checkout(release: str, folder: Path) -> Path:
    """Return the folder of a release that is given as a path or a git revision."""
    if Path(release, "kuiper").is_dir():
        return Path(release).absolute()
    archive = subprocess.run(["git", "archive", release], cwd=ROOT, stdout=subprocess.PIPE, check=True)
    subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)
    return folder


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("release", help="path of a checkout, or a git revision")
    parser.add_argument("--repeats", type=int, default=6)
    parser.add_argument("--clock", choices=("seconds", "cpu"), default="seconds", help="wall-clock or CPU time")
    arguments = parser.parse_args()
    confs = [COMMON | job for job in JOBS.values()]
    warm_ups = [conf | {"rounds" if "rounds" in conf else "steps": 1} for conf in confs]  # imports and compilation
    with tempfile.TemporaryDirectory() as folder:
        versions = checkout(arguments.release, Path(folder)), ROOT
        runs = [[measure(warm_ups + confs, one)[len(confs) :] for one in versions] for _ in range(arguments.repeats)]
    lines = [
        f"# Small jobs against {Path(arguments.release).name}",
        "",
        "| Job | Bitwise identical | Release (s) | This version (s) | Ratio |",
        "|---|---|--:|--:|--:|",
    ]
    for job, name in enumerate(JOBS):
        same = len({version[job]["digest"] for run in runs for version in run}) == 1
        old, new = (min(run[version][job][arguments.clock] for run in runs) for version in (0, 1))
        lines.append(f"| {name} | {'yes' if same else 'NO'} | {old:.3f} | {new:.3f} | {new / old:.3f} |")
    clock = "CPU" if arguments.clock == "cpu" else "wall-clock"
    write_results(__file__, [*lines, "", f"Lowest {clock} time of {arguments.repeats} alternating runs."])


if __name__ == "__main__":
    main()
