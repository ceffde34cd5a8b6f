"""Start a kuiper job or a baseline, and let it run one step at a time."""

import json
import os
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path
from typing import Any

import yaml

from kuiper.kinds.training import KEEP_MEMORY

HERE = Path(__file__).parent
MODULES = [HERE / "gate.py", HERE / "noise.py"]
"""The modules that a job may name targets in."""
PATIENCE = 300.0
ENVIRONMENT = {
    **dict.fromkeys(("OMP_NUM_THREADS", "MKL_NUM_THREADS", "THP_MEM_ALLOC_ENABLE"), "1"),
    **KEEP_MEMORY,
    "GLOO_SOCKET_IFNAME": "lo",
}
"""Baselines get the thread and allocator settings that kuiper gives its own processes."""


class Contender:
    """Processes that wait at the gate before every step.

    Args:
        run_dir: of a job, whose other processes count for the memory too.

    Attributes:
        peak: the largest resident memory of any of them so far, in bytes.
    """

    def __init__(self, listener: socket.socket, processes: int, run_dir: Path | None = None) -> None:
        self._connections = [listener.accept()[0] for _ in range(processes)]
        for connection in self._connections:
            connection.settimeout(PATIENCE)
        self._pids = self._arrivals()
        self._pids += [json.loads(file.read_text())["pid"] for file in run_dir.glob("*/proc.json")] if run_dir else []
        self.peak = 0

    def step(self) -> float:
        """Run one step, and return its seconds."""
        begun = time.perf_counter()
        self._release()
        self._arrivals()
        return time.perf_counter() - begun

    def finish(self) -> None:
        """Run the last step and the final evaluation, and watch the memory until the processes end."""
        self._release()
        while peaks := [peak for peak in map(_peak_memory, self._pids) if peak]:
            self.peak = max(self.peak, *peaks)
            time.sleep(0.01)

    def _release(self) -> None:
        for connection in self._connections:
            connection.send(b".")

    def _arrivals(self) -> list[int]:
        return [int(connection.recv(16)) for connection in self._connections]


def _peak_memory(pid: int) -> int:
    with suppress(OSError, IndexError):
        return 1024 * int(Path(f"/proc/{pid}/status").read_text().split("VmHWM:")[1].split()[0])
    return 0


@contextmanager
def _gate(folder: Path, name: str) -> Iterator[tuple[str, socket.socket]]:
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind(str(folder / name))
        listener.listen()
        listener.settimeout(PATIENCE)
        yield str(folder / name), listener


@contextmanager
def job(folder: Path, name: str, conf: Mapping[str, Any], processes: int, checkout: Path) -> Iterator[Contender]:
    """Submit a job with the kuiper of a checkout; a simulation in one process if `processes` is 1."""
    with _gate(folder, name) as (path, listener):
        hosts = {"ps_ip": "localhost", "worker_ips": [f"localhost:{processes}"]}
        spec = {"job_name": name, "log_path": str(folder / "logs"), "allow": [each.stem for each in MODULES]}
        spec |= hosts if processes > 1 else {"mode": "simulate"}
        for each in (*MODULES, HERE / "groups"):
            with suppress(FileExistsError):
                (folder / each.name).symlink_to(each)
        file = folder / f"{name}.yml"
        schedule = {"gate": {"path": path, "has_observer": processes > 1}}
        file.write_text(yaml.safe_dump(spec | {"job_conf": {"pool": None, **conf, "schedule": schedule}}))
        manager = [sys.executable, str(checkout / "manager.py")]
        [submitted] = json.loads(subprocess.check_output([*manager, "submit", str(file), "--json", "-q"]))
        try:
            yield Contender(listener, processes, Path(submitted["run_dir"]))
            subprocess.run([*manager, "wait", submitted["run_id"]], check=True, capture_output=True)
        except BaseException:
            subprocess.run([*manager, "logs", submitted["run_id"]], check=False)
            subprocess.run([*manager, "stop", submitted["run_id"]], check=False)
            raise


@contextmanager
def programs(folder: Path, name: str, commands: Callable[[str], list[list[str]]]) -> Iterator[Contender]:
    """Start one process per command. `commands` is given the path of the gate."""
    with _gate(folder, name) as (path, listener):
        processes = [subprocess.Popen(command, env=os.environ | ENVIRONMENT) for command in commands(path)]
        try:
            yield Contender(listener, len(processes))
        finally:
            for process in processes:
                process.kill()
                process.wait()


def baseline(folder: Path, method: str, model: str, nodes: int, steps: int) -> AbstractContextManager[Contender]:
    """Start a program of baselines.py."""
    command = [sys.executable, "-Wignore", str(HERE / "baselines.py"), method, model, str(nodes), str(steps)]
    ranks = range(nodes if method == "ddp" else 1)
    return programs(folder, method, lambda path: [[*command, path, str(rank)] for rank in ranks])
