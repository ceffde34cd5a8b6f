"""Seconds per round of federated averaging in kuiper, in a loop written by hand, and in pfl.

    python -m evals.speed.peers [--python PYTHON_WITH_PFL] [--rounds 6] [--only mlp-32 ...]

The programs take turns, a round each. CPU time is that of all processes of a program.
A run of the default workloads with pfl writes the table in README.md.
"""

import argparse
import json
import os
import statistics
import tempfile
from contextlib import ExitStack
from pathlib import Path

from evals.machine import measured_with, versions_in
from evals.pages import SPEED, publish
from evals.speed.simulation import CORES, ROOT, WARM_UP, WORKLOADS, Contender, by_hand, ours

TICKS = os.sysconf("SC_CLK_TCK")
BY_HAND = "by hand, 1 process"
DEFAULT = ["mlp-32", "mlp-10", "cnn-32", "cnn-10", "shufflenet-10"]
LABELS = [BY_HAND, "kuiper", "pfl"]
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
        kuiper = ours(name, CORES, rounds + WARM_UP, Path(folder))
        stack.callback(kuiper.end)
        stack.callback(lambda: print(file=kuiper.go, flush=True))
        contenders["kuiper"] = kuiper, pid_of(Path(folder) / f"speed-{CORES}")
        by_itself = by_hand(name)
        stack.callback(by_itself.end)
        contenders[BY_HAND] = by_itself, by_itself.process.pid
        if python:
            words = [python, "-m", "evals.speed.peer_rounds", *map(str, WORKLOADS[name])]
            pfl = Contender(words, PYTHONPATH=str(ROOT))
            stack.callback(pfl.end)
            contenders["pfl"] = pfl, pfl.process.pid
        times: dict[str, list[float]] = {label: [] for label in contenders}
        used = dict.fromkeys(contenders, 0.0)
        for turn in range(rounds + WARM_UP - 1):
            for label, (contender, pid) in contenders.items():
                before = processor_seconds(pid)
                seconds = contender.round()
                if turn >= WARM_UP:
                    times[label].append(seconds)
                    used[label] += processor_seconds(pid) - before
        return {label: (statistics.median(times[label]), used[label] / len(times[label])) for label in contenders}


def pid_of(job: Path) -> int:
    """Return the process of a simulation."""
    return int(json.loads(next(job.glob("*/ps/proc.json")).read_text())["pid"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--python", help="interpreter that has pfl, which is left out without it")
    parser.add_argument("--rounds", type=int, default=6, help="at least 2")
    parser.add_argument("--only", nargs="+", choices=WORKLOADS, default=DEFAULT)
    arguments = parser.parse_args()
    setup = measured_with()
    if arguments.python:
        setup += f" pfl ran with {versions_in(arguments.python, 'torch', 'pfl')}."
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


if __name__ == "__main__":
    main()
