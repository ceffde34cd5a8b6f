"""A script whose scores follow from its flags by a formula, and specs that run it."""

from pathlib import Path
from typing import Any

import yaml

from tests.support.jobs import manager

SOURCE = """
import argparse, time
parser = argparse.ArgumentParser()
for name, default in dict(lr=0.1, seed=0, shift=0.0, rounds=6, nan=99, slow=-1.0, out="").items():
    parser.add_argument(f"--{name}", type=type(default), default=default)
a = parser.parse_args()
time.sleep(1.5 * (a.lr == a.slow))
for r in range(1, a.rounds + 1):
    print(f"Round {r} train {'nan' if r >= a.nan else 6 / r + a.lr}")
    if r % 2 == 0:
        print(f"acc {90 - 100 * abs(a.lr - 0.2) - 60 / r + a.seed + a.shift:.4f}")
        print(f"loss {'nan' if r >= a.nan else 1 / r}")
    # The first round favours a large rate, and the later ones 0.3.
    print(f"val {10 + 50 * a.lr if r == 1 else 80 - 100 * abs(a.lr - 0.3) + r + a.seed:.4f} reward {a.lr * r:.4f}")
print(f"final {90 - 100 * abs(a.lr - 0.2) + a.seed:.4f}")
"""
SCORES = ["Round {step} train {training_loss}", "acc {top_1}", "loss {loss}", "val {validation_top_1} reward {reward}"]
LR = "script.flags.lr"


def accuracy(lr: float, seed: float, step: int = 6) -> float:
    return 90 - 100 * abs(lr - 0.2) - 60 / step + seed


def submit(name: str, study: dict[str, Any] | None = None, *, scores: list[str] = SCORES, source: str = SOURCE,
           flags: dict[str, Any] | None = None, **conf: Any) -> str:
    """Run a job or study in the working directory to its end, and return the summary on one line."""
    project = Path("project")
    project.mkdir(exist_ok=True)
    (project / "main.py").write_text(source)
    script = {"command": "python main.py", "flags": {"seed": "${seed}", **(flags or {})}, "scores": scores}
    spec = {"job_name": name, "log_path": str(Path("logs").absolute()), "job_conf": {"script": script, **conf}}
    (project / f"{name}.yml").write_text(yaml.safe_dump(spec | ({"study": study} if study else {}), sort_keys=False))
    return output("submit", str(project / f"{name}.yml"), "--follow")


def output(*arguments: str) -> str:
    """Return the output of a command that must succeed, on one line."""
    done = manager(*arguments)
    assert done.returncode == 0, done.stdout + done.stderr
    return " ".join(f"{done.stdout} {done.stderr}".split())
