"""Cost of robustness in a whole step: rules against the plain average, and several servers against one.

    KUIPER_DATA=FOLDER python evals/byzantine_cost/run.py [--turns 8] [--small]     # FOLDER has MNIST/raw

Runs cost.yml as real processes with each setting, beside a job with the average. The two take turns of three steps
while the other's processes are stopped, so that a machine whose speed changes slows both. Prints a table of medians,
and writes it to results.md beside this file, with the machine.
"""

from __future__ import annotations

import argparse
import json
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import yaml

from kuiper.identity.environment import environment
from kuiper.link import EDGE, SHARED, Channel
from kuiper.link.transport.wire import HEADER_BYTES, index_bytes
from kuiper.record.metrics import read_metrics

HERE = Path(__file__).parent
WORKERS, PROCESSES, PARAMETERS, FIRST = 10, 2, 431_080, 5
BOOSTED = ("median", "trimmed_mean", "rfa", "krum")
RULES = {
    "average": ["aggregator=average"],
    "multi_krum": ["aggregator=multi_krum"],
    "bulyan": ["aggregator=bulyan"],
    **{rule: [f"aggregator={rule}"] for rule in BOOSTED},
    **{f"ctma of {rule}": [f"aggregator={{ctma: {{base: {rule}}}}}"] for rule in BOOSTED},
    **{f"nnm, then {rule}": [f"aggregator={rule}", "pre_aggregator=[nnm]"] for rule in BOOSTED},
}
VARIANTS = {
    "byzsgd": "asynchronous: false",
    "byzsgd at the median": "asynchronous: false, variant: median",
    "byzsgd with quorums": "asynchronous: true",
}
"""The first two wait for all rows of a gather."""
SERVERS = {
    f"{name}, {count} servers": [f"algorithm={{byzsgd: {{{options}}}}}", "aggregator=median", f"num_servers={count}"]
    for name, options in VARIANTS.items()
    for count in (1, 3, 5)
}
SMALL = ("average", "median", "ctma of median", "nnm, then median", "byzsgd, 3 servers")
"""Settings of a run that only shows that all works."""
LIMITED = ("average", "multi_krum", "bulyan")
"""Settings that have to be known to a percent or two; the average beside itself shows the noise."""
HEAD = (
    "| | seconds a step | more than average | a server's | a worker's | both, more than average "
    "| ms for the rule | MB a step | by formula |",
    "|---|---|---|---|---|---|---|---|---|",
)
TURN, PATIENCE = 3, 300.0
"""Steps that are timed in a turn, and the seconds after which a job that takes none is given up."""


class Measured(NamedTuple):
    """Means over the steps of a turn.

    Attributes:
        step: seconds.
        aggregating: seconds that the first server spent on its rule.
        moved: bytes that the servers sent and received.
        server, worker: processor seconds of the server and of the worker process that took most.
    """

    step: float
    aggregating: float
    moved: float
    server: float
    worker: float


def servers_of(name: str) -> int:
    """Return the number of servers of a setting."""
    return int(name.split()[-2]) if name in SERVERS else 1


@contextmanager
def started(name: str, settings: list[str], servers: int, folder: Path) -> Iterator[Path]:
    """Yield the run directory of the job of cost.yml with other settings, held after its first steps."""
    options = [word for setting in [*settings, f"job_name={name}"] for word in ("-o", setting)]
    conf = yaml.safe_load((HERE / "cost.yml").read_text())
    spec = folder / "cost.yml"
    spec.write_text(yaml.safe_dump(conf | {"ps_ip": [f"localhost:{servers}"], "log_path": str(folder / "logs")}))
    manager = [sys.executable, "manager.py"]
    [job] = json.loads(subprocess.check_output([*manager, "submit", str(spec), "--json", "-q", *options]))
    try:
        advance(Path(job["run_dir"]), FIRST)
        yield Path(job["run_dir"])
    finally:
        tell(Path(job["run_dir"]), signal.SIGCONT)
        subprocess.check_output([*manager, "stop", job["run_id"]])


def tell(run_dir: Path, number: int) -> None:
    """Send a signal to the processes of a run."""
    for file in run_dir.glob("*/proc.json"):
        with suppress(ProcessLookupError):
            os.kill(json.loads(file.read_text())["pid"], number)


def advance(run_dir: Path, steps: int) -> None:
    """Let a job take so many steps, and hold it."""

    def taken() -> int:
        file = run_dir / "ps" / "metrics.jsonl"
        return file.read_bytes().count(b'"event": "step"') if file.exists() else 0

    wanted, deadline = taken() + steps, time.monotonic() + PATIENCE
    tell(run_dir, signal.SIGCONT)
    while taken() < wanted:
        if (run_dir / "ps" / "exit.json").exists() or time.monotonic() > deadline:
            raise SystemExit(f"the job takes no step:\n{(run_dir / 'ps' / 'log').read_text()}")
        time.sleep(0.1)
    tell(run_dir, signal.SIGSTOP)


def turn(run_dir: Path) -> Measured:
    """Let a job end the step in which it was held, and time the next ones."""
    advance(run_dir, 1 + TURN)
    lines = {
        file.parent.name: [line for line in read_metrics(file) if line["event"] == "step"]
        for file in run_dir.glob("*/metrics.jsonl")
    }
    before, *timed = lines["ps"][-1 - TURN :]
    steps = {line["step"] - 1 for line in timed}  # every process has recorded these; a worker each of its answers
    cpu = {name: sum(line["cpu"] for line in some if line["step"] in steps) / TURN for name, some in lines.items()}
    return Measured(
        (timed[-1]["clock"] - before["clock"]) / TURN,
        statistics.mean(line["aggregate"] for line in timed),
        statistics.median(line["bytes_in"] + line["bytes_out"] for line in timed),
        *(max(cpu[name] for name in cpu if name.startswith(role)) for role in ("ps", "worker")),
    )


def formula(servers: int) -> int:
    """Bytes that servers send and receive in a step: models to each process, gradients back, models among servers."""
    gradient = Channel("gradient", 2, PARAMETERS, layout=EDGE, columns=("loss",))
    model = Channel("model", 1, PARAMETERS, layout=SHARED)
    models = Channel("models", 3, PARAMETERS)
    each = WORKERS // PROCESSES
    down = PROCESSES * (HEADER_BYTES + index_bytes(model, each) + model.row_bytes)
    up = PROCESSES * (HEADER_BYTES + index_bytes(gradient, each) + each * gradient.row_bytes)
    among = 2 * (servers - 1) * (HEADER_BYTES + index_bytes(models, 1) + models.row_bytes)
    return servers * (down + up + among)


def main() -> None:
    raw = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=raw)
    parser.add_argument("--turns", type=int, default=8, help=f"five times as many of {', '.join(LIMITED)}")
    parser.add_argument("--small", action="store_true", help="two turns of a few settings; writes nothing")
    arguments = parser.parse_args()
    settings = {name: options for name, options in (RULES | SERVERS).items() if name in SMALL or not arguments.small}
    here = environment()
    lines = [
        f"kuiper {here['packages']['kuiper']} on {here['cpu']}, {here['cores']} cores, --turns {arguments.turns}",
        "",
        *HEAD,
    ]
    print("\n".join(lines), flush=True)
    with tempfile.TemporaryDirectory() as folder, started("cost-average", RULES["average"], 1, Path(folder)) as plain:
        for name, options in settings.items():
            turns = 2 if arguments.small else arguments.turns * (5 if name in LIMITED else 1)
            with started("cost", options, servers_of(name), Path(folder)) as other:
                lines.append(row(name, [(turn(other), turn(plain)) for _ in range(turns)]))
            print(lines[-1], flush=True)
    if not arguments.small:
        (HERE / "results.md").write_text("\n".join(lines) + "\n")


def row(name: str, turns: list[tuple[Measured, Measured]]) -> str:
    """Return the line of a setting, from its turns and those of the average."""
    usual = Measured(*map(statistics.median, zip(*(one for one, _ in turns), strict=True)))
    longer = statistics.median(one.step / plain.step for one, plain in turns) - 1
    busier = statistics.median((one.server + one.worker) / (plain.server + plain.worker) for one, plain in turns) - 1
    return (
        f"| {name} | {usual.step:.3f} | {100 * longer:+.1f} % | {usual.server:.3f} | {usual.worker:.3f} "
        f"| {100 * busier:+.1f} % | {1e3 * usual.aggregating:.1f} | {usual.moved / 1e6:.3f} "
        f"| {formula(servers_of(name)) / 1e6:.3f} |"
    )


if __name__ == "__main__":
    main()
