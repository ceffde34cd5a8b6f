"""The memory and the processor's time of a round of 1,000 clients, by the clients that are registered.

    python -m evals.speed.registered [--clients 10000 100000 1000000]

Each simulation runs in a process of its own: a softmax on a million samples, which the clients share. Prints a table
and writes it to scaling.md.
"""

import argparse
import json
import resource
import subprocess
import sys
import tempfile
import time
from itertools import pairwise
from pathlib import Path
from typing import Any

from evals.machine import measured_with
from evals.pages import SCALING, publish
from kuiper.config.compose import compose
from kuiper.config.load import load

ROUNDS = 6


def run(clients: int) -> None:
    """Simulate some rounds, and print the MiB that this process took at most, and the least milliseconds of a round."""
    from kuiper.algorithms.federated import FedAvg
    from kuiper.runtime.process import Process

    ends: list[float] = []
    record = FedAvg.record_model

    def timed(self: FedAvg, *values: Any, **named: Any) -> None:
        ends.append(time.process_time())
        record(self, *values, **named)

    FedAvg.record_model = timed  # type: ignore[method-assign]
    job_conf = {
        "algorithm": {"fedavg": {"clients_per_round": 1000, "local_steps": 1}}, "model": "softmax",
        "dataset": {"synthetic": {"samples": 1_000_000, "features": 16}}, "num_workers": clients, "batch_size": 1,
        "rounds": ROUNDS, "eval_interval": 1000,
    }  # fmt: skip
    with tempfile.TemporaryDirectory() as folder:
        spec = Path(folder, "conf.yml")
        spec.write_text(json.dumps({"job_name": "registered", "log_path": folder, "job_conf": job_conf}))
        Path(folder, "ps").mkdir()
        Process(compose(load(spec, simulate=True), True, "run"), Path(folder), 0).run()
    least = min(end - begin for begin, end in pairwise(ends))
    print(json.dumps([resource.getrusage(resource.RUSAGE_SELF).ru_maxrss >> 10, 1000 * least]))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--clients", type=int, nargs="+", default=[10_000, 100_000, 1_000_000])
    parser.add_argument("--run", type=int, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.run:
        run(arguments.run)
        return
    lines = ["| clients | peak MiB | CPU ms per round |", "|---|---|---|"]
    for clients in arguments.clients:
        words = [sys.executable, "-m", "evals.speed.registered", "--run", str(clients)]
        done = subprocess.run(words, capture_output=True, text=True, check=True)
        memory, milliseconds = json.loads(done.stdout.splitlines()[-1])
        lines.append(f"| {clients:,} | {memory:,} | {milliseconds:.0f} |")
    print(*lines, sep="\n")
    publish(SCALING, "registered", *lines, "", measured_with())


if __name__ == "__main__":
    main()
