"""A script with its own checkpoints, and gates at which a test holds it."""

import os
import signal
from pathlib import Path

import pytest

from tests.support.faults import wait_for

SOURCE = """
import argparse, os, pathlib, time

parser = argparse.ArgumentParser()
for name, default in dict(kind="resumes", resume="", seed=1, every=1, gates=os.getenv("GATES", "")).items():
    parser.add_argument(f"--{name}", type=type(default), default=default)
args, _ = parser.parse_known_args()
rank, size = int(os.getenv("RANK", 0)), int(os.getenv("WORLD_SIZE", 1))

def gate(step):
    path = pathlib.Path(args.gates, str(step))
    if path.exists():
        pathlib.Path(f"{path}.rank{rank}").write_text(f"{os.getpid()}\\n")
    while path.exists():
        time.sleep(0.02)

if args.kind == "mkdir" and rank == size - 1:
    os.mkdir("out")
    open("out/args.txt", "w").close()
os.makedirs("saved", exist_ok=True)
saved, first, trained = pathlib.Path(f"saved/{args.seed}-{rank}"), 1, 0
if args.resume == "flag" or (args.kind in ("resumes", "weights") and saved.exists()):
    trained = int(saved.read_text())
    first += trained * (args.kind != "weights")
for step in range(first, 13):
    gate(step)
    trained += 1
    print(f"Round {step} accuracy {50 + trained}")
    if step % args.every == 0:
        saved.write_text(str(trained))
gate(13)
"""
"""`resumes` continues by itself, and `flag` with --resume. `weights` loads its model and counts from 1, `mkdir` fails in a
used folder, and `plain` reads nothing."""
SCRIPT = {"scores": ["Round {step} accuracy {top_1}"]}
ROUNDS = {step: 50 + step for step in range(1, 13)}


class Gates:
    """The script waits before each round whose gate is closed. Gate 13 follows the last round."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def close(self, *steps: int) -> None:
        for step in steps:
            (self.folder / str(step)).touch()

    def open(self, step: int) -> None:
        for path in (self.folder / str(step), *self.folder.glob(f"{step}.*")):
            path.unlink()

    def await_arrival(self, step: int, ranks: int = 1) -> list[int]:
        """Wait until all ranks are at a gate, and return their process ids."""
        paths = [self.folder / f"{step}.rank{rank}" for rank in range(ranks)]
        wait_for(lambda: all(path.exists() and path.read_text().endswith("\n") for path in paths))
        return [int(path.read_text()) for path in paths]

    def kill_at(self, step: int, ranks: int = 1) -> None:
        """Kill the last rank at a gate, and open that once the others have ended too."""
        pids = self.await_arrival(step, ranks)
        os.kill(pids[-1], signal.SIGKILL)
        wait_for(lambda: not any(os.path.exists(f"/proc/{pid}") for pid in pids))
        self.open(step)


@pytest.fixture(name="gates")
def make_gates(tmp_path, monkeypatch):
    (tmp_path / ".gates").mkdir()
    monkeypatch.setenv("GATES", str(tmp_path / ".gates"))
    return Gates(tmp_path / ".gates")
