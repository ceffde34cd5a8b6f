"""Run a study under `wait --recover` while a seeded script kills processes, and reboots and removes hosts.

    python -m evals.hosts.chaos SEED...

It needs root: the four hosts are namespaces of this machine. Each result is compared with an undisturbed simulation.
As in the tests, processes are forked from one that has imported PyTorch.
"""

from __future__ import annotations

import json
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

import yaml

from kuiper.agent import files
from kuiper.files.degraded import absences_in
from kuiper.record import load_perf
from kuiper.record.metrics import read_metrics
from tests.cluster.jobs import begin
from tests.cluster.lab import Lab
from tests.cluster.namespaces import NamespaceHost
from tests.support.fork_server import real_pid

STEPS = 24
FAULTS = "kill ps", "kill ps", "kill worker", "kill worker", "suspend", "reboot", "remove"
FAMILIES: dict[str, list[Any]] = {
    "algorithm": [
        "all_reduce",
        "parameter_server",
        "d_psgd",
        {"fedavg": {"clients_per_round": 6, "overcommit": 1, "local_steps": 1}},
    ],
    "aggregator": [None, "median", None, None],
    "attack": ["none", "alie", "none", "none"],
    "num_byzantine": [0, 1, 0, 0],
    "steps": [STEPS, STEPS, STEPS, None],
    "rounds": [None, None, None, STEPS],
}
SCHEDULE = """
import os, time

def slowly(step, steps):
    time.sleep(float(os.environ.get("CHAOS_PAUSE", 0)))
    return 1.0
"""
"""A constant learning rate, which leaves the script time to strike in the middle of a job."""


@dataclass
class Outcome:
    """What became of one study.

    Attributes:
        faults: what the script did, in order.
        equal: the number of results that are bitwise equal to the undisturbed ones.
        degraded: the reasons of each job that is marked as degraded.
        wrong: missing results, unmarked differences, processes that are left, and faults that were never applied.
    """

    seed: int
    faults: list[str] = field(default_factory=list)
    equal: int = 0
    degraded: dict[str, list[str]] = field(default_factory=dict)
    wrong: list[str] = field(default_factory=list)
    seconds: int = 0


def write_spec(lab: Lab, folder: Path, seeds: int) -> Path:
    """Write a study of four families, with `ps` on the first host and a worker process on each of the others."""
    (folder / "slowly.py").write_text(SCHEDULE)
    (folder / "groups" / "schedule").mkdir(parents=True)
    (folder / "groups" / "schedule" / "slowly.yaml").write_text("_target_: slowly.slowly\n_doc_: constant\n")
    job_conf = {
        "dataset": "iris", "model": "softmax", "num_workers": 6, "batch_size": 8, "engine": "sequential",
        "optimizer": {"sgd": {"lr": 0.05, "momentum": 0.9}}, "schedule": "slowly", "eval_interval": 4,
        "checkpoint_interval": 4, "silence": 6, "join_timeout": 60,
    }  # fmt: skip
    spec = lab.spec(
        "chaos",
        log_path=str(folder / "logs"),
        allow=["slowly"],
        setup_commands=["export CHAOS_PAUSE=0.08"],
        on_failure={"retry": 3, "hang": "15s"},
        limits={"grace": "3s"},
        study={"grid": {"seed": list(range(1, seeds + 1))}, "together": [FAMILIES]},
        job_conf=job_conf,
    )
    local = {name: spec[name] for name in ("allow", "study", "job_conf")}
    local |= {"job_name": "calm", "mode": "simulate", "log_path": str(folder / "calm")}
    (folder / "calm.yml").write_text(yaml.safe_dump(local, sort_keys=False))
    (folder / "chaos.yml").write_text(yaml.safe_dump(spec, sort_keys=False))
    return folder / "chaos.yml"


class Script:
    """Applies faults when the study has done seeded numbers of steps."""

    def __init__(self, hosts: Sequence[NamespaceHost], seed: int, faults: Sequence[str], steps: int) -> None:
        self.hosts = list(hosts)
        self.draw = random.Random(seed)
        moments = sorted(self.draw.sample(range(1, steps - STEPS // 2), len(faults)))
        self.plan = list(zip(moments, self.draw.sample(faults, len(faults)), strict=True))
        self.reached: dict[str, int] = {}

    def _folders(self) -> Iterator[tuple[NamespaceHost, Path]]:
        for host in self.hosts:
            for proc in sorted(Path(host.home).glob("kuiper/runs/chaos/*/*/*/proc.json")):
                yield host, proc.parent

    def strike(self) -> str:
        """Apply the next fault if it is due and a job is training. Return what was done, or an empty string."""
        training, folders = None, list(self._folders())
        for _, folder in folders:
            job = folder.parents[1].name
            if folder.name == "ps" and self.reached.get(job, 0) < STEPS:
                lines = read_metrics(folder / "metrics.jsonl") if (folder / "metrics.jsonl").exists() else []
                step = max((line["step"] for line in lines if line["event"] == "step"), default=0)
                if step > self.reached.get(job, 0):
                    self.reached[job] = step
                    training = folder.parent if step < STEPS else training
        if not self.plan or training is None or sum(self.reached.values()) < self.plan[0][0]:
            return ""
        running = [(host, folder) for host, folder in folders if folder.parent.name == training.name]
        done = self._apply(self.plan[0][1], running)
        if done:
            self.plan.pop(0)
        return done and f"{done} at step {self.reached[training.parent.name]} of {_short(training.parent.name)}"

    def _apply(self, fault: str, running: list[tuple[NamespaceHost, Path]]) -> str:
        if fault in ("reboot", "remove"):
            host = self.draw.choice(self.hosts)
            if fault == "reboot":
                host.reboot()
            else:
                self.hosts.remove(host)
                host.off()
                shutil.rmtree(Path(host.home, "kuiper"))  # the other hosts could still read it
            return f"{fault} {host.name} ({', '.join(folder.name for at, folder in running if at is host)})"
        prefix = "" if fault == "suspend" else fault.removeprefix("kill ")
        victims = [(host, folder) for host, folder in running if folder.name.startswith(prefix)]
        if not victims:
            return ""
        host, folder = self.draw.choice(victims)
        inner = (files.read(str(folder), "proc.json") or {})["pid"]
        for pid in host.processes:
            with suppress(OSError):  # it has just ended
                if re.search(rf"NSpid:.*\s{inner}\n", Path(f"/proc/{pid}/status").read_text()):
                    os.kill(real_pid(pid), signal.SIGSTOP if fault == "suspend" else signal.SIGKILL)
                    return f"{fault.split()[0]} {folder.name}"
        return ""


def _short(job: str) -> str:
    """Return the algorithm and the seed from the name of a job."""
    values = dict(pair.split("=") for pair in job.split(","))
    return f"{values['algorithm'].partition('.')[0]}/{values['seed']}"


def results(log_path: Path) -> dict[str, tuple[list[Any], list[str]]]:
    """Return the evaluations of each job's newest run as this machine has them, and the reasons why it is degraded."""
    found = {}
    for perf in sorted(log_path.glob("*/*/*/ps/training_perf")):
        run_dir = perf.parents[1]
        digests = [(e["step"], e["digest"]) for e in read_metrics(run_dir / "ps" / "metrics.jsonl") if "digest" in e]
        losses = [(step, each["loss"]) for step, each in load_perf(perf)["perf"].items()]
        found[_short(run_dir.parent.name)] = [digests, losses], [absence["reason"] for absence in absences_in(run_dir)]
    return found


def run(lab: Lab, folder: Path, seed: int, seeds: int = 3, faults: Sequence[str] = FAULTS) -> Outcome:
    """Run the study once under faults, with so many seeds of each family. The submitter's state is in `folder`."""
    known = folder / "state" / "kuiper" / "known_hosts"
    known.parent.mkdir(parents=True, exist_ok=True)
    known.write_text(lab.known_hosts())
    spec, outcome, jobs = write_spec(lab, folder, seeds), Outcome(seed), seeds * len(FAMILIES["algorithm"])
    hosts = [host for host in lab.hosts if isinstance(host, NamespaceHost)]
    script = Script(hosts, seed, faults, jobs * STEPS)
    with open(folder / "output", "w") as output:

        def manager(*words: str) -> subprocess.Popen[bytes]:
            env = os.environ | {"XDG_STATE_HOME": str(folder / "state")}
            return begin(*words, cwd=folder, env=env, stdout=output, stderr=output)

        for words in (["calm.yml", "--follow", "--quiet"], [str(spec)]):
            if manager("submit", *words).wait():
                raise RuntimeError((folder / "output").read_text())
        began = time.monotonic()
        waiting = manager("wait", "chaos", "--recover", "--give-up-after", "15s", "--timeout", "12m")
        while waiting.poll() is None:
            if done := script.strike():
                outcome.faults.append(done)
                print(f"[script] {done}", file=output, flush=True)
            time.sleep(0.1)
    outcome.seconds = round(time.monotonic() - began)
    outcome.wrong += [f"wait exited with {waiting.returncode}"] if waiting.returncode else []
    outcome.wrong += [f"not applied: {fault}" for _, fault in script.plan]
    _compare(results(folder / "calm"), results(folder / "logs"), jobs, outcome)
    deadline = time.monotonic() + 30
    while (left := [pid for host in script.hosts for pid in host.processes]) and time.monotonic() < deadline:
        time.sleep(0.1)
    outcome.wrong += [f"left running: {Path(f'/proc/{pid}/cmdline').read_text()[-200:]}" for pid in left]
    for host in set(hosts) - set(script.hosts):
        host.reboot()
    return outcome


def _compare(
    expected: dict[str, tuple[list[Any], list[str]]],
    found: dict[str, tuple[list[Any], list[str]]],
    jobs: int,
    outcome: Outcome,
) -> None:
    if len(expected) != jobs:
        raise RuntimeError(f"only {len(expected)} of the {jobs} undisturbed runs have a result")
    for name, (evaluations, _) in expected.items():
        result, reasons = found.get(name, ([[], []], []))
        if [[step for step, _ in part] for part in result] != [[step for step, _ in part] for part in evaluations]:
            outcome.wrong.append(f"{name}: evaluations are missing or repeated")
        elif reasons and all(reasons):
            outcome.degraded[name] = reasons
        elif result == evaluations:
            outcome.equal += 1
        else:
            outcome.wrong.append(f"{name}: differs, and is not marked as degraded")


def main() -> int:
    """Print one line of JSON for each seed. The folder of a seed that went wrong is kept."""
    failed = False
    for seed in map(int, sys.argv[1:]):
        folder = Path(tempfile.mkdtemp(prefix=f"kuiper-chaos-{seed}-"))
        lab = Lab.up(folder / "lab", 4, namespaces=True)
        try:
            lab.share_kernels()
            outcome = run(lab, folder, seed)
            if outcome.wrong:
                failed = True
                for runs in lab.folder.glob("*/home/kuiper/runs"):
                    runs.rename(folder / runs.parents[2].name)
        finally:
            lab.down()
        print(json.dumps(asdict(outcome) | ({"folder": str(folder)} if outcome.wrong else {})), flush=True)
        if not outcome.wrong:
            shutil.rmtree(folder)
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
