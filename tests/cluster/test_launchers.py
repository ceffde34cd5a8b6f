"""The laws of a job, one table over every launcher: whatever happens to it, states, exit codes and files are the same."""

from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from kuiper.agent import processes
from tests.cluster.jobs import nothing_left, status, submit
from tests.cluster.sites import Site
from tests.support import forked
from tests.support.faults import wait_for
from tests.support.jobs import manager, own_choice, trajectory, wait_over, write_spec

CONF = {"algorithm": "parameter_server", "aggregator": "average", "model": "softmax", "dataset": "digits", "num_workers": 4,
        "f": 2, "steps": 1_000_000, "eval_interval": 1000, "batch_size": 4, "schedule": "obedient", "checkpoint_interval": 5}
# A schedule that leaves the processor to others, until a file says what to do.
OBEDIENT = """
import time
from pathlib import Path

def obedient(step, steps):
    said = Path("{folder}/said")
    if not said.exists():
        time.sleep(0.05 if step < 40 else 0.3)
    assert not said.exists() or said.read_text() != "fail", "as it was told"
    return 1.0
"""
RUN = {"code.json", "config.yaml", "environment.json", "job.json", "spec.yml"}
PROCESS = {"exit.json", "heartbeat", "log", "metrics.jsonl", "proc.json"}
"""Files that every run has, and every process of one that began to train."""


class Trial:
    """A job of the table, on its launcher."""

    def __init__(self, site: Site, folder: Path, law: Law) -> None:
        self.site, self.folder, self.conf = site, folder, CONF | law.conf
        own_choice(folder, "schedule", "obedient", OBEDIENT.replace("{folder}", str(folder)))
        self.path = site.spec(folder, "job", self.conf, allow=["obedient"], limits={"grace": 5} | law.limits)

    def say(self, word: str) -> None:
        (self.folder / "said").write_text(word)

    def trains(self) -> None:
        self.site.trains(self.job)

    def begin(self) -> None:
        self.job = submit(self.path)
        self.trains()

    def stop(self) -> None:
        done = manager("stop", "job")
        assert done.returncode == 0, done.stderr
        nothing_left(self.job)

    def ends(self) -> None:
        """Wait until nothing of it is alive."""
        wait_for(lambda: not processes.marked(KUIPER_RUN=self.job["run_id"]))


def succeeds(trial: Trial) -> None:
    trial.say("go on")
    trial.job = submit(trial.path)


def fails(trial: Trial) -> None:
    trial.begin()
    trial.say("fail")


def times_out(trial: Trial) -> None:
    assert manager("submit", str(trial.path), "--follow").returncode == 100
    trial.job = status("job")


def is_submitted_twice_and_stopped(trial: Trial) -> None:
    trial.begin()
    again = manager("submit", str(trial.path))
    assert again.returncode == 5 and trial.job["run_id"] in again.stderr
    trial.stop()
    trial.stop()  # it is safe to repeat


def loses_a_process(trial: Trial) -> None:
    trial.begin()
    trial.site.kill(trial.job, "worker_1")
    wait_for((trial.site.folder(trial.job, "worker_1") / "exit.json").exists)
    trial.trains()
    trial.stop()


def loses_a_node(trial: Trial) -> None:
    trial.begin()
    trial.site.lose(trial.job, "worker_1")
    trial.trains()
    assert status("job")["state"] == "RUNNING"
    trial.stop()


def is_resumed(trial: Trial) -> None:
    """After the death of its server, to the bits of a job that was left alone."""
    trial.begin()
    trial.site.kill(trial.job, "ps")
    assert manager("wait", "job").returncode == 100
    trial.ends()
    trial.say("go on")
    resumed = manager("resume", "job")
    assert resumed.returncode == 0, resumed.stderr
    assert wait_over("job") == manager("collect", "job").returncode == 0
    whole = write_spec(trial.folder, "whole", trial.conf, 0, allow=["obedient"])
    assert trajectory(trial.job["run_dir"]) == trajectory(forked.follow(whole, simulate=True))


def meets_nobody(trial: Trial) -> None:
    """A running job goes on while its launcher does not answer, and a new one is refused."""
    if not trial.site.can_leave:
        pytest.skip("this machine is always there")
    trial.begin()
    wait_for(lambda: status("job")["state"] == "RUNNING")  # what was seen last is what is shown
    trial.site.leave()
    away = manager("status", "job", "--json")
    assert away.returncode == 104 and '"state": "RUNNING"' in away.stdout
    refused = manager("submit", str(trial.path), "-o", "job_name=other")
    assert refused.returncode == 4, refused.stderr
    trial.trains()
    trial.site.come_back()
    assert manager("status", "other").returncode == 102
    trial.stop()


@dataclass
class Law:
    """What happens to a job, and its end.

    Attributes:
        code: of `wait`.
        states: of the job, its server, its first worker and all others; those that are left out depend on the moment.
        begins: False if a process may end before it has trained: on a busy machine its time is over too early.
    """

    happens: Callable[[Trial], None]
    code: int
    states: str
    conf: dict[str, Any] = field(default_factory=dict)
    limits: dict[str, Any] = field(default_factory=dict)
    begins: bool = True


LAWS = [
    Law(succeeds, 0, "SUCCEEDED SUCCEEDED SUCCEEDED SUCCEEDED", {"steps": 10}),
    Law(fails, 100, "FAILED FAILED FAILED FAILED"),
    Law(times_out, 100, "FAILED FAILED", limits={"duration": "3s"}, begins=False),
    Law(is_submitted_twice_and_stopped, 103, "STOPPED STOPPED STOPPED STOPPED"),
    Law(loses_a_process, 103, "STOPPED STOPPED FAILED STOPPED"),
    Law(loses_a_node, 103, "STOPPED STOPPED LOST STOPPED"),
    Law(is_resumed, 0, "SUCCEEDED SUCCEEDED SUCCEEDED SUCCEEDED", {"steps": 120}),
    Law(meets_nobody, 103, "STOPPED STOPPED STOPPED STOPPED"),
]


@pytest.mark.parametrize("launcher", ["processes", "ssh", pytest.param("slurm", marks=pytest.mark.slurm)])
@pytest.mark.parametrize("law", LAWS, ids=lambda law: law.happens.__name__)
def test_laws(law: Law, site: Site, tmp_path: Path) -> None:
    trial = Trial(site, tmp_path, law)
    law.happens(trial)
    assert manager("wait", "job").returncode == law.code
    trial.ends()
    seen = status("job")
    states = " ".join([seen["state"], *(one["state"] for one in seen["processes"])])
    assert states.startswith(law.states) and len(seen["processes"]) == 1 + site.workers, seen
    assert not law.begins or set(states.split()[3:]) == {law.states.split()[-1]}, seen
    assert manager("collect", "job").returncode == 0
    run_dir = Path(seen["run_dir"])
    assert {path.name for path in run_dir.iterdir()} >= RUN
    for process, state in zip(("ps", "worker_1", "worker_2"), law.states.split()[1:], strict=False):
        lacking = PROCESS - {path.name for path in (run_dir / process).iterdir()}
        lacking -= set() if law.begins else {"heartbeat", "metrics.jsonl"}
        assert lacking == ({"exit.json"} if state == "LOST" else set()), process
