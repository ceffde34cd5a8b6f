"""Seconds a round of federated averaging: kuiper beside a loop written by hand, pfl and Flower.

    python -m venv /tmp/peers
    /tmp/peers/bin/pip install torch==2.13.0 torchvision==0.28.0 pfl==0.6.0 "flwr[simulation]" numpy pyyaml
    python -m evals.speed.peers [--python /tmp/peers/bin/python] [--rounds 6] [--only mlp-32 ...]

They live side by side and take turns, a round each, as in simulation.py. A peer that does not start in three attempts
is left out, and the last line that it wrote is shown: Ray gives up after 30 s, which a busy machine may need. Prints a
table. A run of the default workloads beside the peers writes it to README.md.
CPU time is that of all processes of a contender.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from evals.machine import measured_with
from evals.pages import SPEED, publish
from evals.speed.simulation import CORES, ROOT, WARM_UP, WORKLOADS, Contender, by_hand, ours

ATTEMPTS = 3
TICKS = os.sysconf("SC_CLK_TCK")
BY_HAND = "by hand, 1 process"
DEFAULT = ["mlp-32", "mlp-10", "cnn-32", "cnn-10", "shufflenet-10"]
PEERS = {"pfl": ("pfl", 1), f"Flower, {CORES} actors": ("flower", CORES)}
LIBRARIES = ("pfl", "flwr", "ray", "torch")
LABELS = [BY_HAND, "kuiper", *PEERS]
HEAD = "| clients, per round, samples, batch | " + " | ".join(LABELS) + " |\n|---|" + "---|" * len(LABELS)


def processor_seconds(root: int) -> float:
    """Return what a process and all below it have used."""
    parents, seconds = dict[int, int](), dict[int, float]()
    for file in Path("/proc").glob("[0-9]*/stat"):
        try:
            fields = file.read_text().rpartition(")")[2].split()
        except OSError:
            continue
        pid = int(file.parent.name)
        parents[pid], seconds[pid] = int(fields[1]), sum(map(int, fields[11:15])) / TICKS
    family = {root}
    while more := {pid for pid, parent in parents.items() if parent in family} - family:
        family |= more
    return sum(seconds.get(pid, 0.0) for pid in family)


def play(name: str, python: str | None, rounds: int) -> dict[str, tuple[float, float]]:
    """Return the median seconds of a round, and the processor's seconds of the mean one, of each contender."""
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        contenders: dict[str, tuple[Contender, int]] = {}
        # The default pool would count the turns of the other contenders as load, and leave a core to them.
        kuiper, _ = ours(name, CORES, rounds + WARM_UP, Path(folder))
        stack.callback(kuiper.end)
        stack.callback(lambda: print(file=kuiper.go, flush=True))
        contenders["kuiper"] = kuiper, pid_of(Path(folder) / f"speed-{CORES}")
        by_itself = by_hand(name, 1)
        stack.callback(by_itself.end)
        contenders[BY_HAND] = by_itself, by_itself.process.pid
        for label, (peer, processes) in PEERS.items() if python else ():
            words = [python, "-m", "evals.speed.peer_rounds", peer, *map(str, WORKLOADS[name]), str(processes)]
            started = started_peer(label, words, Path(folder, peer))
            if started is not None:
                stack.callback(started.end)
                contenders[label] = started, started.process.pid
        times: dict[str, list[float]] = {label: [] for label in contenders}
        used = dict.fromkeys(contenders, 0.0)
        for turn in range(rounds + WARM_UP - 1):
            for label, (contender, pid) in list(contenders.items()):
                before = processor_seconds(pid)
                try:
                    seconds = contender.round()
                except BrokenPipeError, SystemExit:
                    print(f"{label} has ended too early, and is left out", file=sys.stderr)
                    del contenders[label]
                    continue
                if turn >= WARM_UP:
                    times[label].append(seconds)
                    used[label] += processor_seconds(pid) - before
        return {label: (statistics.median(times[label]), used[label] / len(times[label])) for label in contenders}


def started_peer(label: str, words: list[str], log: Path) -> Contender | None:
    for _ in range(ATTEMPTS):
        try:
            with log.open("w") as stderr:
                return Contender(words, stderr=stderr, PYTHONPATH=str(ROOT))
        except SystemExit:
            said = log.read_text().strip().splitlines() or ["it said nothing"]
            print(f"{label}: {said[-1]}", file=sys.stderr)
    return None


def pid_of(job: Path) -> int:
    """Return the process of a simulation."""
    return int(json.loads(next(job.glob("*/ps/proc.json")).read_text())["pid"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--python", help="interpreter that has pfl and Flower; they are left out without it")
    parser.add_argument("--rounds", type=int, default=6, help="at least 2")
    parser.add_argument("--only", nargs="+", choices=WORKLOADS, default=DEFAULT)
    arguments = parser.parse_args()
    setup = measured_with() + (f" The peers ran with {versions(arguments.python)}." if arguments.python else "")
    print(setup, "", HEAD, sep="\n", flush=True)
    rows = []
    for name in arguments.only:
        found = play(name, arguments.python, arguments.rounds)
        cells = ["{:.3f} ({:.3f})".format(*found[label]) if label in found else "" for label in LABELS]
        rows.append(f"| {' | '.join([titles()[name], *cells])} |")
        print(rows[-1], flush=True)
    if arguments.python and arguments.only == DEFAULT:
        publish(SPEED, "peers", setup, "", HEAD, *rows)


def titles() -> dict[str, str]:
    """Return the first cell of each workload's row."""
    return {name: f"{kind.upper()}: {', '.join(map(str, sizes))}" for name, (kind, *sizes) in WORKLOADS.items()}


def versions(python: str) -> str:
    """Return the versions of the peers' libraries that an interpreter has, without importing them."""
    program = "from importlib.metadata import distributions\nfor one in distributions(): print(one.name, one.version)"
    installed = subprocess.check_output([python, "-c", program], text=True).splitlines()
    return ", ".join(sorted({line for line in installed if line.split()[0] in LIBRARIES}))


if __name__ == "__main__":
    main()
