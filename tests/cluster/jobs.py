"""Jobs over ssh for these tests: written for a lab, submitted and asked about as a user would."""

import json
import subprocess
from pathlib import Path
from typing import Any

import yaml

from kuiper.agent import processes
from kuiper.record.metrics import read_metrics
from tests.cluster.lab import Lab
from tests.cluster.sshd import LabHost
from tests.support import fork_server
from tests.support.faults import wait_for
from tests.support.jobs import manager, only, own_choice

PACED = """
import time

def paced(step, steps):
    time.sleep(0.1)
    return 1.0
"""
"""The schedule of jobs that train for as long as a test needs: they leave the processor to others."""
HELD = """
import pathlib, time

def held(step, steps):
    while step >= int(pathlib.Path({limit!r}).read_text() or 0):
        time.sleep(0.05)
    return 1.0
"""
LONG = {"dataset": "digits", "model": "softmax", "algorithm": "parameter_server", "aggregator": "average",
        "num_workers": 6, "f": 2, "steps": 1_000_000, "eval_interval": 1000, "batch_size": 8, "schedule": "paced"}
"""Trains until it is stopped."""
SHORT = {**LONG, "steps": 6, "eval_interval": 2, "schedule": "constant", "join_timeout": 300}
SLEEPS = """
import time

time.sleep(987)
"""
"""The torch of jobs that need only be there."""


def few(lab: Lab, count: int = 3) -> Lab:
    """The first hosts of a lab: each process of a job takes more than a second to start."""
    return Lab(lab.folder, lab.hosts[:count], lab.switch)


def spec(lab: Lab, folder: Path, name: str, job_conf: dict[str, Any], **more: Any) -> Path:
    if job_conf.get("schedule") == "paced":
        own_choice(folder, "schedule", "paced", PACED)
        more.setdefault("allow", ["paced"])
    path = folder / f"{name}.yml"
    path.write_text(yaml.safe_dump(lab.spec(name, log_path=str(folder / "logs"), job_conf=job_conf, **more)))
    return path


def held(folder: Path) -> Path:
    """Make the schedule `held`, for jobs that may be late or early: they end no step after the one that this file names."""
    limit = folder / "limit"
    own_choice(folder, "schedule", "held", HELD.format(limit=str(limit)))
    return limit


def begin(*words: str, **pipes: Any) -> subprocess.Popen[Any]:
    """Begin a verb in a process of its own, forked; so are the processes of its jobs."""
    return subprocess.Popen([str(fork_server.python()), "manager.py", *words], **pipes)


def idle(folder: Path) -> str:
    """A setup command of jobs that need only be there: their processes never come further than to import torch."""
    torch = folder / "idle" / "torch" / "__init__.py"
    torch.parent.mkdir(parents=True, exist_ok=True)
    torch.write_text(SLEEPS)
    return f'test "$KUIPER_PROCESS" = survey || export PYTHONPATH="{folder}/idle:$PYTHONPATH"'


def submit(path: Path, *arguments: str) -> Any:
    """The job, or the jobs of several seeds."""
    done = manager("submit", str(path), "--json", *arguments)
    assert done.returncode == 0 and not done.stderr, done.stdout + done.stderr
    jobs = json.loads(done.stdout)
    return jobs[0] if len(jobs) == 1 else jobs


def status(name: str) -> dict[str, Any]:
    return only(manager("status", name, "--json"))


def there(host: LabHost, job: dict[str, Any], process: str) -> Path:
    """A process's folder on its host."""
    return host.path(Path(host.home, "kuiper", "runs", job["job_name"], job["run_id"], process))


def recorded(host: LabHost, job: dict[str, Any], kind: str) -> list[dict[str, Any]]:
    """What the server, on its host, has recorded."""
    path = there(host, job, "ps") / "metrics.jsonl"
    return [event for event in (read_metrics(path) if path.exists() else []) if event["event"] == kind]


def step(host: LabHost, job: dict[str, Any]) -> int:
    """The last step that the server has recorded."""
    return max((event["step"] for event in recorded(host, job, "step")), default=0)


def trains(host: LabHost, job: dict[str, Any], steps: int = 10, seconds: float = 150) -> None:
    """Wait until it has come some steps further."""
    before = step(host, job)
    wait_for(lambda: step(host, job) >= before + steps, seconds)


def asleep(job: dict[str, Any]) -> list[dict[str, Any]]:
    """What setup commands have left there: `sleep 987`. It may begin after a process counts as running."""
    found = processes.marked(KUIPER_RUN=job["run_id"])
    return [who for who in found if cmdline(who["pid"]).startswith("sleep 987")]


def cmdline(pid: int) -> str:
    """The command of a process, '' once it is gone."""
    try:
        return Path(f"/proc/{pid}/cmdline").read_bytes().replace(b"\0", b" ").decode()
    except OSError:
        return ""


def nothing_left(job: dict[str, Any]) -> None:
    assert not processes.marked(KUIPER_RUN=job["run_id"])
