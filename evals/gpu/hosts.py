"""The hosts of the checks: those of a user's spec, or this machine. Jobs reach them through `submit`."""

import json
import os
import re
import shutil
import subprocess
import sys
from collections import Counter
from dataclasses import asdict
from pathlib import Path
from typing import Any

import torch
import yaml

from evals.gpu import own_objects, plain_loop
from evals.gpu.session import Session
from kuiper.agent.files import expanded, user_name
from kuiper.config.load import load
from kuiper.errors import UsageError
from kuiper.spec.hostnames import LOCAL
from kuiper.spec.job import Spec, Worker

ROOT = Path(__file__).parents[2]
KEPT = ("ps_ip", "worker_ips", "launcher", "auth", "exp_path", "setup_commands", "secrets", "environment")
"""Keys of a spec that say how to reach its hosts and start Python there."""
DATA = "~/.cache/kuiper/gpu-check"
"""Folder of the random images and the tiny model. Compute nodes share homes, and seldom their /tmp."""
STOP_SECONDS = 120


def read_spec(path: Path) -> Spec:
    """Read a user's spec.

    Raises:
        KuiperError: it is invalid, or has no server and workers.
    """
    spec = load(path)
    if not (spec.ps_ip and spec.worker_ips):
        raise UsageError(f"{path} has no hosts for a server and workers", "give a spec with `mode: cluster` and hosts")
    return spec


def private_texts(spec: Spec | None) -> dict[str, str]:
    """Return the names and secrets that an error message may contain, each with its replacement."""
    names = [name for name in os.environ if re.search("TOKEN|SECRET|PASSWORD|KEY", name) and len(os.environ[name]) > 7]
    texts = {user_name(): "USER", str(Path.home()): "~", os.uname().nodename: "HOST"}
    if spec:
        names += spec.secrets
        texts |= {entry.host: "HOST" for entry in (*spec.ps_ip, *spec.worker_ips) if entry.host != LOCAL}
        texts |= dict.fromkeys(spec.auth.values(), "LOGIN")
        for line in spec.setup_commands:
            texts |= dict.fromkeys([line, *re.findall(r"""=["']?([^\s"']{8,})""", line)], "SETUP")
    texts |= {os.environ.get(name, ""): f"${name}" for name in names}
    return {text: replacement for text, replacement in texts.items() if len(text) > 1}


class Hosts:
    """Runs jobs on the hosts of a spec. Without a spec, this machine has a worker per GPU, and at least two.

    Attributes:
        workers: number of worker processes.
        data: the folder that is copied to the hosts, as a spec names it.
        found: environment.json of each process of the first job, by name.
    """

    def __init__(self, session: Session, folder: Path, spec: Spec | None) -> None:
        self._session, self._folder, self.spec = session, folder / "jobs", spec
        self._folder.mkdir()
        for module in (plain_loop, own_objects):
            shutil.copy(module.__file__, self._folder)
        self._variables = dict(os.environ)
        self._keys: dict[str, Any] = {"allow": ["plain_loop", "own_objects"]}
        if spec is None:
            self.workers = max(2, torch.cuda.device_count() if session.device == "cuda" else 0)
            self.data = str(folder / "data")
            self._keys |= {"ps_ip": LOCAL, "worker_ips": [f"{LOCAL}:{self.workers}"], "log_path": str(folder / "logs")}
            self._variables["XDG_STATE_HOME"] = str(folder / "state")
        else:
            self.workers, self.data = sum(entry.processes for entry in spec.worker_ips), DATA
            self._take(spec)
        os.makedirs(expanded(self.data), exist_ok=True)
        self.found: dict[str, dict[str, Any]] = {}

    def _take(self, spec: Spec) -> None:
        self._keys |= {key: value for key, value in spec.document.data.items() if key in KEPT}
        self._keys |= {"log_path": os.path.abspath(spec.log_path), "data": [DATA]}
        if spec.environment.requirements:
            self._keys["requirements"] = list(spec.environment.requirements)
        [(name, options)] = self._keys.get("launcher", {}).items() or [("", None)]
        if name:  # one server; `login` is kept as it was written
            self._keys["launcher"] = {name: {**(options or {}), "servers": 1}}
        else:
            self._keys["ps_ip"] = [_entry(spec.ps_ip[0], 1, spec.ps_ip[0].gpus[:1])]
        if spec.launcher_class:
            module = Path(spec.launcher_class.rpartition(":")[0])
            shutil.copy(module, self._folder)
            shutil.copytree(spec.path.parent / "groups/launcher", self._folder / "groups/launcher")
            self._keys["allow"].append(module.stem)

    def run(self, name: str, job_conf: dict[str, Any], **keys: Any) -> Path:
        """Run a job to its end, and return its run directory on this machine.

        Raises:
            RuntimeError: it did not succeed.
        """
        name, path = f"gpu-check-{name}", self._folder / f"{name}.yml"
        path.write_text(yaml.safe_dump({"job_name": name, **self._keys, **keys, "job_conf": job_conf}))
        try:
            done = self._manager("submit", str(path), "--follow", "--json")
        except subprocess.TimeoutExpired, TimeoutError, KeyboardInterrupt:  # the job outlives its submit
            self._manager("stop", name, seconds=STOP_SECONDS)
            raise
        answer = json.loads(done.stdout or "{}")
        if not isinstance(answer, list) or not answer:
            raise RuntimeError(f"submit exits with {done.returncode}: {' '.join(done.stderr.split())}")
        [job] = answer
        collected = self._manager("collect", job["run_id"]) if self.spec else done
        run_dir = Path(job["run_dir"])
        found = environments(run_dir)
        self.found = self.found or found
        self._session.private |= {each["hostname"]: "HOST" for each in found.values()}
        if done.returncode or collected.returncode:
            reason = job["reason"] if done.returncode else collected.stderr
            raise RuntimeError(f"{name} is {job['state']}: {' '.join(str(reason).split())}")
        return run_dir

    def _manager(self, *words: str, seconds: float = 0) -> subprocess.CompletedProcess[str]:
        command, timeout = [sys.executable, "manager.py", *words], seconds or max(self._session.left(), 1)
        return subprocess.run(command, cwd=ROOT, env=self._variables, capture_output=True, text=True, timeout=timeout)

    def one_worker_per_gpu(self) -> tuple[int, dict[str, Any]]:
        """Return the number of GPUs that the first job's workers had, and the keys that put one worker on each."""
        gpus = [_gpu(self.found[f"worker_{number + 1}"]) for number in range(self.workers)]
        if self.spec and self.spec.launcher:  # Under a scheduler's cgroups, every process sees its GPU as number 0.
            return (self.workers if all(gpus) else 0), {}
        entries, seen = [], {None}
        for entry in self.spec.worker_ips if self.spec else [Worker(LOCAL, self.workers)]:
            own, gpus = gpus[: entry.processes], gpus[entry.processes :]
            new = [index for index, gpu in enumerate(own) if gpu not in seen and gpu not in own[:index]]
            seen |= set(own)
            if new:
                entries.append(_entry(entry, len(new), [entry.gpus[index] for index in new] if entry.gpus else []))
        return len(seen) - 1, {"worker_ips": entries}

    def describe(self, drivers: dict[str, str | None]) -> list[str]:
        """Return a table of the devices and versions of the first job's processes. Hosts get numbers."""
        hosts = list(dict.fromkeys(each["hostname"] for each in self.found.values()))
        rows = Counter[tuple[Any, ...]]()
        for name, each in self.found.items():
            gpu, packages = each.get("gpu", {}), each["packages"]
            place = hosts.index(each["hostname"]) + 1, "server" if name == "ps" else "worker", each["device"]
            versions = packages["torch"], gpu.get("cuda"), gpu.get("cudnn"), each["python"], each["platform"]
            rows[*place, gpu.get("capability"), drivers.get(each["hostname"]), *versions] += 1
        return [
            "| host | role | device | capability | driver | torch | CUDA | cuDNN | Python | system | processes |",
            "|---" * 11 + "|",
            *(f"| {' | '.join(str(cell or '-') for cell in (*row, count))} |" for row, count in rows.items()),
        ]


def environments(run_dir: Path) -> dict[str, dict[str, Any]]:
    """Return environment.json of the server and of each worker that has written one."""
    files = {"ps": run_dir / "environment.json"} | {f.parent.name: f for f in run_dir.glob("worker_*/environment.json")}
    return {name: json.loads(file.read_text()) for name, file in sorted(files.items()) if file.exists()}


def _gpu(environment: dict[str, Any]) -> tuple[str, str] | None:
    """Return the host and the GPU of a process, as an index or a UUID; None if it had none."""
    if "gpu" not in environment:
        return None
    mask, index = environment["variables"].get("CUDA_VISIBLE_DEVICES"), environment["gpu"]["index"]
    return environment["hostname"], mask.split(",")[index].strip() if mask else str(index)


def _entry(worker: Worker, processes: int, gpus: Any) -> dict[str, Any]:
    """Return an entry of ps_ip or worker_ips with other processes on the same host."""
    entry = asdict(worker) | {"processes": processes, "gpus": list(gpus)}
    return {key: value for key, value in entry.items() if value}
