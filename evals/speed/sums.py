"""The memory that a round of federated averaging takes, with sums of updates and with single updates.

    python -m evals.speed.sums [--clients 200 600 1300]

Each simulation runs in a process of its own. Prints a table and writes it to scaling.md. Ends with 1 if
sums of most clients take more than 100 MiB above those of fewest.
"""

import argparse
import json
import os
import resource
import subprocess
import sys
import tempfile
from pathlib import Path

from evals.machine import measured_with
from evals.pages import SCALING, publish
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.kinds.training import KEEP_MEMORY

HIDDEN = 5700
"""Width of the network: 427,510 parameters."""
LIMIT = 100


def run(clients: int, sums: bool) -> None:
    """Simulate two rounds, and print the MiB that this process took at most."""
    from kuiper.algorithms.federated import FedAvg
    from kuiper.runtime.process import Process

    if not sums:
        FedAvg.sums = False  # type: ignore[assignment]
    job_conf = {
        "algorithm": {"fedavg": {"clients_per_round": clients, "local_steps": 1}},
        "dataset": "digits", "model": {"mlp": {"hidden": [HIDDEN]}}, "num_workers": clients, "batch_size": 1,
        "rounds": 2,
    }  # fmt: skip
    with tempfile.TemporaryDirectory() as folder:
        spec = Path(folder, "conf.yml")
        spec.write_text(json.dumps({"job_name": "sums", "log_path": folder, "job_conf": job_conf}))
        Path(folder, "ps").mkdir()
        Process(compose(load(spec, simulate=True), True, "run"), Path(folder), 0).run()
    print(resource.getrusage(resource.RUSAGE_SELF).ru_maxrss >> 10)


def measure(clients: int, sums: bool) -> int:
    """Return the MiB that a simulation takes at most."""
    words = [sys.executable, "-m", "evals.speed.sums", "--run", json.dumps([clients, sums])]
    done = subprocess.run(words, env=os.environ | KEEP_MEMORY, capture_output=True, text=True)
    if done.returncode:
        sys.exit(done.stderr)
    return int(done.stdout.splitlines()[-1])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--clients", type=int, nargs="+", default=[200, 600, 1300])
    parser.add_argument("--run", type=json.loads, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.run:
        run(*arguments.run)
        return
    found = {clients: [measure(clients, sums) for sums in (True, False)] for clients in sorted(arguments.clients)}
    lines = [
        "Peak memory of a simulation in MiB, including Python and PyTorch; 427,510 parameters.",
        "",
        "| clients per round | partial sums | individual updates |",
        "|---|---|---|",
        *(f"| {clients:,} | {' | '.join(f'{each:,}' for each in peaks)} |" for clients, peaks in found.items()),
    ]
    print(*lines, sep="\n")
    publish(SCALING, "sums", *lines, "", measured_with())
    (fewest, _), *_, (most, _) = found.values()
    sys.exit(f"sums of more clients take {most - fewest} MiB more" if most - fewest > LIMIT else 0)


if __name__ == "__main__":
    main()
