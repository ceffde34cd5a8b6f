"""conf.yml and the options laid over it, read into a Spec with the line of every key."""

import itertools
import math
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from copy import deepcopy
from dataclasses import replace
from pathlib import Path
from typing import Any

from kuiper._base.secrets import secret_variables
from kuiper.files.user_paths import expanded
from kuiper.spec import (
    entries,
    hostfile,
    kuiper_conf,
    kuiper_overrides,
    labels_block,
    launcher_block,
    provision,
    schema,
    script_jobs,
    study_block,
)
from kuiper.spec.hostnames import LOCAL, LOOPBACK, BadHost, canonical, split
from kuiper.spec.job import Recover, Spec, Worker
from kuiper.spec.kept_parameters import with_kept_parameters
from kuiper.spec.merge import Names, Node
from kuiper.spec.overrides import Edit, apply, axis, option, replace_length
from kuiper.spec.schema import InvalidSpec, Key, Problem
from kuiper.spec.source import Document, KeyPath
from kuiper.spec.study import MAX_CELLS
from kuiper.spec.validation import default_of

Advise = Callable[[str, Mapping[str, Any]], str]
"""(key of the top level that is unknown, job_conf) -> what to do about it."""


def read(
    path: Path,
    document: Document,
    overrides: Sequence[str],
    axes: Sequence[str],
    simulate: bool,
    host_files: Mapping[str, Path | None],
    choices: Callable[[], Names],
    advise: Advise,
    arguments: Sequence[str] = (),
    multirun: bool = False,
    selected: Mapping[str, Any] | None = None,
) -> tuple[Spec, list[Problem], set[str]]:
    """Read conf.yml, be it Kuiper's own or ours, and lay `key=value` options over it.

    An option whose key begins with a top-level key goes there, any other into job_conf.

    Args:
        path: of conf.yml, which is not read again.
        document: its content.
        host_files: "servers", "workers" -> a host file instead of ps_ip, worker_ips.
        choices: returns the choices of each group; called only where they are needed.
        arguments: overrides in Hydra's syntax, applied last. They may be sweeps if `multirun` is set.
        selected: a value for each swept folder of files or key of Kuiper's; None reads all as `Spec.variants`.

    Returns:
        The spec, everything that is wrong in it outside of job_conf, and the keys of groups whose choice in
        Kuiper's words is not there, which have been told already.

    Raises:
        InvalidSpec: there is nothing to read.
        UsageError: an option is not of the form key=value.
    """
    document.require_mapping()
    written = deepcopy(document) if multirun or axes else document

    def read_with(selected: Mapping[str, Any]) -> tuple[Spec, list[Problem], set[str]]:
        options = (overrides, axes, simulate, host_files, choices, advise, arguments, multirun)
        return read(path, deepcopy(written), *options, selected)

    reader = _Reader(document, advise)
    theirs = kuiper_conf.is_kuipers(document.data.get("job_conf"))
    document.flatten_job_conf()
    edits = []
    for parse, texts in ((option, overrides), (axis, axes)):
        for text in texts:
            with reader.collecting():
                edits.append(parse(text))
    reader.notes += [
        f"warning: {edit.location.strip()} has no value, so it removes the setting of {edit.key}; "
        f"check for an unset shell variable, or write {edit.key}=null"
        for edit in edits
        if edit.value is None and edit.prefix != "~" and edit.location.rstrip().endswith("=")
    ]
    if arguments or "defaults" in document.data:
        from kuiper.spec.arguments import parse as parse_arguments  # these import Hydra
        from kuiper.spec.arguments import selection
        from kuiper.spec.inheritance import inherit

        trailing, files, warnings = parse_arguments(arguments, multirun, document, path.parent, choices())
        reader.notes += warnings
        sweeps = [each for each in files if isinstance(each, Edit)]
        if sweeps and selected is None:
            return _with_variants(sweeps, read_with)
        selections = [selection(one, (selected or {})[one.key]) if isinstance(one, Edit) else one for one in files]
        edits += trailing
        appends = any(edit.is_sweep and edit.prefix == "+" and (path.parent / edit.key).is_dir() for edit in trailing)
        if selections or appends or "defaults" in document.data:
            edits, unread = inherit(document, path.parent, choices(), selections, edits)
            reader.notes += unread
            theirs = kuiper_conf.is_kuipers(document.data.get("job_conf"))
        edits += [replace(sweep, prefix="") for sweep in sweeps]
    if theirs:
        early = kuiper_overrides.in_their_keys(edits, document, kuiper_conf.dialect_of(document.data), choices())
        sweeps = [edit for edit in early if edit.is_sweep and all(isinstance(each, Hashable) for each in edit.value)]
        if sweeps and selected is None:
            return _with_variants(sweeps, read_with)
        edits = reader.translate(edits, early, selected or {}, choices)
    reader.host_file("servers", "ps_ip", host_files.get("servers"))
    reader.host_file("workers", "worker_ips", host_files.get("workers"))
    reader.override(edits, choices, path.parent / "groups")
    replace_length(document)
    return reader.spec(path, simulate), reader.problems, {f"job_conf.{group}" for group in reader.unresolved}


def _with_variants(
    sweeps: Sequence[Edit], read_with: Callable[[Mapping[str, Any]], tuple[Spec, list[Problem], set[str]]]
) -> tuple[Spec, list[Problem], set[str]]:
    """Read a spec once for each combination of the swept files or values. These may differ only in job_conf."""
    if not 0 < (count := math.prod(len(sweep.value) for sweep in sweeps)) <= MAX_CELLS:
        message, remedy = f"selects {count} files", f"name 1 to {MAX_CELLS:,} files of that folder"
        raise InvalidSpec([Problem(sweeps[0].location, sweeps[0].key, message, remedy)])
    combinations = itertools.product(*([(sweep.key, name) for name in sweep.value] for sweep in sweeps))
    found = {files: read_with(dict(files)) for files in combinations}
    variants = {files: spec for files, (spec, _, _) in found.items()}
    first, _, unresolved = next(iter(found.values()))
    problems = [problem for _, some, _ in found.values() for problem in some]
    for files, spec in variants.items():
        data = [{**each.document.data, "job_conf": None, "study": each.study} for each in (first, spec)]
        if key := next((key for key in data[0] | data[1] if data[0].get(key) != data[1].get(key)), None):
            message = f"cannot be swept: selecting {' and '.join(str(name) for _, name in files)} also changes {key}"
            problems.append(Problem(sweeps[0].location, sweeps[0].key, message, "submit once per value"))
    notes = list(dict.fromkeys(note for spec in variants.values() for note in spec.notes))
    translation = [note for spec in variants.values() for note in spec.translation]
    first = replace(first, variants=variants if first.study else {}, notes=notes, translation=translation)
    return first, problems, unresolved


class _Reader:
    def __init__(self, document: Document, advise: Advise) -> None:
        self.document = document
        self.advise = advise
        self.problems = document.problems
        self.notes: list[str] = []
        self.translation: list[str] = []
        self.unresolved: set[str] = set()
        self.host_files: dict[str, bytes] = {}
        self.spelled: dict[str, str] = {}
        """How a host was written first, by its name in lower case."""

    def problem(self, path: Sequence[str | int], message: str, remedy: str) -> None:
        self.document.problem(path, message, remedy)

    def translate(
        self, edits: Sequence[Edit], early: Sequence[Edit], selected: Mapping[str, Any], choices: Callable[[], Names]
    ) -> list[Edit]:
        """Translate a file of Kuiper's after making the `early` edits in it; return the edits that remain."""
        dialect = kuiper_conf.dialect_of(self.document.data)  # An override does not change whose defaults apply.
        replaced: dict[str, Any] = {}
        for edit in edits:
            one = replace(edit, value=selected[edit.key], is_sweep=False) if edit.key in selected else edit
            if edit in early and not one.is_sweep:
                replaced.pop(dialect.keys[edit.path[-1]].to, None)
                with self.collecting():
                    kuiper_overrides.write(one, self.document, dialect, choices)
            elif edit not in early and edit.prefix != "~":
                replaced[edit.key.removeprefix("job_conf.")] = edit.value if edit.is_sweep else [edit.value]
        notes, self.unresolved = kuiper_conf.translate(self.document, choices(), replaced, dialect)
        self.notes += notes
        self.translation = [line for line in notes if not line.startswith("warning: ")]
        remaining = []
        for edit in edits:
            kuiper_overrides.drop_unfit_defaults(edit, self.document)
            is_made = edit in early and not edit.is_sweep
            remaining += kuiper_overrides.translated(edit, self.document) if is_made else [edit]
        return remaining

    def override(self, edits: Sequence[Edit], choices: Callable[[], Names], groups: Path) -> None:
        """Apply the edits. A choice that one of them makes keeps the earlier parameters that apply to it."""
        document, earlier = self.document, dict[str, dict[str, Any]]()
        for edit in edits:
            conf, key = document.data.get("job_conf"), edit.path[-1]
            document.earlier.append(Node.at(document, conf, "job_conf"))
            if edit.may_choose and isinstance(conf, dict) and key not in earlier:
                earlier[key] = deepcopy(conf)
                if isinstance(edit.value, str) or key == "server_attack" or key in choices():
                    document.replaced.setdefault(key, Node.at(document, conf.get(key), *edit.path))
            with self.collecting():
                apply(edit, document, choices)
        for key, old in earlier.items():
            if isinstance(conf := document.data.get("job_conf"), dict):
                conf.update(with_kept_parameters(old, conf, [key], groups))

    def host_file(self, name: str, key: str, path: Path | None) -> None:
        """Replace the value of a key by the hosts of a file."""
        if path is None:
            return
        with self.collecting():
            lines, self.host_files[name] = hostfile.read(path)
            self.document.put((key,), [entry for entry, _ in lines], str(path))
            self.document.locations.update({(key, index): location for index, (_, location) in enumerate(lines)})

    @contextmanager
    def collecting(self) -> Iterator[None]:
        """Record the problems that a block raises, and go on after it."""
        try:
            yield
        except InvalidSpec as error:
            self.problems += error.problems

    def table(self, path: KeyPath, keys: dict[str, Key], data: dict[str, Any]) -> dict[str, Any]:
        """Check a mapping against its keys; a value that is wrong is replaced by the default."""
        result = {}
        for name, key in keys.items():
            result[name] = default_of(key)
            if name in data and not (data[name] is None and not key.required):
                value, wrong = schema.check(key, data[name])
                if wrong:
                    self.problem((*path, name), wrong, f"{name}: {key.doc}")
                else:
                    result[name] = value
            elif key.required:
                self.problem((*path, name), "is missing", f"add `{name}: ...`: {key.doc}")
        for name in data:
            if name not in keys:
                remedy = schema.nearest(name, keys)
                if path == ():
                    job_conf = self.document.data.get("job_conf")
                    remedy = self.advise(name, job_conf if isinstance(job_conf, dict) else {})
                self.problem((*path, name), "is not a key that kuiper knows", remedy)
        return result

    def block(self, name: str, key: Key, given: Any) -> Any:
        """Check a top-level mapping whose keys are declared. A literal such as `auto` leaves them at their defaults."""
        values = self.table((name,), key.keys, given if isinstance(given, dict) else {})
        return key.block(**values) if key.block else values

    def spec(self, path: Path, simulate: bool) -> Spec:
        """Build the Spec. Each declared key becomes an attribute; only those that need more than a check are named."""
        data, folder = self.document.data, path.absolute().parent
        for name in ("ps_ip", "requirements", "data", "ignore", "setup_commands"):
            if isinstance(data.get(name), (str, dict) if name == "ps_ip" else str):
                data[name] = [data[name]]
        if data.get("on_failure") == "stop_all":
            data = {**data, "on_failure": {"tolerate": 0}}
        if isinstance(data.get("recover"), bool):
            data = {**data, "recover": {} if data["recover"] else None}
        top = self.table((), schema.SPEC, data)
        study = study_block.read(self, top["study"], top["job_conf"] or {}, folder / "groups")
        on_workers = bool(study and study.on_workers)
        simulate = simulate or on_workers or top["mode"] == "simulate"
        blocks = {name: self.block(name, key, top[name]) for name, key in schema.SPEC.items() if key.keys}
        servers = [self.host_entry(("ps_ip", index), entry) for index, entry in enumerate(top["ps_ip"])]
        workers = [self.host_entry(("worker_ips", index), entry) for index, entry in enumerate(top["worker_ips"])]
        launcher, launcher_class = launcher_block.read(self, top["launcher"], folder, top["allow"])
        if launcher and (on_workers or not simulate):
            servers, workers = self.login(*launcher.items())
            launcher_block.check_pack(self, launcher, study)
        elif launcher:
            launcher = {}  # it is simulated here
        spec = replace(
            Spec(**top | blocks, path=path.absolute(), document=self.document),
            job_name=top["job_name"] or "",
            ps_ip=[server for server in servers if server],
            worker_ips=[worker for worker in workers if worker],
            log_path=expanded(top["log_path"]),
            auth={name: value for name, value in blocks["auth"].items() if value is not None},
            allow=[prefix.rstrip(".") + "." for prefix in top["allow"]],
            mode="simulate" if simulate else "cluster",
            launcher=launcher,
            recover=None if top["recover"] is None else self.recover(blocks["recover"], bool(launcher)),
            launcher_class=launcher_class,
            job_conf=top["job_conf"] or {},
            study=study,
            labels=labels_block.read(self, top["labels"], study, top["job_conf"] or {}),
            notes=self.notes,
            translation=self.translation,
            host_files=self.host_files,
            environment=provision.environment(
                self, blocks["environment"], top["environment"], top["requirements"], folder
            ),
            data=provision.data(self, top["data"], folder),
            secrets=list(dict.fromkeys([*top["secrets"], *secret_variables(_with_own_choices(str(data), folder))])),
        )
        if on_workers and not (spec.worker_ips or self.document.data.get("launcher")):
            self.problem(("worker_ips",), "is missing", "add the hosts of the jobs: `worker_ips: [node1:4]`")
        if spec.is_script:
            return self.script_spec(spec, simulate)
        if spec.by_kind()[1:] and not simulate:
            message = "has scripts beside other methods, which only a simulated study can have"
            self.problem(("study", "methods"), message, "add `mode: simulate`; `study.on_workers` spreads its jobs")
        elif on_workers or not simulate:
            self.hosts(spec, servers=not on_workers)
        return spec

    def script_spec(self, spec: Spec, stays_here: bool) -> Spec:
        """Check the hosts of a script job. Without any, it runs on this machine."""
        if spec.study and spec.study.on_workers:
            self.hosts(spec, servers=False)
        elif spec.worker_ips and not (spec.ps_ip or stays_here):
            remedy = "add it for a script with several processes; `study.on_workers: true` spreads a study's jobs"
            self.problem(("ps_ip",), "is missing", f"{remedy}; ps_ip alone names the host of a single process")
        elif sum(server.processes for server in spec.ps_ip) > 1:
            self.problem(
                ("ps_ip",), "has several processes, and a script has one rank 0", "list the others in worker_ips"
            )
        elif not stays_here:
            self.hosts(spec, servers=bool(spec.worker_ips))
        return script_jobs.placed(spec, stays_here)

    def recover(self, block: Recover, scheduled: bool) -> Recover:
        """Read the spare hosts of `recover`."""
        if block.spares and scheduled:
            self.problem(("recover", "spares"), "is set, and the scheduler chooses the hosts", "leave it out")
        spares = [self.host_entry(("recover", "spares", index), entry) for index, entry in enumerate(block.spares)]
        return replace(block, spares=[spare for spare in spares if spare])

    def hosts(self, spec: Spec, servers: bool) -> None:
        """Check the hosts, which a simulation on this machine does not need.

        Args:
            servers: whether a server is needed that workers reach.
        """
        asked = servers and not self.document.data.get("launcher")  # even a wrong one: its scheduler chooses them
        for key, example in (("ps_ip", "localhost"), ("worker_ips", "[localhost:2]")) if asked else ():
            if not self.document.data.get(key):
                self.problem((key,), "is missing", f"add `{key}: {example}`, or run it with --simulate")
        both = [*spec.ps_ip, *spec.worker_ips]
        for name in ("port", "python"):
            for host in dict.fromkeys(entry.host for entry in both):
                said = {getattr(entry, name) for entry in both if entry.host == host} - {None}
                if len(said) > 1:
                    each = " and ".join(sorted(map(str, said)))
                    self.problem(
                        ("worker_ips",),
                        f"gives the host {host} two values of {name}: {each}",
                        "write it once, or alike",
                    )
        if (
            servers
            and any(server.host == LOCAL for server in spec.ps_ip)
            and any(entry.host != LOCAL for entry in both)
        ):
            self.problem(
                ("ps_ip",),
                "is localhost, where workers on other hosts cannot reach it",
                "give the address of this machine that they see, or put the server on another host",
            )

    def login(self, launcher: tuple[str, dict[str, Any]]) -> tuple[list[Worker | None], list[Worker | None]]:
        """Return the servers and workers of a batch scheduler: their files are on its login node."""
        name, options = launcher
        entry = self.host_entry(("launcher", name), options.pop("login") or LOCAL)
        if entry is None:
            return [], []
        return [replace(entry, processes=options["servers"], gpus=())], [
            replace(entry, processes=options["workers"], gpus=())
        ]

    def host_entry(self, at: KeyPath, given: Any) -> Worker | None:
        """Return an entry of a list of hosts, None where it is wrong."""
        before = len(self.problems)
        try:
            entry = entries.as_mapping(given)
            if isinstance(entry.get("host"), str):
                entry = {**entry, "host": self.one_spelling(split(entry["host"])[0], entry.get("port"))}
        except BadHost as error:
            self.problem(at, f"is {schema.shown(given)}, {error}", error.remedy)
            return None
        keys = self.table(at, schema.WORKER, entry)
        if len(self.problems) > before:
            return None
        gpus = keys["gpus"]
        count = keys["processes"] or len(gpus) or 1
        devices = tuple(gpus[process % len(gpus)] for process in range(count if gpus else 0))
        python = expanded(keys["python"]) if keys["host"] == LOCAL and keys["python"] else keys["python"]
        return Worker(keys["host"], count, devices, keys["port"], python)

    def one_spelling(self, host: str, port: Any) -> str:
        """A host as it was written first: `Node1`, `node1.` and `node1` are one, as are ways to write an address."""
        host = canonical(host)
        if host in LOOPBACK and port is None:
            note = f"{host} is this machine: no ssh; with a port, {{host: '{host}', port: 22}}, it is reached by ssh"
            self.notes += [note] if note not in self.notes else []
            return LOCAL
        return self.spelled.setdefault(host.lower(), host)


def _with_own_choices(settings: str, folder: Path) -> str:
    """Add to the text of some settings that of the files in `groups` which they name."""
    files = (path for path in folder.glob("groups/*/*.yaml") if path.stem in settings)
    return "\n".join([settings, *(path.read_text(errors="replace") for path in files if path.is_file())])
