"""The cost of moving a FedAvg repository to kuiper: its own script against the same client as a `local_update`.

    python -m evals.speed.ported [trials] [reads] [programs] [--turns N]

It needs MNIST in KUIPER_DATA, and prints the rows of the table in README.md beside this file.
"""

import argparse
import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from evals.machine import measured_with
from evals.speed.ported.repository import EVAL_INTERVAL, JOBS

HERE = Path(__file__).parent
Row = tuple[str, str, float]
"""What is measured, the figures behind the ratio, and the ratio."""


class Project:
    """A copy of the repository and its port in a folder."""

    def __init__(self, folder: Path) -> None:
        self.folder, self._notes = folder, folder / "notes"
        for name in ("repository.py", "port.py"):
            shutil.copy(HERE / name, folder)
        self._environment = {name: value for name, value in os.environ.items() if not name.endswith("_NUM_THREADS")}
        self._environment |= {"XDG_STATE_HOME": str(folder / "state"), "PORTED_NOTES": str(self._notes)}
        self._environment["KUIPER_DATA"] = os.path.abspath(os.environ["KUIPER_DATA"])

    def python(self, *words: str) -> float:
        """Run a program with empty notes, and return its wall time."""
        self._notes.write_text("")
        began = time.perf_counter()
        done = subprocess.run([sys.executable, *words], cwd=self.folder, env=self._environment, capture_output=True)
        if done.returncode:
            sys.exit(done.stderr.decode())
        return time.perf_counter() - began

    def kuiper(self, *words: str) -> float:
        return self.python(str(HERE.parents[2] / "manager.py"), *words)

    def notes(self) -> list[list[float]]:
        return [list(map(float, line.split())) for line in self._notes.read_text().splitlines()]

    def spec(self, job: str, client: dict[str, Any], data: dict[str, Any], **more: Any) -> str:
        """Write a spec with the keys of docs/tutorial.md, given further ones of its `local_update` and `dataset`."""
        settings = JOBS[job]
        fedavg = {"clients_per_round": settings["per_round"], "local_epochs": 1}
        conf = {
            "algorithm": {"fedavg": fedavg | {"weighting": "uniform"}},
            "dataset": {"_target_": "repository.get_data", "job": job} | data,
            "sample_device": "cpu",
            "model": {"_target_": "repository.get_model", "job": job},
            "task": "classification",
            "local_update": {"_target_": "port.client", "job": job} | client,
            "num_workers": settings["clients"],
            "batch_size": settings["batch"],
            "rounds": settings["rounds"],
            "eval_interval": EVAL_INTERVAL,
        }
        spec = {"job_name": "port", "mode": "simulate", "allow": ["port", "repository"], "job_conf": conf | more}
        (self.folder / "port.yml").write_text(json.dumps(spec))
        return "port.yml"


def trials(project: Project, turns: int) -> Iterator[Row]:
    """Count the samples of all calls besides those of two rounds, in units of one real call."""
    small, counting = JOBS["small"], {"_target_": "port.counting"}

    def row(name: str) -> Row:
        samples = sum(size for _, size in project.notes()) - 2 * small["per_round"] * small["samples"]
        return name, f"{samples:.0f} samples; a client has {small['samples']}", samples / small["samples"]

    project.kuiper("submit", project.spec("small", counting, {}, pool=None), "--follow")
    yield row("Training before round 1")
    project.kuiper("submit", project.spec("small", counting, {"held": 0.04}, pool=None), "--follow")
    yield row("The same if the clients hold 4% of the training set")
    (project.folder / "hold").touch()
    project.kuiper("submit", project.spec("small", counting, {}, pool=None, rounds=5, checkpoint_interval=1))
    deadline = time.monotonic() + 300
    while not any(step == 4 for step, _ in project.notes()) and time.monotonic() < deadline:
        time.sleep(0.1)
    project.kuiper("stop", "port", "--grace", "1s")
    (project.folder / "hold").unlink()
    project.kuiper("resume", "port", "--follow")
    yield row("The same on a resume")


def reads(project: Project, turns: int) -> Iterator[Row]:
    """Compare the CPU time of a sample from `local_data` with that from the repository's Dataset."""
    for kind, name in {"tensors": "`TensorDataset`", "images": "torchvision's MNIST", "own": "an own class"}.items():
        spec = project.spec("small", {"_target_": "port.reading", "kind": kind}, {"kind": kind}, pool=None)
        project.kuiper("submit", spec, "--follow")
        ours, theirs = (1e6 * min(each) for each in zip(*project.notes(), strict=True))
        yield f"One sample through a wrapper, from {name}", f"{ours:.0f} µs against {theirs:.1f} µs", ours / theirs


def programs(project: Project, turns: int) -> Iterator[Row]:
    """Compare the wall time of whole programs, with their imports."""
    names = {"many": "100 small clients, an MLP", "silos": "four large clients, a CNN"}
    names |= {f"{job}_tenth": f"{name}, a tenth of the samples" for job, name in names.items()}
    for job, name in names.items():
        submit = "submit", project.spec(job, {}, {}), "--follow"
        times = [(project.kuiper(*submit), project.python("repository.py", job)) for _ in range(turns)]
        ours, theirs = map(statistics.median, zip(*times, strict=True))
        yield f"The whole program: {name}", f"{ours:.1f} s against {theirs:.1f} s", ours / theirs


def main() -> None:
    parts = {each.__name__: each for each in (trials, reads, programs)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", help=f"some of {', '.join(parts)}; by default all")
    parser.add_argument("--turns", type=int, default=1, help="runs of each whole program")
    arguments = parser.parse_args()
    if unknown := set(arguments.parts) - parts.keys():
        parser.error(f"there is no part {min(unknown)}")
    print(f"{measured_with('torchvision')}\n\n| Measure | Figures | Ratio |\n|---|---|--:|")
    with tempfile.TemporaryDirectory() as folder:
        project = Project(Path(folder))
        for part in arguments.parts or parts:
            for name, figures, ratio in parts[part](project, arguments.turns):
                print(f"| {name} | {figures} | {ratio:.2f} |", flush=True)


if __name__ == "__main__":
    main()
