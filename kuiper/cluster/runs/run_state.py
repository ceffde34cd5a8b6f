"""Read the records and checkpoints of a run from its hosts, or from a run directory, without changing them."""

import json
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import Any

from kuiper.agent.fetch import HELD, HISTORY, is_intact_state
from kuiper.agent.protocol import SKIPPED
from kuiper.cluster.files import write_bytes
from kuiper.cluster.hosts.connect import connect
from kuiper.cluster.hosts.host import Host
from kuiper.cluster.runs.checkpoint_files import checkpoint_name, header_of, is_intact, states_of, stored_steps
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.states import parse_events
from kuiper.errors import Unreachable
from kuiper.spec.address import Address
from kuiper.spec.hostnames import LOCAL
from kuiper.spec.placement import FIRST

PARENT = "parent"
"""The folder in a fork's run directory with the state that it starts from."""


class RunState:
    """The files of a run's processes. Those of an unreachable host are read from the copies in `run_dir`.

    Args:
        job: the run's ledger record; None reads only `run_dir`.

    Attributes:
        folders: the host and folder of each process, by its name.
        unreachable: the hosts that did not answer.
        is_held: True to read the checkpoints that `holding_checkpoints` has linked.
    """

    def __init__(self, run_dir: Path, job: Job | None = None) -> None:
        self.run_dir = run_dir
        here = connect(Address(LOCAL))
        names = [process.name for process in job.processes] if job else [path.name for path in run_dir.glob("*/")]
        self.folders: dict[str, tuple[Host, Path]] = {name: (here, run_dir / name) for name in (FIRST, *names)}
        self.unreachable: set[str] = set()
        self.is_held = False
        for process in job.processes if job else ():
            try:
                if job and process.host not in self.unreachable:
                    (host := job.host(process)).reach()
                    self.folders[process.name] = host, job.at(process).folder
            except Unreachable:
                self.unreachable.add(process.host)

    def read(self, name: str, process: str = FIRST) -> bytes:
        """Return a file of a process; b"" if it has none."""
        host, folder = self.folders[process]
        return host.get(folder / name) if host.exists(folder / name) else b""

    def json(self, name: str, process: str = FIRST) -> dict[str, Any]:
        """Return a JSON file of a process; {} if it is missing or damaged."""
        with suppress(ValueError):
            return dict(json.loads(self.read(name, process)))
        return {}

    @cached_property
    def _metrics(self) -> bytes:
        return self.read("metrics.jsonl")

    @cached_property
    def record(self) -> list[dict[str, Any]]:
        """The events of the first process."""
        return parse_events(self._metrics.decode(errors="replace"))

    def events(self, kind: str) -> list[dict[str, Any]]:
        """Return those of one kind."""
        return [event for event in self.record if event.get("event") == kind]

    def steps(self, process: str = FIRST) -> list[int]:
        """Return the steps of a process's checkpoints, the newest first."""
        host, folder = self.folders[process]
        return sorted(stored_steps(folder / HELD if self.is_held else folder, host), reverse=True)

    def why_skipped(self) -> str:
        """Return why a process has not written its last default checkpoint; "" if none has skipped it."""
        return next(filter(None, (self.json(SKIPPED, process).get("reason", "") for process in self.folders)), "")

    def copy_checkpoint(self, latest: float, config: dict[str, Any], folder: Path) -> int:
        """Copy the newest checkpoint up to step `latest` that is intact at every process which had a part in it.

        Returns:
            Its step, or 0 if there is none.
        """
        steps = {process: self.steps(process) for process in self.folders}
        others = [process for process in config["processes"][1:] if process["name"] in self.folders]
        for step in (step for step in steps[FIRST] if step <= latest):
            if not (first := self._intact(FIRST, step, folder)):
                continue
            header = header_of(first)["values"]["serve"]
            stateful = header.get("stateful", any(steps[process["name"]] for process in others))
            found = {FIRST: first}
            for process in config["processes"][1:]:
                name, has_state = process["name"], stateful or process.get("role") == "server"
                took_part = has_state and not set(process["nodes"]).isdisjoint(header["present"])
                usable = [each for each in steps.get(name, ()) if each == step or (each < step and not took_part)]
                if data := next(filter(None, (self._intact(name, each, folder) for each in usable)), b""):
                    found[name] = data
                elif took_part:
                    break
            else:
                for name, data in found.items():
                    write_bytes(folder / f"{name}.checkpoint", data)
                needed = {folder / Path(name).name for data in found.values() for name in states_of(data)}
                for unused in set(folder.glob("*.state")) - needed:
                    unused.unlink()
                write_bytes(folder / "evaluations.jsonl", self.read(HISTORY))
                write_bytes(folder / "metrics.jsonl", self._metrics)
                return step
        return 0

    def _intact(self, process: str, step: int, folder: Path) -> bytes:
        """Return a checkpoint, and copy its state files to a folder; b"" if any of them is damaged."""
        prefix = f"{HELD}/" if self.is_held else ""
        if not is_intact(data := self.read(prefix + checkpoint_name(step), process)):
            return b""
        for name in states_of(data):
            if not (copy := folder / Path(name).name).exists():
                write_bytes(copy, self.read(prefix + name, process))
            if not is_intact_state(str(copy)):
                return b""
        return data
