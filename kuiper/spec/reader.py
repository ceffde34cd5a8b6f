"""conf.yml and the options laid over it, read into a Spec with the line of every key."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from kuiper.errors import UsageError
from kuiper.spec import entries, hostfile, kuiper_conf, launcher_block, schema, source, study_block
from kuiper.spec.hostnames import LOCAL, LOOPBACK, BadHost, canonical, split
from kuiper.spec.job import Limits, Spec, Worker
from kuiper.spec.schema import InvalidSpec, Key, Problem
from kuiper.spec.source import Document, KeyPath
from kuiper.user_paths import expanded

Names = Mapping[str, Collection[str]]
"""group -> its choices."""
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
) -> tuple[Spec, list[Problem], set[str]]:
    """Read conf.yml, be it Kuiper's own or ours, and lay `key=value` options over it.

    An option whose key begins with a top-level key goes there, any other into job_conf.

    Args:
        path: of conf.yml, which is not read again.
        document: its content.
        host_files: "servers", "workers" -> a host file instead of ps_ip, worker_ips.
        choices: asked only where a conf.yml of Kuiper's is translated.

    Returns:
        The spec, everything that is wrong in it outside of job_conf, and the keys of groups whose choice in
        Kuiper's words is not there, which have been told already.

    Raises:
        InvalidSpec: there is nothing to read.
        UsageError: an option is not of the form key=value.
    """
    if not isinstance(document.data, dict):
        remedy = "write keys and values: job_name: ..., job_conf: ..."
        raise InvalidSpec([Problem(document.location(), "", "does not hold a mapping", remedy)])
    reader = _Reader(document, advise)
    theirs = kuiper_conf.is_kuipers(document.data.get("job_conf"))
    reader.flatten_job_conf()
    if theirs:
        reader.notes, reader.unresolved = kuiper_conf.translate(document, choices(), [*overrides, *axes])
    reader.host_file("servers", "ps_ip", host_files.get("servers"))
    reader.host_file("workers", "worker_ips", host_files.get("workers"))
    for option in overrides:
        reader.override(option)
    for option in axes:
        reader.axis(option)
    return reader.spec(path, simulate), reader.problems, {f"job_conf.{group}" for group in reader.unresolved}


class _Reader:
    def __init__(self, document: Document, advise: Advise) -> None:
        self.document = document
        self.advise = advise
        self.problems = document.problems
        self.notes: list[str] = []
        self.unresolved: set[str] = set()
        self.host_files: dict[str, bytes] = {}
        self.spelled: dict[str, str] = {}
        """How a host was written first, by its name in lower case."""

    def problem(self, path: Sequence[str | int], message: str, remedy: str) -> None:
        key = ".".join(str(part) for part in path)
        self.problems.append(Problem(self.document.location(*path), key, message, remedy))

    def flatten_job_conf(self) -> None:
        """Kuiper's list of one-key maps becomes a mapping; keys keep their locations."""
        conf = self.document.data.get("job_conf")
        if not isinstance(conf, list):
            return
        flat: dict[str, Any] = {}
        for index, item in enumerate(conf):
            if not isinstance(item, dict):
                message = f"is {schema.shown(item)}, and must be a key with its value"
                self.problem(("job_conf", index), message, "write each item as `- key: value`")
                continue
            for key, value in item.items():
                old, new = ("job_conf", index, key), ("job_conf", key)
                if key in flat:
                    message = f"is set twice; first at {self.document.location(*new)}"
                    self.problem(old, message, "keep one of the two")
                    continue
                flat[key] = value
                moved = {new + at[3:]: line for at, line in self.document.locations.items() if at[:3] == old}
                self.document.locations.update(moved)
        self.document.data["job_conf"] = flat

    def host_file(self, name: str, key: str, path: Path | None) -> None:
        """Replace the value of a key by the hosts of a file."""
        if path is None:
            return
        try:
            lines, self.host_files[name] = hostfile.read(path)
        except InvalidSpec as error:
            self.problems += error.problems
            return
        self.document.data[key] = [entry for entry, _ in lines]
        locations = self.document.locations
        for at in [at for at in locations if at[:1] == (key,)]:
            del locations[at]
        locations.update({(key,): str(path)} | {(key, index): location for index, (_, location) in enumerate(lines)})

    def override(self, option: str) -> None:
        name, equals, text = option.partition("=")
        name, location = name.strip(), f"-o {option}" if option.isprintable() else f"-o {option!r}"
        if not equals:
            raise UsageError(f"the option {location} has no '='", "write -o key=value, such as -o seed=3")
        if not re.fullmatch(rf"{schema.IDENTIFIER}(\.{schema.IDENTIFIER})*", name):
            self.problems.append(
                Problem(
                    location,
                    "",
                    f"sets {name!r}, which is no key",
                    "write -o key=value, such as -o seed=3 or -o optimizer.lr=0.1",
                )
            )
            return
        try:
            parsed = source.parse(text, location, lines=False)
        except InvalidSpec as error:
            self.problems += error.problems
            return
        if parsed.problems:
            self.problems += parsed.problems
            return
        first, *rest = name.split(".")
        path: tuple[str, ...] = (first, *rest)
        if first not in schema.SPEC or (first == "job_conf" and rest):
            path = ("job_conf", ".".join(rest if first == "job_conf" else path))
        target = self.document.data
        for part in path[:-1]:
            if not isinstance(target.get(part), dict):
                target[part] = {}
            target = target[part]
        target.pop(path[-1], None)  # set again at the end: what comes later wins
        target[path[-1]] = parsed.data
        locations = self.document.locations
        for old in [at for at in locations if at[: len(path)] == path]:
            del locations[old]
        locations[path] = location
        if path == ("job_conf",):
            self.flatten_job_conf()

    def axis(self, option: str) -> None:
        """Lay `key=a,b,c` over the grid of the study."""
        name, equals, text = option.partition("=")
        location = f"--set {option}"
        if not equals or not text.strip():
            raise UsageError(f"the option {location} has no values", "write --set key=a,b,c, such as --set seed=1,2,3")
        parsed = source.parse(f"[{text}]", location, lines=False)
        self.problems += parsed.problems
        study = self.document.data.setdefault("study", {})
        if not isinstance(study, dict) or not isinstance(study.setdefault("grid", {}), dict):
            return  # told where the study is read
        study["grid"][name.strip()] = parsed.data
        self.document.locations[("study", "grid", name.strip())] = location

    def table(self, path: KeyPath, keys: dict[str, Key], data: dict[str, Any]) -> dict[str, Any]:
        """Check a mapping against its keys; a value that is wrong is replaced by the default."""
        result = {}
        for name, key in keys.items():
            result[name] = key.default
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

    def spec(self, path: Path, simulate: bool) -> Spec:
        if isinstance(self.document.data.get("ps_ip"), (str, dict)):
            self.document.data["ps_ip"] = [self.document.data["ps_ip"]]
        top = self.table((), schema.SPEC, self.document.data)
        study = study_block.read(self, top["study"], top["job_conf"] or {})
        on_workers = bool(study and study.on_workers)
        simulate = simulate or on_workers or top["mode"] == "simulate"
        limits = self.table(("limits",), schema.LIMITS, top["limits"])
        auth = self.table(("auth",), schema.AUTH, top["auth"])
        failure = top["on_failure"]
        if failure == "stop_all":
            failure = {"tolerate": 0}
        servers = [self.worker("ps_ip", index, entry) for index, entry in enumerate(top["ps_ip"])]
        workers = [self.worker("worker_ips", index, entry) for index, entry in enumerate(top["worker_ips"])]
        launcher, launcher_class = launcher_block.read(self, top["launcher"], path.absolute().parent, top["allow"])
        if launcher and (on_workers or not simulate):
            servers, workers = self.login(*launcher.items())
        elif launcher:
            launcher = {}  # it is simulated here
        spec = Spec(
            path=path.absolute(),
            job_name=top["job_name"] or "",
            ps_ip=[server for server in servers if server],
            worker_ips=[worker for worker in workers if worker],
            exp_path=top["exp_path"],
            log_path=expanded(top["log_path"]),
            auth={name: value for name, value in auth.items() if value is not None},
            setup_commands=top["setup_commands"],
            secrets=top["secrets"],
            limits=Limits(**limits),
            on_failure=self.table(("on_failure",), schema.ON_FAILURE, failure),
            allow=[prefix.rstrip(".") + "." for prefix in top["allow"]],
            mode="simulate" if simulate else "cluster",
            launcher=launcher,
            launcher_class=launcher_class,
            job_conf=top["job_conf"] or {},
            study=study,
            document=self.document,
            notes=self.notes,
            host_files=self.host_files,
        )
        if on_workers and not (spec.worker_ips or self.document.data.get("launcher")):
            self.problem(("worker_ips",), "is missing", "add the hosts of the simulations: `worker_ips: [node1:4]`")
        elif on_workers or not simulate:
            self.hosts(spec, servers=not on_workers)
        return spec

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
        entry = self.worker("launcher", name, options.pop("login") or LOCAL)
        if entry is None:
            return [], []
        return [replace(entry, processes=options["servers"], gpus=())], [
            replace(entry, processes=options["workers"], gpus=())
        ]

    def worker(self, key: str, index: int | str, given: Any) -> Worker | None:
        """Return an entry of worker_ips or ps_ip, None where it is wrong."""
        at, before = (key, index), len(self.problems)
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
