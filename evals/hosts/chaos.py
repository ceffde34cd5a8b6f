"""Run a study with `recover` and no terminal, while a seeded script breaks its processes, hosts, disks and links.

    python -m evals.hosts.chaos SEED...

It needs root: the hosts are namespaces of this machine. Each result is compared with an undisturbed simulation and with
what a stand-in for wandb has received. As in the tests, processes are forked from one that has imported PyTorch.
"""

import json
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

import yaml

from kuiper.agent import files, processes
from kuiper.errors import RecordError
from kuiper.record import load_perf
from kuiper.record.metrics import read_metrics
from kuiper.results.degraded import absences_in
from tests.cluster.jobs import begin
from tests.cluster.lab import Lab
from tests.cluster.namespaces import NamespaceHost
from tests.support.fork_server import real_pid
from tests.wandb_server import KEY, WandbServer

STEPS, HOSTS, SPARES, TIMEOUT = 24, 6, 2, 900.0
FAULTS = "kill ps", "kill ps", "kill worker", "kill worker", "reboot", "remove", "fill", "cut", "damage"
CLIENTS = {"clients_per_round": 6, "local_steps": 1}
OWN_STEPS = {"local_update": {"_target_": "mine.client"}, "server_update": {"_target_": "mine.server"}}
FAMILIES: dict[str, dict[str, Any]] = {
    "all_reduce": {"algorithm": "all_reduce", "steps": STEPS},
    "parameter_server": {
        "algorithm": "parameter_server", "aggregator": "median", "attack": "alie", "num_byzantine": 1, "steps": STEPS,
    },
    "d_psgd": {"algorithm": "d_psgd", "steps": STEPS},
    "fedavg": {"algorithm": {"fedavg": CLIENTS}, "rounds": STEPS},
    "scaffold": {"algorithm": {"scaffold": CLIENTS}, "optimizer": {"sgd": {"lr": 0.05}}, "rounds": STEPS},
    "server_update": {"algorithm": {"fedavg": CLIENTS}, "rounds": STEPS, **OWN_STEPS},
}  # fmt: skip
MINE = '''
import os, time
import torch

def slowly(step, steps):
    """A constant learning rate, which leaves the script time to strike in the middle of a job."""
    time.sleep(float(os.environ.get("CHAOS_PAUSE", 0)))
    return 1.0

def client(model, batches, optimizer, state):
    state["rounds"] = state.get("rounds", 0) + 1
    for x, y in batches:
        optimizer.zero_grad()
        (torch.nn.functional.cross_entropy(model(x), y) / state["rounds"] ** 0.5).backward()
        optimizer.step()

@torch.no_grad()
def server(model, clients, state):
    for name, weights in model.named_parameters():
        state[name] = weights.lerp_(state.get(name, weights), 0.25).clone()
'''


@dataclass
class Outcome:
    """What became of one study.

    Attributes:
        faults: what the script did, in order.
        equal: the number of results that are bitwise equal to the undisturbed ones, and that wandb shows.
        wrong: every other result, processes that are left, and faults that were never applied.
    """

    seed: int
    faults: list[str] = field(default_factory=list)
    equal: int = 0
    wrong: list[str] = field(default_factory=list)
    seconds: int = 0


def write_specs(lab: Lab, folder: Path, families: Sequence[str], seeds: int, spares: int) -> None:
    """Write the study, with `ps` on the first host and the spares last, and its undisturbed simulation."""
    (folder / "mine.py").write_text(MINE)
    (folder / "groups" / "schedule").mkdir(parents=True)
    (folder / "groups" / "schedule" / "slowly.yaml").write_text("_target_: mine.slowly\n_doc_: constant\n")
    job_conf = {
        "dataset": "iris", "model": "softmax", "num_workers": 6, "batch_size": 8, "engine": "sequential",
        "schedule": "slowly", "eval_interval": 4,
    }  # fmt: skip
    usual = {"attack": "none", "num_byzantine": 0, "optimizer": {"sgd": {"lr": 0.05, "momentum": 0.9}}}
    chosen = [usual | FAMILIES[name] for name in families]
    together = {key: [each.get(key) for each in chosen] for each in chosen for key in each}
    study = {"grid": {"seed": list(range(1, seeds + 1))}, "together": [together]}
    calm = {"job_name": "calm", "mode": "simulate", "log_path": str(folder / "calm"), "allow": ["mine"]}
    (folder / "calm.yml").write_text(yaml.safe_dump(calm | {"study": study, "job_conf": job_conf}, sort_keys=False))
    spec = Lab(lab.folder, lab.hosts[:-spares]).spec(
        "chaos",
        log_path=str(folder / "logs"),
        allow=["mine"],
        setup_commands=["export CHAOS_PAUSE=0.15"],
        recover={"every": "0.5s", "spares": [host.address for host in lab.hosts[-spares:]]},
        study=study,
        job_conf=job_conf | {"tracker": {"wandb": {"mode": "forward"}}},
    )
    (folder / "chaos.yml").write_text(yaml.safe_dump(spec, sort_keys=False))


class Script:
    """Applies faults when the study has done seeded numbers of steps. Full disks and cut links are never repaired."""

    def __init__(self, hosts: Sequence[NamespaceHost], seed: int, faults: Sequence[str], steps: int) -> None:
        self.hosts = list(hosts)
        self.draw = random.Random(seed)
        moments = sorted(self.draw.sample(range(1, steps - STEPS // 2), len(faults)))
        self.plan = list(zip(moments, self.draw.sample(faults, len(faults)), strict=True))
        self.reached: dict[str, int] = {}
        self.full: list[NamespaceHost] = []

    def _running(self) -> Iterator[tuple[NamespaceHost, Path]]:
        for host in self.hosts:
            for proc in sorted(Path(host.home).glob("kuiper/runs/chaos/*/*/*/proc.json")):
                if _pid(host, proc.parent):
                    yield host, proc.parent

    def strike(self) -> str:
        """Apply the next fault if it is due and a job is training. Return what was done, or an empty string."""
        for host in self.full:
            _fill(host)
        training, folders = None, list(self._running())
        for folder in (folder for _, folder in folders if folder.name == "ps"):
            job, lines = folder.parents[1].name, []
            with suppress(RecordError):  # it has just started
                lines = read_metrics(folder / "metrics.jsonl")
            step = max((line["step"] for line in lines if line["event"] == "step"), default=0)
            if step > self.reached.get(job, 0):
                self.reached[job] = step
                training = folder.parent if step < STEPS else training
        if not self.plan or training is None or sum(self.reached.values()) < self.plan[0][0]:
            return ""
        running = [(host, folder) for host, folder in folders if folder.parent.name == training.name]
        name, done = _short(training / "config.yaml"), self._apply(self.plan[0][1], running)
        if done:
            self.plan.pop(0)
        return done and f"{done} at step {self.reached[training.parent.name]} of {name}"

    def _apply(self, fault: str, running: list[tuple[NamespaceHost, Path]]) -> str:
        [server] = (host for host, folder in running if folder.name == "ps")
        suits: dict[str, Callable[[NamespaceHost, Path], bool]] = {
            "kill ps": lambda host, folder: folder.name == "ps",
            "kill worker": lambda host, folder: folder.name != "ps",
            "cut": lambda host, folder: host is not server,
            "damage": lambda host, folder: any(folder.glob("checkpoint/*.checkpoint")),
        }
        victims = [pair for pair in running if fault not in suits or suits[fault](*pair)]
        if not victims:
            return ""
        host, folder = self.draw.choice(victims)
        if fault == "reboot":
            host.reboot()
        elif fault == "remove":
            self.hosts.remove(host)
            host.off()
        elif fault == "fill":
            self.full.append(host)
            _fill(host)
        elif fault == "cut":
            subprocess.run(host.inside(["ip", "route", "add", "blackhole", server.address]), check=True)
        elif pid := _pid(host, folder):
            os.kill(pid, signal.SIGSTOP)
            for checkpoint in folder.glob("checkpoint/*.checkpoint") if fault == "damage" else ():
                os.truncate(checkpoint, checkpoint.stat().st_size // 2)
            os.kill(pid, signal.SIGKILL)
        else:
            return ""
        return f"{fault.split()[0]} {folder.name} on {host.address}"


def _pid(host: NamespaceHost, folder: Path) -> int | None:
    """Return the pid on this machine of the process of a folder, if it runs."""
    proc = files.read(str(folder), "proc.json")
    if (
        not proc
        or (folder / "exit.json").exists()
        or proc["boot_id"] != Path(host.folder, "boot_id").read_text().strip()
    ):
        return None
    for pid in host.processes:
        with suppress(OSError):  # it has just ended
            if re.search(rf"NSpid:.*\s{proc['pid']}\n", Path(f"/proc/{pid}/status").read_text()):
                return real_pid(pid)
    return None


def _fill(host: NamespaceHost) -> None:
    """Take all free space of a host's disk."""
    with open(Path(host.home, "kuiper", "ballast"), "ab", buffering=0) as ballast, suppress(OSError):
        while ballast.write(bytes(1 << 20)):
            pass


@contextmanager
def _small_disk(host: NamespaceHost) -> Iterator[None]:
    """Give a host a disk for kuiper's folder that can fill up, and that survives its reboots."""
    disk = Path(host.home, "kuiper")
    subprocess.run(["mount", "--mkdir", "-t", "tmpfs", "-o", "size=48m", "tmpfs", disk], check=True)
    try:
        host.reboot()  # it sees the mounts that exist when it boots
        yield
    finally:
        subprocess.run(["umount", "--lazy", disk], check=True)
        host.reboot()


@contextmanager
def _submitter(lab: Lab, folder: Path) -> Iterator[tuple[dict[str, str], WandbServer]]:
    """Yield the environment of a submitter whose state is in `folder`, and the only wandb server that it can reach."""
    known = folder / "state" / "kuiper" / "known_hosts"
    known.parent.mkdir(parents=True, exist_ok=True)
    known.write_text(lab.known_hosts())
    env = {name: value for name, value in os.environ.items() if not re.match(r"WANDB_|.*_proxy$", name, re.IGNORECASE)}
    env |= {f"WANDB_{kind}_DIR": str(folder / "wandb") for kind in ("CONFIG", "CACHE", "DATA")}
    env |= {"XDG_STATE_HOME": str(folder / "state"), "NETRC": str(folder / "netrc"), "WANDB_API_KEY": KEY}
    env["CHAOS_SUBMITTER"] = str(folder)  # marks the processes that its commands start
    with WandbServer() as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield env | server.environment(), server
        finally:
            for who in processes.marked(CHAOS_SUBMITTER=env["CHAOS_SUBMITTER"]):
                processes.send(who, signal.SIGKILL)
            server.shutdown()


def _short(config: Path) -> str:
    """Return the family and the seed of a job, from its config.yaml."""
    conf = yaml.safe_load(config.read_text())["conf"]
    return f"{'server_update' if conf.get('server_update') else conf['algorithm']['_name_']}/{conf['seed']}"


def _result(run_dir: Path) -> list[Any]:
    """Return the digests and the test losses of a run, as this machine has them."""
    if not (run_dir / "ps" / "training_perf").exists():
        return []
    digests = [(e["step"], e["digest"]) for e in read_metrics(run_dir / "ps" / "metrics.jsonl") if "digest" in e]
    return [
        digests,
        [(step, each["loss"]) for step, each in load_perf(run_dir / "ps" / "training_perf")["perf"].items()],
    ]


def _wandb_agrees(server: WandbServer, run_dir: Path) -> bool:
    """Tell if a job has one run in wandb that is not superseded, with the losses of its record."""
    runs = [run for path, run in server.runs.items() if run_dir.name in path and "superseded" not in run.tags]
    events = read_metrics(run_dir / "ps" / "metrics.jsonl")
    for name, kind in (("test/loss", "evaluation"), ("train/loss", "step")):
        recorded = [(e["step"], e["loss"]) for e in events if e["event"] == kind and e.get("loss") is not None]
        if len(runs) != 1 or (recorded and runs[0].points(name) != recorded):
            return False
    return True


def run(
    lab: Lab,
    folder: Path,
    seed: int,
    families: Sequence[str] = tuple(FAMILIES),
    seeds: int = 2,
    faults: Sequence[str] = FAULTS,
    spares: int = SPARES,
) -> Outcome:
    """Run the study once under faults, with so many seeds of each family. No command runs after its `submit`."""
    write_specs(lab, folder, families, seeds, spares)
    hosts = [host for host in lab.hosts if isinstance(host, NamespaceHost)]
    outcome, script = Outcome(seed), Script(hosts, seed, faults, seeds * len(families) * STEPS)
    with ExitStack() as stack:
        for host in hosts:
            stack.enter_context(_small_disk(host))
        env, server = stack.enter_context(_submitter(lab, folder))
        for words in (["calm.yml", "--follow", "--quiet"], ["chaos.yml"]):
            pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
            submit = begin("submit", *words, cwd=folder, env=env, **pipes)
            output = submit.communicate()[0]  # returns only if nothing holds the terminal open
            if submit.returncode:
                raise RuntimeError(output)
        (folder / "mine.py").write_text("import a_module_that_no_host_has\n")
        (folder / "plot.py").write_text("print('saved beside the spec')\n")
        began, record = time.monotonic(), str(next(folder.glob("logs/chaos/*/*/watcher.json")))
        while processes.alive((files.read(record) or {})["process"]) and time.monotonic() < began + TIMEOUT:
            if done := script.strike():
                outcome.faults.append(f"{time.strftime('%T')} {done}")
            time.sleep(0.1)
        outcome.seconds = round(time.monotonic() - began)
        outcome.wrong += [] if (files.read(record) or {}).get("ended") else ["the watcher has not ended with the study"]
        outcome.wrong += [f"not applied: {fault}" for _, fault in script.plan]
        outcome.wrong += [f"wandb was asked for {address}" for address in server.elsewhere]
        outcome.wrong += [f"left running: {command}" for command in _left_running(script.hosts, env)]
        _compare(folder, server, seeds * len(families), outcome)
        for host in hosts if outcome.wrong else ():
            with suppress(OSError):  # it has never had a job
                shutil.copytree(Path(host.home, "kuiper", "runs"), folder / host.address)
    return outcome


def _left_running(hosts: Sequence[NamespaceHost], env: dict[str, str]) -> list[str]:
    """Return the commands of the processes on the hosts and on the submitter that do not end within seconds."""
    deadline = time.monotonic() + 20
    while True:
        left = [pid for host in hosts for pid in host.processes]
        left += [who["pid"] for who in processes.marked(CHAOS_SUBMITTER=env["CHAOS_SUBMITTER"])]
        if not left or time.monotonic() > deadline:
            return [Path(f"/proc/{pid}/cmdline").read_text()[-200:] for pid in left]
        time.sleep(0.1)


def _compare(folder: Path, server: WandbServer, jobs: int, outcome: Outcome) -> None:
    expected = {path.parents[1].name: _result(path.parent) for path in folder.glob("calm/calm/*/*/job.json")}
    if len(expected) != jobs or not all(expected.values()):
        raise RuntimeError(f"not all of the {jobs} undisturbed runs have a result")
    for cell, result in expected.items():
        [run_dir] = (folder / "logs" / "chaos" / cell).iterdir()
        name = _short(run_dir / "config.yaml")
        if ((files.read(str(run_dir), "job.json") or {})["final"] or {}).get("state") != "SUCCEEDED":
            outcome.wrong.append(f"{name}: it has not succeeded")
        elif absences_in(run_dir):
            outcome.wrong.append(f"{name}: it is degraded")
        elif _result(run_dir) != result:
            outcome.wrong.append(f"{name}: it differs from the undisturbed run")
        elif not _wandb_agrees(server, run_dir):
            outcome.wrong.append(f"{name}: wandb differs from the record")
        else:
            outcome.equal += 1


def main() -> int:
    """Print one line of JSON for each seed. The folder of a seed that went wrong is kept."""
    failed = False
    for seed in map(int, sys.argv[1:]):
        folder = Path(tempfile.mkdtemp(prefix=f"kuiper-chaos-{seed}-"))
        lab = Lab.up(folder / "lab", HOSTS, namespaces=True)
        try:
            lab.share_kernels()
            outcome = run(lab, folder, seed)
        finally:
            lab.down()
        failed |= bool(outcome.wrong)
        print(json.dumps(asdict(outcome) | ({"folder": str(folder)} if outcome.wrong else {})), flush=True)
        if not outcome.wrong:
            shutil.rmtree(folder)
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
