"""The cost of a training job's work folder, against copying and removing the project with cp and rm.

python -m evals.speed.work_folder [--turns 9]
"""

import argparse
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import median

from evals.machine import measured_with

MODULES, OTHER_FILES = 200, 100
SPEC = """
job_name: job
mode: simulate
allow: [mine]
job_conf: {algorithm: parameter_server, dataset: digits, model: {_target_: mine.model}, num_workers: 2, steps: 1}
"""
MINE = "import torch\n\ndef model():\n    return torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Linear(64, 10))\n"
TIMED = """
import sys, time
from pathlib import Path
from kuiper.run import read_config

run_dir = Path(sys.argv[1])
config, began = read_config(run_dir), time.perf_counter()
from kuiper.work.training import TrainingFolder

folder = TrainingFolder(config, run_dir, 0)
folder.enter()
folder.leave()
print(time.perf_counter() - began)
"""
"""The steps that a job's process takes before and after its training."""


def make_project(folder: Path) -> Path:
    """Write a project of 300 files and 3.6 MB, run its job, and return the run directory."""
    files = {f"package_{index % 20}/module_{index}.py": "x = 1\n" * 1400 for index in range(MODULES)}
    files |= {f"splits/users_{index}.json": "[1, 2, 3] " * 2000 for index in range(OTHER_FILES)}
    for name, text in (files | {"mine.py": MINE, "job.yml": SPEC + f"log_path: {folder.parent / 'logs'}"}).items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    submit = [sys.executable, "-m", "kuiper.cli", "submit", "job.yml", "--follow"]
    subprocess.run(submit, cwd=folder, check=True, capture_output=True)
    return next((folder.parent / "logs" / "job").glob("2*"))


def seconds_of_cp(folder: Path) -> float:
    began = time.perf_counter()
    subprocess.run(["sh", "-c", "cp -r project copy && rm -r copy"], cwd=folder.parent, check=True)
    return time.perf_counter() - began


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--turns", type=int, default=9)
    turns = parser.parse_args().turns
    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(temporary, "project")
        command = [sys.executable, "-c", TIMED, str(make_project(folder))]
        pairs = [(float(subprocess.check_output(command)), seconds_of_cp(folder)) for _ in range(turns)]
    ours, theirs = map(median, zip(*pairs, strict=True))
    print(measured_with())
    print(f"work folder {ours:.3f} s, cp and rm {theirs:.3f} s, ratio {ours / theirs:.2f}")


if __name__ == "__main__":
    main()
