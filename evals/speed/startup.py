"""Start-up: from `submit` to the first training step against torchrun, and subcommands against a bare Python start.

    python -m evals.speed.startup            about ten minutes; needs sshd; writes startup.md beside it
    python -m evals.speed.startup commands   prints only the table of subcommands, in a minute

The contenders take turns. Remote hosts are sshds on 127.0.0.2 and on, which share this machine's cores.
"""

from __future__ import annotations

import argparse
import compileall
import copy
import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml

from kuiper.identity.environment import environment
from tests.cluster.lab import Lab

HERE = Path(__file__).parent
SMALL, LARGE = (20, 64), (2000, 4096, 4096)
"""Features and hidden sizes of the MLPs."""
RECORDED = 100
COMMAND_TURNS = 5
WARM, NEW_CODE, NEW_HOST = "warm", "new snapshot", "new snapshot, no kernels"
Times = dict[str, list[float]]
"""Seconds of each turn, by contender."""

REPORT = """\
# Start-up

Measured with `python -m evals.speed.startup` on {cores} cores of an {cpu}, with kuiper {kuiper}, Python {python} and
torch {torch}. All SSH hosts share these cores. kuiper's installation has its bytecode unless a line says otherwise.

## From `submit` to the first step

Seconds from the start of the command until every process has finished its first step: the median of the turns, and its
ratio to torchrun's in the same turns. torchrun starts one local process per worker, which runs
[a minimal DDP script](startup_ddp.py) on gloo with the same MLP and data of the same shape. kuiper starts one more
process, the server or observer, connects with TLS and evaluates the initial model first. Over SSH, each process has its
own host.

{jobs}

With warm caches, the hosts have run this code before. A new snapshot is the first submit after an edit or an upgrade.
Without kernels, Numba also compiles the aggregator, which happens once per host unless
`python -m kuiper.compile_ahead` has run there.

## Subcommands

Median seconds of `python -c pass`, and the seconds that each subcommand takes longer.

{commands}
"""


@dataclass(frozen=True)
class Case:
    """A job to start, and the state of the hosts' caches."""

    workers: int
    sizes: tuple[int, ...] = SMALL
    algorithm: str = "parameter_server"
    caches: str = WARM


CASES = [
    Case(2),
    Case(4),
    Case(8),
    Case(2, LARGE),
    Case(2, LARGE, "all_reduce"),
    Case(2, caches=NEW_CODE),
    Case(2, caches=NEW_HOST),
]


class Bench:
    """A checkout, a lab and a state folder of the benchmark's own."""

    def __init__(self, checkout: Path, lab: Lab) -> None:
        self.checkout, self.lab = checkout, lab
        self.env = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}
        self.env |= {"XDG_STATE_HOME": str(lab.folder / "state"), "XDG_CACHE_HOME": str(lab.folder / "cache")}
        known_hosts = lab.folder / "state" / "kuiper" / "known_hosts"
        known_hosts.parent.mkdir(parents=True)
        known_hosts.write_text(lab.known_hosts())

    def python(self, *words: object) -> str:
        """Run Python in the checkout and return its output."""
        command = [sys.executable, *map(str, words)]
        done = subprocess.run(command, capture_output=True, text=True, cwd=self.checkout, env=self.env)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def timed(self, *words: object) -> float:
        start = time.monotonic()
        self.python(*words)
        return time.monotonic() - start

    def spec(self, case: Case, ssh: bool = False, folder: str = "runs") -> Path:
        """Write a spec; over SSH, the server and each worker have a host of their own.

        Args:
            folder: name of the folder for code and runs, here and on the hosts.
        """
        features, *hidden = case.sizes
        spec: dict[str, Any] = {"job_name": "job", "ps_ip": "localhost", "worker_ips": [f"localhost:{case.workers}"]}
        if ssh:
            spec = Lab(self.lab.folder, self.lab.hosts[: case.workers + 1]).spec("job", exp_path=f"~/{folder}")
        spec["log_path"] = str(self.lab.folder / folder)
        spec["job_conf"] = {
            "algorithm": case.algorithm,
            "num_workers": case.workers,
            "dataset": {"synthetic": {"features": features}},
            "model": {"mlp": {"hidden": hidden}},
            "optimizer": {"sgd": {"lr": 0.01, "momentum": 0.9}},
            "batch_size": 32,
            "steps": 1,
        }
        path = self.lab.folder / "job.yml"
        path.write_text(yaml.safe_dump(spec))
        return path

    def torchrun(self, case: Case) -> float:
        """Return the seconds from the start of torchrun until every process has taken its step."""
        options = ["--standalone", "--nproc-per-node", case.workers]
        start = time.time()
        said = self.python("-m", "torch.distributed.run", *options, HERE.absolute() / "startup_ddp.py", *case.sizes)
        assert len(said.split()) == case.workers, said
        return max(map(float, said.split())) - start

    def kuiper(self, case: Case, ssh: bool) -> float:
        """Return the seconds from the start of `submit` until every process has recorded its first step."""
        homes = [Path(host.home) for host in self.lab.hosts]
        if case.caches == NEW_HOST:
            shutil.rmtree(homes[0] / ".cache" if ssh else self.lab.folder / "cache")  # of the server
        name = "runs" if case.caches == WARM else f"runs-{time.time_ns()}"
        spec = self.spec(case, ssh, name)
        start = time.time()
        run_id = self.python("manager.py", "submit", spec, "-q").strip()
        places = [home / name / "runs" for home in homes] if ssh else [self.lab.folder / name]
        folders = [path.parent for place in places for path in place.glob(f"job/{run_id}/*/agent.json")]
        assert len(folders) == case.workers + 1
        while not all((folder / "exit.json").exists() for folder in folders):  # `wait` would take CPU time
            time.sleep(0.1)
        self.python("manager.py", "stop", run_id)  # records the final state
        return max(map(first_step, folders)) - start


def first_step(folder: Path) -> float:
    """Return the unix time at which a process recorded its first step."""
    events = map(json.loads, (folder / "metrics.jsonl").read_text().splitlines())
    return float(next(event["time"] for event in events if event["event"] == "step"))


@contextmanager
def bench(checkout: Path) -> Iterator[Bench]:
    compileall.compile_dir(checkout / "kuiper", quiet=1)  # as an installation does
    lab = Lab.up(Path(tempfile.mkdtemp(prefix="kuiper-startup-")), 1 + max(case.workers for case in CASES))
    try:
        yield Bench(checkout, lab)
    finally:
        lab.down()


def fill_caches(on: Bench) -> None:
    for case in (Case(len(on.lab.hosts) - 1), Case(2, algorithm="all_reduce")):
        on.kuiper(case, ssh=False)
        on.kuiper(case, ssh=True)


def time_jobs(on: Bench, measured: dict[Case, Times]) -> None:
    """Add one turn: start every job locally and over SSH, and its size with torchrun."""
    peer: dict[tuple[int, tuple[int, ...]], float] = {}
    for case in sorted(CASES, key=lambda case: (case.sizes, case.workers)):
        if (case.workers, case.sizes) not in peer:
            peer[case.workers, case.sizes] = on.torchrun(case)
        times = measured.setdefault(case, defaultdict(list))
        times["torchrun"].append(peer[case.workers, case.sizes])
        times["local"].append(on.kuiper(case, ssh=False))
        times["ssh"].append(on.kuiper(case, ssh=True))


def jobs_table(measured: dict[Case, Times]) -> str:
    rows = ["| Algorithm | Parameters | Workers | Caches | Turns | torchrun | Local | Ratio | SSH | Ratio |"]
    rows.append("|---" * 10 + "|")
    for case in CASES:
        peer, *ours = map(statistics.median, measured[case].values())
        parameters = "2,000" if case.sizes == SMALL else "25 million"
        job = f"`{case.algorithm}` | {parameters} | {case.workers} | {case.caches} | {len(measured[case]['ssh'])}"
        rows.append(f"| {job} | {peer:.1f} | " + " | ".join(f"{one:.1f} | {one / peer:.2f}" for one in ours) + " |")
    return "\n".join(rows)


def time_commands(on: Bench, before: Callable[[], None] = lambda: None, turns: int = COMMAND_TURNS) -> Times:
    """Run a bare Python and the subcommands in turns; `before` is called before each turn."""
    times: Times = defaultdict(list)
    for _ in range(turns):
        before()
        times["bare"].append(on.timed("-c", "pass"))
        for words in (["list"], ["status", "job"], ["stop", "job"]):
            times[words[0]].append(on.timed("manager.py", *words))
    return times


def record_copies(run_dir: Path, count: int) -> None:
    """Record more runs of a job that has ended, as copies of one."""
    for number in range(count):
        made = shutil.copytree(run_dir, run_dir.with_name(f"{run_dir.name[:-4]}x{number:03}"))
        (made / "job.json").write_text((run_dir / "job.json").read_text().replace(run_dir.name, made.name))


def without_bytecode(on: Bench) -> Bench:
    """Return the bench with a copy of the checkout that Python compiles at every start."""
    other = copy.copy(on)
    other.checkout, other.env = on.lab.folder / "checkout", {**on.env, "PYTHONDONTWRITEBYTECODE": "1"}
    shutil.copytree(on.checkout / "kuiper", other.checkout / "kuiper", ignore=shutil.ignore_patterns("__pycache__"))
    shutil.copy(on.checkout / "manager.py", other.checkout)
    return other


def start_simulation(on: Bench) -> None:
    """Submit a simulation that does not end, and wait until it trains."""
    run_id = on.python("manager.py", "submit", on.spec(Case(2)), "--simulate", "-o", "steps=100000000", "-q").strip()
    folder = on.lab.folder / "runs" / "job" / run_id / "ps"
    while not (folder / "metrics.jsonl").exists() or '"step": 1,' not in (folder / "metrics.jsonl").read_text():
        assert not (folder / "exit.json").exists()
        time.sleep(0.1)


def commands_table(on: Bench) -> str:
    """Measure the subcommands; no job may be on record yet."""
    on.kuiper(Case(2), ssh=False)
    measured = {"1 run": time_commands(on), "1 run, no bytecode": time_commands(without_bytecode(on), turns=3)}
    record_copies(next((on.lab.folder / "runs" / "job").iterdir()), RECORDED - 1)
    measured[f"{RECORDED} runs"] = time_commands(on)
    measured[f"{RECORDED} runs and a running simulation"] = time_commands(on, lambda: start_simulation(on), 3)
    on.kuiper(Case(2), ssh=True)
    measured[f"{RECORDED} runs and an ended job on 3 SSH hosts"] = time_commands(on, turns=3)
    rows = ["| On record | Bare Python | `list` | `status` | `stop` |", "|---" * 5 + "|"]
    for title, times in measured.items():
        bare, *ours = map(statistics.median, times.values())
        rows.append(f"| {title} | {bare:.2f} | " + " | ".join(f"+{one - bare:.2f}" for one in ours) + " |")
    return "\n".join(rows)


def report(measured: dict[Case, Times], commands: str) -> str:
    here = environment()
    return REPORT.format(
        kuiper=here["packages"]["kuiper"],
        cores=here["cores"],
        cpu=here["cpu"],
        python=here["python"],
        torch=here["packages"]["torch"],
        jobs=jobs_table(measured),
        commands=commands,
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("only", nargs="?", choices=["commands"])
    parser.add_argument("--turns", type=int, default=3, help="starts of each job by each contender")
    parser.add_argument("--checkout", type=Path, default=HERE.parents[1], help="of the kuiper to measure")
    options = parser.parse_args()
    with bench(options.checkout.absolute()) as on:
        commands = commands_table(on)
        if options.only:
            print(commands)
            return
        fill_caches(on)
        measured: dict[Case, Times] = {}
        for _ in range(options.turns):
            time_jobs(on, measured)
    text = report(measured, commands)
    (HERE / "startup.md").write_text(text)
    print(text)


if __name__ == "__main__":
    main()
