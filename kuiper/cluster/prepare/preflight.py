"""Checks on this machine before any host is contacted: log_path, libraries, data files, ports and cores."""

import os
import shutil
from collections.abc import Iterator, Mapping
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kuiper._base.roles import SERVER, WORKER
from kuiper.agent.ports import listen
from kuiper.agent.processes import usable_cores
from kuiper.agent.protocol import StartError
from kuiper.agent.survey import has_driver
from kuiper.cluster.paths import absolute
from kuiper.cluster.prepare.torch_builds import pip_arguments
from kuiper.compat.keys import fixed_pool
from kuiper.config.locality import runs_here
from kuiper.errors import ConflictError
from kuiper.kinds import kind_of
from kuiper.kinds.project import missing_data
from kuiper.spec.hostnames import LOCAL
from kuiper.spec.launcher_block import advice
from kuiper.spec.schema import InvalidSpec, Problem

if TYPE_CHECKING:
    from kuiper.spec.job import Spec

MIN_FREE, MIN_FREE_PER_PROCESS = 1 << 20, 1 << 16
"""Minimum free bytes for a start and some steps."""
REMEDY = "free space there, or choose a log_path that this user may write to"


def preflight(spec: Spec, config: Mapping[str, Any]) -> None:
    """Check that log_path is writable, and that the libraries and files of a job exist.

    Args:
        config: the resolved configuration.

    Raises:
        InvalidSpec: log_path cannot be used, the data set is missing, or a trace is missing or malformed.
    """
    problems = [
        *log_path_problems(spec, len(config["processes"])),
        *missing_libraries(spec, config),
        *kind_of(config).problems(spec),
        *missing_data(spec),
    ]
    if problems:
        raise InvalidSpec(problems)


def oversubscription(config: Mapping[str, Any]) -> list[str]:
    """Return warnings if a job computes with more threads than it has cores, here or under a scheduler."""
    if config["job"].get("launcher"):
        return advice(config)
    conf, cores = config["conf"], len(usable_cores())
    threads, pool = conf["threads"] or 1, fixed_pool(conf)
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


def missing_libraries(spec: Spec, config: Mapping[str, Any]) -> Iterator[Problem]:
    """Yield a problem for each choice whose `_requires_` names a library that this interpreter lacks.

    A process that runs in another environment reports a missing library itself, when it starts.
    """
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
