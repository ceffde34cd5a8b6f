"""`Spec`: the declarations of the top-level keys, and a spec after it has been read."""

import re
import shlex
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path
from typing import Any, Literal

from kuiper.files.user_paths import expanded
from kuiper.results.display_names import METHOD
from kuiper.spec.address import PACKED, Address
from kuiper.spec.hostnames import LOCAL
from kuiper.spec.job_conf import LENGTHS
from kuiper.spec.key import A_PATH, IDENTIFIER, PATH, WORD, Key, Seconds, declare
from kuiper.spec.source import ARGUMENT, Document
from kuiper.spec.study import KEEPS_PARAMETERS, Cell, Study, combined, laid


@dataclass(frozen=True)
class Worker:
    """One entry of worker_ips or ps_ip: processes on one host.

    Attributes:
        gpus: one device index per process; empty if all run on the CPU.
        port: the port of sshd; None for the default.
        python: the interpreter on the host; None for the submitter's.
    """

    host: str
    processes: int = 1
    gpus: tuple[int, ...] = ()
    port: int | None = None
    python: str | None = None


@dataclass(frozen=True)
class Limits:
    """The keys of `limits`."""

    duration: Seconds | None = declare("stop the run after this time", above=0, identity=False)
    grace: Seconds = declare(
        "time between asking a process to end and killing it; unless it is set, saving finished rounds may take longer",
        default=30.0,
        low=0,
        identity=False,
    )


@dataclass(frozen=True)
class Recover:
    """The keys of `recover`."""

    spares: list[Worker] = declare("hosts that replace dead or failing ones, written as in worker_ips", default=[])
    every: Seconds | None = declare(
        "time between checkpoints, longer if they would cost over 2%; empty: automatic, or by checkpoint_interval",
        above=0,
    )
    attempts: int = declare("restarts in a row without a new checkpoint", default=5, low=1, high=1000)


@dataclass(frozen=True, kw_only=True)
class Environment:
    """The keys of `environment`, which configure the virtual environments on the hosts.

    Attributes:
        mode: "auto" builds one where it is missing, "none" never uses one, "" uses one that `setup` has built.
        requirements: the spec's `requirements`, with requirements files expanded.
    """

    torch: str = declare(
        "build of PyTorch; auto: by each host's NVIDIA driver and GPUs; default: that of the package index",
        default="auto",
        pattern=r"auto|default|cpu|cu\d{3}",
        shape="auto, default, cpu, or a CUDA build such as cu126",
        identity=False,
    )
    torch_index: str | None = declare(
        "mirror of PyTorch's package index, with one folder per build; empty: PyTorch's own",
        pattern=rf"(https?|file)://{WORD}",
        shape="a URL",
        identity=False,
    )
    download: Literal["auto", "host", "submitter"] = declare(
        "machine that downloads packages; auto: the host, or the submitter if the host has no access",
        default="auto",
        identity=False,
    )
    mode: str = ""
    requirements: tuple[str, ...] = ()


_AUTH = {
    "ssh_user": Key("text", "user on the hosts", identity=False),
    "ssh_private_key": Key(
        "text", "path of the private key on this machine", pattern=rf"({PATH})?", shape=A_PATH, identity=False
    ),
}
_ON_FAILURE = {
    "tolerate": Key(
        "int",
        "worker processes that may be down at once; empty: as many as leave n - f nodes (gossip: all but one)",
        low=0,
    ),
    "retry": Key(
        "int",
        "maximum restarts of each failed process; with checkpoints, ps restarts too, and a Slurm job is requeued",
        default=0,
        low=0,
        high=1000,
    ),
    "hang": Key(
        "seconds",
        "kill a process that is suspended or stuck for this long; it then counts as lost. Empty: never",
        above=0,
        identity=False,
    ),
}


@dataclass(frozen=True, kw_only=True)
class Spec:
    """One job, or a study of many. Each field that calls `declare` is a top-level key.

    Attributes:
        launcher: the name of the batch scheduler mapped to its options; {} if kuiper's agents start the processes.
        data: each path is absolute or below `~`, so it names both the source here and the copy on a host.
        job_conf: as written. Keys may be dotted, and later ones win.
        varied: for the job of a method with its own script, the axes on which that method has several values.
        launcher_class: FILE:CLASS of the user's own launcher; "" otherwise.
        skip: names of the study's cells that need no job.
        cell: the cell of a study that this job runs; None for a single job.
        runs_on: the host and device of a simulation; None for this machine.
        notes: lines that tell the user how the file was interpreted.
        host_files: contents of the host files for "servers" and "workers".
        smoke_test: True if the job was shortened to two steps or rounds.
        parent: of a fork, what config.yaml records as `job.parent`.
        variants: if the study sweeps files such as `+experiment=a,b`, the spec with each (folder, file) selected.
            A sweep over a key of Kuiper's has a variant for each (key, value).
        translation: those of the notes that say how a file in Kuiper's format was read.
    """

    job_name: str = declare(
        "job name; names the run directory and is the JOB argument of commands",
        required=True,
        pattern=r"(?!.*\.\.)[A-Za-z0-9][A-Za-z0-9._-]{0,99}",
        shape="1 to 100 letters, digits, '.', '_' or '-', beginning with a letter or digit, without '..'",
        identity=False,
    )
    ps_ip: list[Worker] = declare(
        "host of the server (the observer in a peer-to-peer job); a list for several servers", default=[]
    )
    worker_ips: list[Worker] = declare("worker hosts: host:n, host:[a,b] or a mapping", default=[])
    launcher: dict[str, dict[str, Any]] = declare(
        "batch scheduler, {slurm: {...}} or a custom one; replaces ps_ip and worker_ips", default={}, identity=False
    )
    exp_path: str = declare(
        "folder for code and runs on remote hosts", default="~/kuiper", pattern=PATH, shape=A_PATH, identity=False
    )
    log_path: str = declare(
        "folder for run directories on this machine", default="logs", pattern=PATH, shape=A_PATH, identity=False
    )
    auth: dict[str, str] = declare("ssh_user and ssh_private_key", default={}, keys=_AUTH)
    setup_commands: list[str] = declare("a shell command, or a list of them, to run before Python starts", default=[])
    environment: Environment = declare(
        "auto, or a mapping of options: build a virtual environment on each host; none: never use one",
        literals=("auto", "none"),
    )
    requirements: list[str] = declare(
        "additional packages for that environment: pip requirements, or requirements files (*.txt)", default=[]
    )
    data: tuple[str, ...] = declare(
        "folders or files that jobs share and that are copied to the hosts",
        default=[],
        pattern=PATH,
        shape="paths",
        identity=False,
    )
    ignore: list[str] = declare(
        "folders or files that are left out of a job's copy of the project",
        default=[],
        pattern=r"[^*?]+",
        shape="paths from the spec's folder, without wildcards",
        identity=False,
    )
    secrets: list[str] = declare(
        "environment variables to pass from your shell to the processes",
        default=[],
        pattern=IDENTIFIER,
        shape="names of environment variables, never their values",
        identity=False,
    )
    wait_for_gpus: bool = declare(
        "queue a job until GPUs have room for it and no other user; false starts it anyway",
        default=True,
        identity=False,
    )
    limits: Limits = declare("duration and grace", default={})
    recover: Recover | None = declare(
        "true or a mapping of options: roll back after any lost or hung process; false: write no default checkpoints",
        shape="true, false or a mapping",
        identity=False,
    )
    on_failure: dict[str, Any] = declare(
        "{tolerate: n processes, retry: n times, hang: a time}, or stop_all",
        default={},
        literals=("stop_all",),
        keys=_ON_FAILURE,
    )
    allow: list[str] = declare(
        "additional modules that _target_ may refer to",
        default=[],
        pattern=rf"{IDENTIFIER}(\.{IDENTIFIER})*\.?",
        shape="module names such as mypackage.rules",
    )
    mode: Literal["cluster", "simulate"] = declare(
        "cluster runs real processes; simulate runs all nodes on this machine", default="cluster"
    )
    study: Study | None = declare(
        "parameter sweep: one job per combination of values", default={}, null=False, identity=False
    )
    labels: dict[str, str] = declare(
        "names for keys and values in tables and figures, such as {batch_size: B, partition=iid: IID}",
        default={},
        identity=False,
    )
    job_conf: dict[str, Any] = declare("the experiment: groups and values", required=True)

    path: Path
    document: Document = field(repr=False, compare=False)
    launcher_class: str = ""
    varied: frozenset[str] | None = field(default=None, repr=False)
    skip: frozenset[str] = frozenset()
    cell: Cell | None = None
    runs_on: Worker | None = None
    notes: list[str] = field(default_factory=list, compare=False)
    host_files: dict[str, bytes] = field(default_factory=dict, repr=False, compare=False)
    smoke_test: bool = False
    parent: dict[str, Any] | None = None
    is_of_stored_run: bool = field(default=False, repr=False)
    counts_operations: bool = field(default=True, repr=False)  # False to repeat a run with an earlier `work_rule`
    rules: tuple[int, ...] = field(
        default=KEEPS_PARAMETERS, repr=False
    )  # the release by whose rules a study makes its jobs
    stored_job_confs: dict[str, dict[str, Any]] = field(default_factory=dict, repr=False)  # by the name of a cell
    stored_confs: dict[str, dict[str, Any]] = field(default_factory=dict, repr=False)  # resolved; "" outside a study
    variants: dict[tuple[tuple[str, str], ...], Spec] = field(default_factory=dict, repr=False)
    translation: list[str] = field(default_factory=list, repr=False)

    @property
    def brief_notes(self) -> list[str]:
        """The notes, with one line in place of those on translating the file."""
        command = f"`kuiper check {shlex.quote(self.document.name)}{' --simulate' * (not self.worker_ips)}`"
        ignored = ", ".join(dict.fromkeys(re.findall(r": (\S+): .* -> no effect", "\n".join(self.translation))))
        without = f"; no effect: {ignored}" if ignored else ""
        summary = [f"Kuiper's format: {command} shows the translation and differences{without}"]
        return summary * bool(self.translation) + [line for line in self.notes if line not in self.translation]

    @property
    def stored_conf(self) -> dict[str, Any]:
        """The resolved job_conf of the stored run that this job repeats or continues; {} for a new job."""
        return self.stored_confs.get(self.cell.name if self.cell else "", {})

    def location(self, *path: str | int) -> str:
        """Return the location of a key, such as "conf.yml:12", or that of the enclosing block."""
        return self.document.location(*path)

    def missing(self, group: str, choice: str, parameter: str) -> tuple[str, str]:
        """Return the name of a parameter that is not set, and what to write, in the words of the file."""
        word = self.document.words.get(f"{group}.{parameter}")
        if word:
            return f"job_conf.{word}", f"write `{word}: ...`"
        return f"job_conf.{group}.{parameter}", f"write `{group}: {{{choice}: {{{parameter}: ...}}}}`"

    @cached_property
    def is_script(self) -> bool:
        """True if all its jobs run a script."""
        if self.study and self._script_methods:
            return all(cell.labels[METHOD] in self._script_methods for cell in self.study.cells)
        keys = [key for key, value in self.job_conf.items() if value is not None]
        keys += self.study.conf_keys if self.study else []
        return self._names_script(str(key).partition(".")[0] for key in keys)

    def _names_script(self, keys: Iterable[str]) -> bool:
        """Return True if one of some keys gives a script. A group named `script` beside the spec keeps its meaning."""
        return bool({"script", "script.command"} & {*keys}) and not (self.path.parent / "groups" / "script").is_dir()

    @cached_property
    def _script_methods(self) -> dict[str, frozenset[str]]:
        """`varied` of each method that brings its own script, by name."""
        if not self.study or self._names_script(self.job_conf):
            return {}
        return {each.name: self.study.varied(each) for each in self.study.methods if self._names_script(each.settings)}

    def by_kind(self) -> list[Spec]:
        """Split a study of trained methods and scripts into one of each, in that order. Any other spec stays whole."""
        if not (self.study and self._script_methods):
            return [self]
        names, scripts = {cell.labels[METHOD] for cell in self.study.cells}, self._script_methods.keys()
        parts = ({**self.study.only, METHOD: list(own)} for own in (names - scripts, names & scripts) if own)
        return [replace(self, study=replace(self.study, only=only)) for only in parts]

    @property
    def needs_torch(self) -> bool:
        """True if its hosts need torch and kuiper's other libraries for any of its jobs."""
        return not self.is_script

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
        return self if self.skip == set(cells) else replace(self, skip=frozenset(cells))

    @property
    def spares(self) -> list[str]:
        """The names of the spare hosts of `recover`."""
        return [entry.host for entry in self.recover.spares] if self.recover else []

    def with_spares(self) -> Spec:
        """Return the spec with its spare hosts among the workers, for commands that prepare hosts."""
        return replace(self, worker_ips=[*self.worker_ips, *self.recover.spares]) if self.recover else self

    def variant_of(self, cell: Cell | None) -> Spec:
        """Return the spec with the files that a cell selects; this one if the study sweeps none."""
        folders = [folder for folder, _ in next(iter(self.variants), ())]
        return self.variants[tuple((each, cell.settings[each]) for each in folders)] if cell and folders else self

    def _of(self, cell: Cell) -> Spec:
        """Return the spec of one cell, in which errors name the line of its values in the study."""
        if self.variants:
            variant, folders = self.variant_of(cell), dict(next(iter(self.variants)))
            settings = {key: value for key, value in cell.settings.items() if key not in folders}
            selected = replace(self, job_conf=variant.job_conf, document=variant.document, variants={})
            return replace(selected._of(replace(cell, settings=settings)), cell=cell)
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
        files = [key for key, named in self.document.file_values.items() if cell.settings.get(key) in named.values()]
        job_conf = combined(self.job_conf, kept | cell.settings, self.path.parent / "groups", self.rules, files)
        job_conf = {key: value for key, value in job_conf.items() if key not in cell.omitted}
        job_conf = laid(job_conf, {"attack": "none"}) if cell.unattacked else job_conf
        varied = self._script_methods.get(cell.labels.get(METHOD, ""))
        if self._script_methods and varied is None:  # The flags of an axis or an override are for the scripts.
            job_conf = {key: value for key, value in job_conf.items() if not key.startswith("script.")}
        return replace(
            self,
            job_name=f"{self.job_name}/{cell.name}",
            job_conf=self.stored_job_confs.get(cell.name, job_conf),
            document=replace(self.document, locations=self.document.locations | moved),
            study=None,
            cell=cell,
            varied=varied,
        )

    def smoke(self) -> Spec:
        """Return the spec shortened to two steps or rounds."""
        conf = {key: value for key, value in self.job_conf.items() if key not in LENGTHS}
        lengths = [key for key in LENGTHS if self.job_conf.get(key) is not None]
        if len(lengths) == 1:  # if not, composing says what is wrong
            conf["rounds" if lengths == ["rounds"] else "steps"] = 2
        variants = {files: variant.smoke() for files, variant in self.variants.items()}
        return replace(self, job_conf=conf, smoke_test=True, variants=variants)

    @property
    def here(self) -> Address:
        """The address of this machine for processes of this spec."""
        packed = self.launcher.get("slurm", {}).get("pack")
        return Address(LOCAL, launcher=PACKED if packed else next(iter(self.launcher), ""))

    def address(self, host: str, **known: str) -> Address:
        """Return the address of a host of this spec; `known` overrides parts of it."""
        ports = (entry.port for entry in (*self.ps_ip, *self.worker_ips) if entry.host == host and entry.port)
        said: dict[str, Any] = {"port": next(ports, None), "python": self.python_of(host) or Address.python}
        key = self.auth.get("ssh_private_key")
        login = {"user": self.auth.get("ssh_user") or None, "key": expanded(key) if key else None}
        return Address(host, **{**login, **said, "launcher": self.here.launcher, **known})

    def python_of(self, host: str) -> str | None:
        """Return the interpreter that the spec names for a host, or None."""
        entries = (*self.ps_ip, *self.worker_ips)
        return next((entry.python for entry in entries if entry.host == host and entry.python), None)
