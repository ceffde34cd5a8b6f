"""Where the jobs of the table of laws run: one class for each launcher, all with the same methods."""

import json
import os
import signal
from contextlib import suppress
from pathlib import Path
from typing import Any

from kuiper.agent import processes
from kuiper.agent.files import read
from kuiper.record.metrics import read_metrics
from tests.cluster import jobs
from tests.cluster.lab import Lab
from tests.cluster.slurm_lab import SlurmLab
from tests.support.faults import kill_together, wait_for
from tests.support.jobs import write_spec


class Site:
    """Processes of this machine, a server and two workers."""

    can_leave = False
    workers = 2

    def spec(self, folder: Path, name: str, conf: dict[str, Any], **more: Any) -> Path:
        return write_spec(folder, name, conf, self.workers, **more)

    def folder(self, job: dict[str, Any], process: str) -> Path:
        """The folder of a process where it runs."""
        return Path(job["run_dir"], process)

    def step(self, job: dict[str, Any]) -> int:
        """The last step that the server has recorded."""
        path = self.folder(job, "ps") / "metrics.jsonl"
        recorded = read_metrics(path) if path.exists() else []
        return max((event["step"] for event in recorded if event["event"] == "step"), default=0)

    def trains(self, job: dict[str, Any]) -> None:
        """Wait until it has come some steps further."""
        before = self.step(job)
        wait_for(lambda: self.step(job) > before + 5)

    def kill(self, job: dict[str, Any], process: str) -> None:
        """Kill a process, but not its agent."""
        for who in processes.marked(KUIPER_RUN=job["run_id"], KUIPER_PROCESS=process):
            if b"supervise" not in Path(f"/proc/{who['pid']}/cmdline").read_bytes():
                os.kill(who["pid"], signal.SIGKILL)

    def lose(self, job: dict[str, Any], process: str) -> None:
        """Have the node of a process fail: what ran there is gone, and of another boot."""
        kill_together([who["pid"] for who in processes.marked(KUIPER_RUN=job["run_id"], KUIPER_PROCESS=process)])
        for name in ("agent.lock", "proc.json"):
            path = self.folder(job, process) / name
            path.write_text(json.dumps({**(read(str(path)) or {}), "boot_id": "another"}))


class Ssh(Site):
    """Three hosts of a lab."""

    can_leave = True

    def __init__(self, lab: Lab) -> None:
        self.lab = jobs.few(lab)

    def spec(self, folder: Path, name: str, conf: dict[str, Any], **more: Any) -> Path:
        return jobs.spec(self.lab, folder, name, conf, **more)

    def folder(self, job: dict[str, Any], process: str) -> Path:
        number = 0 if process == "ps" else int(process.removeprefix("worker_"))
        return jobs.there(self.lab.hosts[number], job, process)

    def leave(self) -> None:
        """Be out of reach."""
        for host in self.lab.hosts:
            host.stop()

    def come_back(self) -> None:
        for host in self.lab.hosts:
            host.start()


class Slurm(Site):
    """A server and four workers on five nodes of a Slurm cluster."""

    can_leave = True
    workers = 4

    def __init__(self, lab: SlurmLab) -> None:
        self.lab = lab

    def spec(self, folder: Path, name: str, conf: dict[str, Any], workers: int = workers, time: str = "", **more: Any) -> Path:
        options = {"workers": workers, **({"time": time} if time else {})}
        return write_spec(folder, name, conf, 0, ps_ip=[], launcher={"slurm": options}, **more)

    def lose(self, job: dict[str, Any], process: str) -> None:
        [node] = (one["host"] for one in jobs.status(job["run_id"])["processes"] if one["name"] == process)
        self.lab.fail(node)

    def processes(self) -> dict[int, str]:
        """Commands of all that lives on the nodes and is not Slurm's own, by pid; with a marker or without."""
        nodes = {os.readlink(f"/proc/{process.pid}/ns/uts") for name, process in self.lab.running.items()
                 if name in self.lab.nodes} - {os.readlink("/proc/self/ns/uts")}  # a node that boots has ours
        found = {}
        for pid in sorted(processes.pids()):
            with suppress(OSError):
                if os.readlink(f"/proc/{pid}/ns/uts") in nodes and b"SLURM_JOB_ID=" in processes.environ(pid):
                    found[pid] = jobs.cmdline(pid)
        return {pid: command for pid, command in found.items() if command}

    def leave(self) -> None:
        self.lab.stop_controller()

    def come_back(self) -> None:
        self.lab.start_controller()
