"""A job spec as it was read: one dataclass, what it says of hosts, and the jobs that it asks for."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path
from typing import Any

from kuiper.files.user_paths import expanded
from kuiper.spec.address import Address
from kuiper.spec.hostnames import LOCAL
from kuiper.spec.schema import LENGTHS
from kuiper.spec.source import ARGUMENT, Document
from kuiper.spec.study import Cell, Study, laid


@dataclass(frozen=True)
class Worker:
    """One entry of worker_ips or ps_ip: processes on one host.

    Attributes:
        gpus: one device index per process; empty: all on the CPU.
        port: of sshd; None: the default.
        python: interpreter there; None: the submitter's own.
    """

    host: str
    processes: int = 1
    gpus: tuple[int, ...] = ()
    port: int | None = None
    python: str | None = None


@dataclass(frozen=True)
class Limits:
    """Seconds: the longest run (None: no limit), and the wait between TERM and KILL."""

    duration: float | None = None
    grace: float = 30.0


@dataclass(frozen=True)
class Environment:
    """Options of the virtual environments on the hosts; see `schema.ENVIRONMENT`.

    Attributes:
        mode: "auto": build one where it is missing; "none": never use one; "": use one that `setup` has built.
        requirements: the user's, with requirements files expanded.
    """

    mode: str = ""
    requirements: tuple[str, ...] = ()
    torch: str = "auto"
    torch_index: str | None = None
    download: str = "auto"


@dataclass(frozen=True)
class Spec:
    """A job as the spec describes it, or a study of many.

    Attributes:
        data: paths to copy, each absolute or below `~`, so that it names the source here and the copy on a host.
        launcher: name of the batch scheduler that runs the processes -> its options; {}: our own agents do.
        launcher_class: FILE:CLASS of a launcher that is the user's own; "" otherwise.
        job_conf: a mapping whose keys may be dotted; later ones win.
        study: the comparison that it asks for; None for a single job.
        skip: names of cells that need no job.
        cell: of a study that this is the job of; None for a job by itself.
        runs_on: host and device of a simulation; None: this machine.
        notes: what the user should know of how the file was read, a line each.
        host_files: contents of the files that were given for "servers" and "workers".
        smoke_test: whether it only tries that all of it works, with two steps or rounds.
    """

    path: Path
    job_name: str = ""
    ps_ip: list[Worker] = field(default_factory=list)
    worker_ips: list[Worker] = field(default_factory=list)
    exp_path: str = ""
    log_path: str = ""
    auth: dict[str, str] = field(default_factory=dict)
    setup_commands: list[str] = field(default_factory=list)
    secrets: list[str] = field(default_factory=list)
    limits: Limits = Limits()
    on_failure: dict[str, int] = field(default_factory=dict)
    allow: list[str] = field(default_factory=list)
    mode: str = "cluster"
    launcher: dict[str, dict[str, Any]] = field(default_factory=dict)
    launcher_class: str = ""
    job_conf: dict[str, Any] = field(default_factory=dict)
    study: Study | None = None
    skip: frozenset[str] = frozenset()
    cell: Cell | None = None
    runs_on: Worker | None = None
    document: Document = field(default_factory=lambda: Document("", {}), repr=False, compare=False)
    notes: list[str] = field(default_factory=list, compare=False)
    host_files: dict[str, bytes] = field(default_factory=dict, repr=False, compare=False)
    smoke_test: bool = False
    environment: Environment = Environment()
    data: tuple[str, ...] = ()

    def location(self, *path: str | int) -> str:
        """Return the location of a key, "conf.yml:12", or of what encloses it."""
        return self.document.location(*path)

    def missing(self, group: str, choice: str, parameter: str) -> tuple[str, str]:
        """Return the name of a parameter that is not set, and what to write, in the words of the file."""
        word = self.document.words.get(f"{group}.{parameter}")
        if word:
            return f"job_conf.{word}", f"write `{word}: ...`"
        return f"job_conf.{group}.{parameter}", f"write `{group}: {{{choice}: {{{parameter}: ...}}}}`"

    def each(self) -> list[Spec]:
        """Return a spec for each cell of the study, `NAME/seed=1`, `NAME/seed=2`, ...; this one where there is none."""
        return self._each

    @cached_property
    def _each(self) -> list[Spec]:
        if self.study is None:
            return [self]
        cells = [self._of(cell) for cell in self.study.cells if cell.name not in self.skip]
        if not self.study.on_workers:
            return cells
        places = [
            replace(entry, processes=1, gpus=entry.gpus[index : index + 1])
            for index in range(max(entry.processes for entry in self.worker_ips))
            for entry in self.worker_ips
            if index < entry.processes
        ]
        return [replace(cell, runs_on=places[index % len(places)]) for index, cell in enumerate(cells)]

    def without(self, cells: Collection[str]) -> Spec:
        """Return the spec without the jobs of some cells, which still belong to its study."""
        return replace(self, skip=frozenset(cells))

    def _of(self, cell: Cell) -> Spec:
        """Return the spec of one cell, in which errors name the line of its values in the study."""
        moved = {
            ("job_conf", key, *path[len(origin) :]): location
            for key, origin in cell.origin.items()
            for path, location in self.document.locations.items()
            if path[: len(origin)] == origin
        }
        kept = {  # as in Hydra, `-m optimizer=sgd,adam optimizer.lr=0.1` sets the rate of both
            key: value
            for key, value in self.job_conf.items()
            if any(f"{key}.".startswith(f"{axis}.") for axis in cell.settings)
            if self.location("job_conf", key).startswith(ARGUMENT)
        }
        return replace(
            self,
            job_name=f"{self.job_name}/{cell.name}",
            job_conf=laid(self.job_conf, kept | cell.settings),
            document=replace(self.document, locations=self.document.locations | moved),
            study=None,
            cell=cell,
        )

    def smoke(self) -> Spec:
        """With a length of two steps or rounds instead of its own."""
        conf = {key: value for key, value in self.job_conf.items() if key not in LENGTHS}
        lengths = [key for key in LENGTHS if self.job_conf.get(key) is not None]
        if len(lengths) == 1:  # if not, composing says what is wrong
            conf["rounds" if lengths == ["rounds"] else "steps"] = 2
        return replace(self, job_conf=conf, smoke_test=True)

    @property
    def here(self) -> Address:
        """The address of this machine for processes of this spec."""
        return Address(LOCAL, launcher=next(iter(self.launcher), ""))

    def address(self, host: str, **known: str) -> Address:
        """Return the address of a host of this spec; `known` overrides parts of it."""
        entries = [entry for entry in (*self.ps_ip, *self.worker_ips) if entry.host == host]
        said = {
            name: value
            for name in ("port", "python")
            for value in [next((getattr(entry, name) for entry in entries if getattr(entry, name)), None)]
            if value
        }
        key = self.auth.get("ssh_private_key")
        login = {"user": self.auth.get("ssh_user") or None, "key": expanded(key) if key else None}
        return Address(host, **{**login, **said, "launcher": next(iter(self.launcher), ""), **known})

    def python_of(self, host: str) -> str | None:
        """The interpreter that the spec gives for a host, None if it does not."""
        entries = (*self.ps_ip, *self.worker_ips)
        return next((entry.python for entry in entries if entry.host == host and entry.python), None)
