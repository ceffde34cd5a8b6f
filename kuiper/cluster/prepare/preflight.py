"""Checks on this machine before any host is contacted: log_path, libraries, data files, ports and cores."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator, Mapping
from functools import cache
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kuiper._base.roles import SERVER, WORKER
from kuiper.agent.inputs import first_missing
from kuiper.agent.ports import listen
from kuiper.agent.processes import usable_cores
from kuiper.agent.protocol import StartError
from kuiper.agent.survey import has_driver
from kuiper.cluster.paths import absolute
from kuiper.cluster.prepare.torch_builds import pip_arguments
from kuiper.compat.keys import fixed_pool
from kuiper.config.named_files import missing_beside_spec
from kuiper.config.public_data import download_command
from kuiper.config.sizes import has_client_datasets
from kuiper.errors import ConflictError, SpecError
from kuiper.files import traces
from kuiper.files.user_paths import data_folder, expanded, in_full, is_path
from kuiper.spec.client_count import samples_by_client
from kuiper.spec.hostnames import LOCAL
from kuiper.spec.launcher_block import advice
from kuiper.spec.schema import InvalidSpec, Problem, shown

if TYPE_CHECKING:
    from kuiper.spec.job import Spec

MIN_FREE, MIN_FREE_PER_PROCESS = 1 << 20, 1 << 16
"""Minimum free bytes for a start and some steps."""
REMEDY = "free space there, or choose a log_path that this user may write to"


def preflight(spec: Spec, config: Mapping[str, Any]) -> None:
    """Check that log_path is writable, that the files of the data set exist, and traces from beginning to end.

    Args:
        config: the resolved configuration.

    Raises:
        InvalidSpec: log_path cannot be used, the data set is missing, or a trace is missing or malformed.
    """
    problems = [
        *log_path_problems(spec, len(config["processes"])),
        *missing_libraries(spec, config),
        *_data_files(spec, config),
        *_traces(spec, config),
        *missing_data(spec),
    ]
    if problems:
        raise InvalidSpec(problems)


def missing_data(spec: Spec) -> Iterator[Problem]:
    """Yield a problem for each path of `data` that this machine does not have."""
    for path in spec.data:
        if not os.path.exists(expanded(path)):
            message = f"names {path}, and there is no {expanded(path)} on this machine"
            yield Problem(spec.location("data"), "data", message, "correct it; a relative path begins beside the spec")


def oversubscription(config: Mapping[str, Any]) -> list[str]:
    """Return warnings if a job computes with more threads than it has cores, here or under a scheduler."""
    if config["job"].get("launcher"):
        return advice(config)
    conf, cores = config["conf"], len(usable_cores())
    threads, pool = conf["threads"], fixed_pool(conf)
    if threads > cores:
        return [f"threads is {threads}, and this machine has {cores} cores: fewer threads are faster"]
    if config["job"]["mode"] == "simulate":
        if (pool or 1) * threads > cores:
            by = f" with {threads} threads each" if threads > 1 else ""
            return [
                f"pool is {pool}{by}, and this machine has {cores} cores: it is fastest with one core for each, "
                f"`pool: {cores // threads}`"
            ]
        return []
    on_cpu = ("cpu",) if has_driver() else ("cpu", "auto")
    here = sum(
        process["host"] == LOCAL and process["device"] in on_cpu and process["role"] == WORKER
        for process in config["processes"]
    )
    if here * threads > cores:
        by = f" of {threads} threads each" if threads > 1 else ""
        return [
            f"{here} processes{by} compute on this machine, which has {cores} cores: they share cores, and times "
            "are not those of a cluster"
        ]
    return []


def check_ports(config: Mapping[str, Any], jobs: int = 1) -> None:
    """Check that every listening process of this machine would find a free port.

    Args:
        jobs: number of queued jobs like this one; each keeps its ports while it waits.

    Raises:
        ConflictError: `ports` has too few free ones.
    """
    conf, processes = config["conf"], config["processes"]
    if conf["ports"] is None or len(processes) == 1 or config["job"].get("launcher"):
        return
    listening = [process for process in processes if process["role"] == SERVER] or processes
    needed = jobs * sum(process["host"] == LOCAL for process in listening)
    first, _, last = conf["ports"].partition("-")
    free = 0
    for port in range(int(first), int(last) + 1):
        free += _is_free(port)
        if free >= needed:
            return
    raise ConflictError(
        f"job_conf.ports is {conf['ports']}, and {free} of them can be bound on this machine, "
        f"where {needed} are needed",
        "end what listens there, or give another range; without `ports` any free port is used",
    )


def _is_free(port: int) -> bool:
    try:
        listen("", str(port)).close()
    except StartError:  # taken, or below 1024 and not for this user
        return False
    return True


def folder_problem(folder: Path, processes: int) -> str:
    """Return why a folder cannot hold a run of so many processes, or "". The folder need not exist."""
    while not os.path.lexists(folder):
        folder = folder.parent
    if not os.path.isdir(folder):
        return f"{folder} is not a folder"
    if not os.access(folder, os.W_OK | os.X_OK):
        return f"{folder} is not writable: it is read-only, or belongs to another user"
    return space_problem(str(folder), shutil.disk_usage(folder).free, processes)


def space_problem(folder: str, free: int, processes: int) -> str:
    """Return a message if `free` bytes are too few for the keys and logs of a run, or ""."""
    needed = MIN_FREE + processes * MIN_FREE_PER_PROCESS
    return f"{folder} has {free >> 10} kB free, less than {needed >> 10}" if free < needed else ""


def log_path_problems(spec: Spec, processes: int) -> Iterator[Problem]:
    """Yield a problem if log_path cannot hold a run of that many processes."""
    wrong = folder_problem(absolute(spec.log_path) / spec.job_name, processes)
    if wrong:
        yield Problem(spec.location("log_path"), "log_path", f"is {spec.log_path!r}, and {wrong}", REMEDY)


def _data_files(spec: Spec, config: Mapping[str, Any]) -> Iterator[Problem]:
    """Check the files of the data set and of its partition, and clients, if all processes that read them run here."""
    if all(process["host"] == LOCAL for process in config["processes"]):
        for group in ("dataset", "partition"):
            yield from _files_of(group, spec, config["conf"][group])
        yield from _hub_folders(spec, config["conf"])
        yield from client_problems(spec, config)


def _hub_folders(spec: Spec, conf: Mapping[str, Any]) -> Iterator[Problem]:
    """Check a folder that is named in place of a repository on the Hugging Face Hub."""
    for group, choice in (("model", "pretrained"), ("dataset", "huggingface")):
        name = str(conf[group].get("name")) if conf[group]["_name_"] == choice else ""
        if is_path(name) and not spec.setup_commands and not os.path.isdir(expanded(name)):
            wrong = f"is {shown(name)}, and there is no folder {expanded(name)}"
            yield Problem(spec.location("job_conf", group), f"job_conf.{group}.name", wrong, "correct the path")


def _files_of(group: str, spec: Spec, conf: Mapping[str, Any]) -> Iterator[Problem]:
    names_root = bool(os.environ.get("KUIPER_DATA"))
    for parameter, paths in {} if conf.get("download") else conf.get("_files_", {}).items():
        given, where = conf[parameter], spec.location("job_conf", group)
        if spec.setup_commands and (not names_root if given is None else given.startswith("~")):
            continue  # the commands may set it: export KUIPER_DATA=..., or HOME=...
        try:
            folder = data_folder(given) if parameter == "root" else in_full(parameter, given, group)
        except SpecError as error:
            yield Problem(where, "", error.message, error.remedy)
            continue
        missing = [first_missing(str(folder), entry) for entry in paths]
        if all(missing) and given is None and (key := missing_beside_spec(conf, spec.path.parent)):
            wrong = f"is {shown(conf[key])}, and there is no such file beside the spec"
            yield Problem(where, f"job_conf.{group}.{key}", wrong, "correct the name, or write its full path")
        elif all(missing):
            looked = " or ".join(str(folder / path) for path in missing)
            called, remedy = spec.missing(group, conf["_name_"], parameter)
            if given is None:
                remedy += ", or export KUIPER_DATA=..."
            if "download" in conf:
                remedy += ", or write `download: true`"
            if command := download_command(conf):
                remedy = f"run {command}; or {remedy}"
            wrong = f"is {shown(given)}, and there is no {looked}"
            yield Problem(where, called, wrong, remedy)


def _traces(spec: Spec, config: Mapping[str, Any]) -> Iterator[Problem]:
    """Check the traces of the virtual clock, which the first process reads, if that runs here."""
    conf = config["conf"]
    if conf["clock"] != "virtual" or config["processes"][0]["host"] != LOCAL:
        return
    for group in ("devices", "availability"):
        chosen = conf.get(group) or {}
        for parameter in chosen.get("_files_", ()):
            if spec.setup_commands and chosen[parameter].startswith("~"):
                continue  # the commands may set HOME
            try:
                path = in_full(parameter, chosen[parameter], group)
                _read_trace(group, path, os.path.getmtime(path) if path.exists() else 0.0)
            except SpecError as error:
                yield Problem(spec.location("job_conf", group), "", f"job_conf.{error.message}", error.remedy)


@cache
def _read_trace(group: str, path: Path, changed: float) -> None:
    """Read a trace once for all jobs of a command."""
    (traces.capacities if group == "devices" else traces.timelines)(path)


def client_problems(spec: Spec, config: Mapping[str, Any]) -> Iterator[Problem]:
    """Yield a problem if fewer clients than `num_workers` hold as many samples as `partition` asks for.

    A malformed file is a problem too. A missing file is reported by another check.
    """
    conf = config["conf"]
    file = None if has_client_datasets(conf) else _client_file(conf["dataset"], conf["partition"])
    try:
        sizes = _sizes(file, os.path.getmtime(file)) if file else []
    except OSError:
        return
    except SpecError as error:
        key = "partition.path" if "_client_map_" in conf["partition"] else "dataset.root"
        yield Problem(location_of(spec, config, key), "", f"job_conf.{key}: {error.message}", error.remedy)
        return
    nodes, partition = conf["num_workers"], conf["partition"]
    least, most = partition.get("min_samples", 1), partition.get("max_samples")
    few_enough = [size for size in sizes if most is None or size <= most]
    many_enough = [size for size in reversed(sizes) if size >= least]
    left = sum(size >= least for size in few_enough)
    if not sizes or left >= nodes:
        return
    remedies = [f"`num_workers: {left}`"] if left else []
    bounds = f"{least} samples or more" if most is None else f"{least} to {most} samples"
    wrong = f"{left} of the {len(sizes)} clients in {file} have {bounds}"
    if len(sizes) < nodes and left:
        key, wrong = "num_workers", f"is {nodes}, and {wrong}"
    else:
        key = "partition.min_samples" if len(few_enough) > left else "partition.max_samples"
        wrong = f"is {least if key.endswith('min_samples') else most}, and {wrong}, where num_workers is {nodes}"
        for name, counted in (("min_samples", few_enough), ("max_samples", many_enough)):
            if len(counted) > left:  # other clients take part if this bound is moved
                bound = counted[min(nodes, len(counted)) - 1]
                count = sum(size >= bound if name == "min_samples" else size <= bound for size in counted)
                remedies.append(f"`{name}: {bound}`, which leaves {count} clients")
    called = f"job_conf.{spec.document.words.get(key, key)}"
    yield Problem(location_of(spec, config, key), called, wrong, f"write {', or '.join(remedies)}")


def _client_file(dataset: Mapping[str, Any], partition: Mapping[str, Any]) -> Path | None:
    """Return the file that names the client of each sample, None where none is known."""
    if "_client_map_" in partition:
        return Path(expanded(partition[partition["_client_map_"]]))
    listings = dataset.get("_clients_", ()) if partition.get("_by_client_") else ()
    return next(filter(Path.is_file, (Path(expanded(dataset["root"]), name) for name in listings)), None)


@cache
def _sizes(file: Path, changed: float) -> list[int]:
    """Return the samples of each client, the most first; a file is read once for all jobs of a command."""
    return sorted(samples_by_client(str(file)).values(), reverse=True)


def missing_libraries(spec: Spec, config: Mapping[str, Any]) -> Iterator[Problem]:
    """Yield a problem for each choice whose `_requires_` names a library that this interpreter lacks.

    A process that runs in another environment reports a missing library itself, when it starts.
    """
    from kuiper.config.compose import runs_here  # only commands that compose pay for its import

    for group, choice in config["conf"].items() if runs_here(spec, config["job"]["mode"] == "simulate") else ():
        required = choice.get("_requires_", {}) if isinstance(choice, Mapping) else {}
        if missing := [name for name in required if find_spec(name) is None]:
            extras = ",".join(dict.fromkeys(required[name] for name in missing))
            yield Problem(
                spec.location("job_conf", group),
                f"job_conf.{group}",
                f"is {choice['_name_']}, which needs libraries that are not installed here: {', '.join(missing)}",
                f"run `pip install -e '.[{extras}]'` in the clone, or `pip install {pip_arguments(missing)}`, "
                "on every host",
            )


def location_of(spec: Spec, config: Mapping[str, Any], key: str) -> str:
    """Return the line of "seed", "model" or "model.name" in the spec."""
    group, _, parameter = key.partition(".")
    conf = config["conf"][group]
    name = conf.get("_name_", "") if isinstance(conf, Mapping) else ""
    paths = [("job_conf", key), ("job_conf", group, name, parameter), ("job_conf", group, parameter)]
    known = [path for path in paths if path in spec.document.locations]
    return spec.location(*known[0]) if known else spec.location("job_conf", group)
