"""No sequence of `scancel`, dead nodes, restarts and repeated stops leaves a process behind or a state that is not true.

Random sequences of real events. KUIPER_SEQUENCES=<first>-<last> chooses their seeds. A seed fixes the events and the
pauses, but not how far the job has come by then; what they have found is repeated exactly in test_slurm_faults.
"""

import json
import os
import random
import shutil
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from kuiper.agent import processes
from kuiper.cluster.runs.states import State
from tests.cluster.jobs import cmdline, status
from tests.cluster.sites import Slurm
from tests.cluster.slurm_lab import SlurmLab
from tests.support import fork_server, forked
from tests.support.jobs import ROOT, manager, only, own_choice, trajectory, write_spec

pytestmark = pytest.mark.slurm
FIRST, LAST = map(int, os.environ.get("KUIPER_SEQUENCES", "1-8").split("-"))
SEEDS = range(FIRST, LAST + 1)
CONF = {"algorithm": "parameter_server", "aggregator": "average", "model": "softmax", "dataset": "iris", "num_workers": 4,
        "steps": 300, "eval_interval": 50, "batch_size": 4, "schedule": "slow", "checkpoint_interval": 3,
        "engine": "sequential", "silence": 5, "join_timeout": 20}
SLOW = """
import os, time

def slow(step, steps):
    time.sleep(0 if os.path.exists({hurry!r}) else 0.1)
    return 1.0
"""
STRAYS = ["setsid -f sleep 987", "trap '' TERM HUP INT USR1; setsid -f sleep 987; trap - TERM HUP INT USR1"]
EVENTS = {
    "scancel": 2, "send_signal": 4, "time_limit": 5, "fail_node": 4, "heal": 1, "stop_controller": 1, "kill_controller": 1,
    "restart_controller": 2, "scontrol": 5, "kill": 6, "stop": 2, "kill_verb": 4, "two_verbs": 5, "resume": 1, "clean": 1,
}  # fmt: skip
"""Methods of `Sequence`, and their weights."""
ROUNDS = 4
SETTLES = 90
"""Seconds after which a job that is left alone trains or has ended."""


class Sequence:
    """One run, and what may happen to it. With an odd seed it goes on without a worker."""

    def __init__(self, lab: SlurmLab, folder: Path, seed: int) -> None:
        self.lab, self.site, self.folder, self.random = lab, Slurm(lab), folder, random.Random(seed)
        self.conf = CONF | {"f": 2 * (seed % 2)}
        own_choice(folder, "schedule", "slow", SLOW.format(hurry=str(folder / "hurry")))
        self.spec = self.site.spec(
            folder, "job", self.conf, workers=2, time="1h", allow=["slow"], limits={"grace": 2}, setup_commands=STRAYS)
        self.began = time.monotonic()
        self.crashed = False  # the script of a job that the controller has forgotten ends a moment after `stop`
        # Forked processes start at once, but Slurm neither signals nor suspends them.
        self.python = str(fork_server.python()) if seed % 3 else sys.executable

    def note(self, *words: object) -> None:
        print(f"{time.monotonic() - self.began:5.1f}", *words, flush=True)

    @property
    def run(self) -> dict[str, Any]:
        [record] = self.folder.glob("logs/job/*/job.json")
        return {"run_dir": record.parent, "run_id": record.parent.name}

    def jobs(self) -> dict[str, str]:
        """States of the jobs that have not ended, by number; none while the controller is away."""
        if "slurmctld" not in self.lab.running:
            return {}
        lines = [line.rpartition(" ")[0] for line in self.lab.run("squeue", "-h", "-o", "%i %T %j").splitlines()
                 if line.endswith(self.run["run_id"])]
        assert len(lines) <= 1, f"two jobs of one run: {lines}"
        return dict(line.split() for line in lines)

    def slurm(self, *words: str) -> None:
        for number, state in self.jobs().items():
            self.note(" ", *words, number, state)
            self.lab.run("timeout", "5", *words, number)  # a signal waits for the job to run

    def verbs(self, *verbs: str, killed_after: float | None = None, apart: float = 0.0) -> list[tuple[int, str]]:
        """Run verbs at the same time; return their exit codes and what they said."""
        words = {"submit": [str(self.spec)], "clean": ["--older-than", "1d", "--yes"]}
        begun, ends = [], []
        for verb in verbs:
            script = str(ROOT / "manager.py") if self.python == sys.executable else "manager.py"
            command = [self.python, script, verb, *words.get(verb, ["job"])]
            begun.append(subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True))
            time.sleep(apart)
        for verb, process in zip(verbs, begun, strict=True):
            if killed_after is not None:
                time.sleep(killed_after)
                process.kill()
            said = process.communicate(timeout=180)[0]
            self.note(" ", verb, process.returncode, repr(said[-200:]) if process.returncode else "")
            assert "Traceback" not in said and process.returncode != 1, said
            ends.append((process.returncode, said))
        if set(verbs) == {"stop"} and any(code == 0 for code, _ in ends):
            left = processes.marked(KUIPER_RUN=self.run["run_id"]) if self.crashed else self.site.processes()
            assert not self.jobs() and not left, "`stop` has left something"
        return ends

    def scancel(self) -> None:
        self.slurm("scancel")

    def send_signal(self) -> None:
        name = self.random.choice(["TERM", "KILL", "INT", "HUP", "USR1"])
        self.slurm("scancel", f"--signal={name}", *self.random.choice([[], ["--batch"], ["--full"]]))

    def time_limit(self) -> None:
        self.slurm("scancel", "--signal=USR1", "--batch")

    def scontrol(self) -> None:
        self.slurm("scontrol", self.random.choice(["requeue", "requeuehold", "suspend", "suspend", "resume", "hold"]))

    def fail_node(self) -> None:
        node = [node for node in self.lab.nodes if node in self.lab.running][self.random.choice([0, 0, 1])]
        self.note(" ", node)
        self.lab.fail(node)

    def heal(self) -> None:
        for node in set(self.lab.nodes) - set(self.lab.running):
            self.lab.heal(node)

    def stop_controller(self) -> None:
        if "slurmctld" in self.lab.running:
            self.lab.stop_controller()

    def kill_controller(self) -> None:
        if "slurmctld" in self.lab.running:
            self.lab.kill("slurmctld")
            self.crashed = True

    def restart_controller(self) -> None:
        self.random.choice([self.stop_controller, self.kill_controller])()
        self.lab.start_controller()

    def kill(self) -> None:
        kind = self.random.choice([" supervise ", " supervise ", " kuiper.run ", " slurm-task ", " batch ", "srun "])
        found = [pid for pid, command in self.site.processes().items()
                 if kind in command and command.startswith("srun ") == (kind == "srun ")]
        which = self.random.choice([0, 0, -1])
        with suppress(IndexError, ProcessLookupError):
            self.note(" ", kind, which, cmdline(found[which])[-12:])
            os.kill(found[which], signal.SIGKILL)

    def stop(self) -> None:
        self.verbs("stop")

    def resume(self) -> None:
        self.verbs("resume")

    def clean(self) -> None:
        self.verbs("clean")

    def kill_verb(self) -> None:
        self.verbs(self.random.choice(["stop", "stop", "resume"]), killed_after=self.random.uniform(0.1, 1.0))

    def two_verbs(self) -> None:
        pair = self.random.choice(["stop stop", "stop stop", "stop resume", "resume stop", "resume resume"])
        self.verbs(*pair.split(), apart=self.random.uniform(0.0, 0.3))

    def settle(self) -> State:
        """Let the job run, and wait until it trains or nothing is left of it; its state must say the same."""
        if "slurmctld" not in self.lab.running:
            self.lab.start_controller()
        deadline, step, idle = time.monotonic() + SETTLES, self.site.step(self.run), 0
        while True:
            jobs, seen = self.jobs(), status("job")
            state, now = State(seen["state"]), self.site.step(self.run)
            step = min(step, now)
            trains = list(jobs.values()) == ["RUNNING"] and now > step + 5
            if (trains and state is State.RUNNING) or (state.final and not jobs and not self.site.processes()):
                self.note("settled:", state, now, seen["reason"][:150])
                return state
            assert time.monotonic() < deadline, f"{state}, trains: {trains}, {jobs}, {self.site.processes()}"
            idle = idle + 1 if "RUNNING" in jobs.values() and (state.final or not self.site.processes()) else 0
            if self.crashed and idle > 10:  # the controller has forgotten that the job has ended, or is suspended
                self.stop()
            if "SUSPENDED" in jobs.values():
                self.slurm("scontrol", "resume")
            if "PENDING" in jobs.values():
                self.heal()
                self.slurm("scontrol", "release")
                self.lab.run("scontrol", "update", f"JobId={min(jobs)}", "StartTime=now+2")
                time.sleep(3)
            time.sleep(0.5)

    def round(self, last: bool) -> None:
        """Some events while the job waits, starts, trains or, in the last round, ends."""
        self.heal()
        how, pause = self.random.choice(["resume", "resume resume", "resume status", "killed"]), self.random.random()
        if State(status("job")["state"]).final:
            if how == "killed":
                self.verbs("resume", killed_after=pause)
            self.verbs(*how.replace("killed", "resume").split(), apart=pause / 5)
        if self.random.random() < 0.6:
            self.settle()
        if last:
            (self.folder / "hurry").touch()
        for event in self.random.choices(list(EVENTS), list(EVENTS.values()), k=self.random.randint(2, 3)):
            time.sleep(self.random.choice([0.0, 0.1, 0.5, 1.0, 2.5]))
            self.note(event)
            getattr(self, event)()
        self.settle()

    def finish(self) -> None:
        """Stop the run and resume it to its end."""
        self.heal()
        assert self.verbs("stop")[0][0] == 0
        if self.crashed:
            self.lab.skip_used_numbers()
        if self.settle() is not State.SUCCEEDED:
            [(code, said)] = self.verbs("resume")
            if "without a checkpoint" in said or "submit the job again" in said:  # it was hit that early
                return
            assert code == 0, said
            assert only(manager("wait", "job", "--json", "--timeout", "120s"))["state"] == self.settle() == "SUCCEEDED"
        if not self.conf["f"]:
            whole = forked.follow(write_spec(self.folder, "whole", self.conf, 0, allow=["slow"]), simulate=True)
            assert trajectory(self.run["run_dir"]) == trajectory(whole)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_random_sequence(seed: int, slurm: SlurmLab, tmp_path: Path) -> None:
    sequence = Sequence(slurm, tmp_path, seed)
    try:
        sequence.verbs("submit", killed_after=sequence.random.choice([None, sequence.random.uniform(0.3, 2.0)]))
        if not json.loads(manager("list", "--json").stdout):
            sequence.verbs("submit")
        for left in reversed(range(ROUNDS)):
            sequence.round(last=not left)
        sequence.finish()
        for log in [*tmp_path.glob("logs/job/*/slurm.log"), *tmp_path.glob("logs/job/*/*/log")]:
            said = log.read_text()  # INT may reach a python that is just starting
            assert not ("/remote/" in said or "/kuiper/agent/" in said) or "KeyboardInterrupt" in said, f"a traceback of an agent in {log}"
    except AssertionError as error:
        sequence.note(str(error)[:1500])
        shutil.copy(slurm.folder / "slurmctld.log", tmp_path)
        raise
    finally:
        for pid in sequence.site.processes():  # or the next sequence would find them
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
