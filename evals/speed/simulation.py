"""The workloads of peers.py, and kuiper and a plain loop as contenders that run one round at a time."""

import json
import os
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

HERE = Path(__file__).parent
ROOT = HERE.parents[1]
WORKLOADS = {  # network, clients, per round, samples, batch
    "mlp-32": ("mlp", 100, 10, 320, 32),
    "mlp-10": ("mlp", 1000, 50, 50, 10),
    "cnn-32": ("cnn", 100, 10, 320, 32),
    "cnn-10": ("cnn", 1000, 50, 50, 10),
    "openimage-cnn": ("cnn", 14477, 1300, 10, 10),  # OpenImage's clients, and as many a round as Oort's paper had
    "shufflenet-10": ("shufflenet", 1448, 130, 10, 10),  # a tenth of the next one
    "openimage-shufflenet": ("shufflenet", 14477, 1300, 10, 10),
}
MODELS = {
    "mlp": {"mlp": {"hidden": [100]}},
    "cnn": "mnist_cnn",
    "shufflenet": {"torchvision": {"name": "shufflenet_v2_x0_5"}},
}
CORES = 2
WARM_UP = 2  # rounds


class Contender:
    """Something that runs a round when it is told to."""

    def __init__(self, words: list[str], pipes: tuple[Path, Path] | None = None, **environment: str) -> None:
        """Without pipes it is told on its standard input, and says on its output that a round is done."""
        std = None if pipes else subprocess.PIPE
        self.process = subprocess.Popen(
            words, cwd=ROOT, env=os.environ | environment, stdin=std, stdout=std or subprocess.DEVNULL, text=True
        )
        self.go = open(pipes[0], "w", buffering=1) if pipes else self.process.stdin
        self.done = open(pipes[1]) if pipes else self.process.stdout
        self.wait()

    def wait(self) -> None:
        if not self.done.readline():
            sys.exit(f"{self.process.args} ended too early")

    def round(self) -> float:
        began = time.perf_counter()
        print(file=self.go, flush=True)
        self.wait()
        return time.perf_counter() - began

    def end(self) -> None:
        with suppress(BrokenPipeError):
            self.go.close()
        self.process.wait()


def by_hand(name: str) -> Contender:
    words = [sys.executable, str(HERE / "bare.py"), *map(str, WORKLOADS[name])]
    return Contender(words, OMP_NUM_THREADS="1", MKL_NUM_THREADS="1")


def ours(name: str, pool: int, rounds: int, folder: Path) -> Contender:
    kind, clients, per_round, samples, batch = WORKLOADS[name]
    pipes = folder / f"go-{pool}", folder / f"done-{pool}"
    for pipe in pipes:
        os.mkfifo(pipe)
    options = {
        "job_name": f"speed-{pool}", "log_path": str(folder), "num_workers": clients, "batch_size": batch,
        "algorithm.clients_per_round": per_round, "algorithm.local_steps": samples // batch, "pool": pool,
        "dataset.samples": clients * samples, "rounds": rounds, "model": MODELS[kind], "buffers": "reestimate",
        "selector.go": str(pipes[0]), "selector.done": str(pipes[1]),
    }  # fmt: skip
    words = [sys.executable, "manager.py", "submit", str(HERE / "fedavg.yml"), "--follow", "-q"]
    for key, value in options.items():
        words += ["-o", f"{key}={json.dumps(value)}"]
    return Contender(words, pipes, XDG_STATE_HOME=f"{folder}/state")
