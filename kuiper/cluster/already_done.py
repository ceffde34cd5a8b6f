"""Search for earlier runs of the same experiment, so that what has succeeded need not be repeated.

Two runs are the same experiment if their resolved configurations are equal, and the code and input files that the
earlier one used are still the same, whatever their names are and however they were started.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from enum import StrEnum
from typing import TYPE_CHECKING, Any

from kuiper.cluster import watch
from kuiper.cluster.changed_inputs import CHANGED, InputFiles
from kuiper.cluster.composed import spec_hash
from kuiper.cluster.files import read_json
from kuiper.cluster.resume import config_of
from kuiper.cluster.runs import ledger
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.states import State
from kuiper.cluster.staging.own_modules import GROUPS
from kuiper.cluster.staging.prepared_hosts import snapshot_of
from kuiper.cluster.staging.snapshot import SPEC
from kuiper.compat.keys import comparable
from kuiper.errors import KuiperError
from kuiper.identity.code_digest import changes
from kuiper.identity.environment import drift, environment
from kuiper.spec.weights import FOLDER as WEIGHTS

if TYPE_CHECKING:
    from kuiper.spec.job import Spec


NO_CODE = (*(f"kuiper/{room}/" for room in ("cli", "cluster", "analysis")), f"{WEIGHTS}/")
"""Folders of code that decides nothing about what a run computes, and weights, which its configuration names."""


SHOWN = 3


class Need(StrEnum):
    """Need of a job to run."""

    DONE = "done"
    RUNNING = "running"
    NEW = "new"
    AGAIN = "again"


@dataclass(frozen=True)
class Finding:
    """Result of the search for one job of a spec.

    Attributes:
        job: the run that is as good as a new one, or will be; or else the newest successful one of that name.
        keys: of its configuration that differ.
        files: of the code that it used that have changed since: name -> added, removed or changed.
        environment: what else has changed since (versions, processor), which does not make it run again.
        seconds: that the run took.
        inputs: data files that it read and that differ now: name -> how.
        superseded: a newer run has its name, for example one on data that has since been restored.
    """

    spec: Spec
    need: Need
    job: Job | None = None
    keys: list[str] = field(default_factory=list)
    files: dict[str, str] = field(default_factory=dict)
    environment: list[str] = field(default_factory=list)
    seconds: float | None = None
    inputs: dict[str, str] = field(default_factory=dict)
    superseded: bool = False

    @property
    def because(self) -> str:
        """Keys, files or versions that have changed, the first three of them."""
        changed = [*self.keys, *(f"{name} ({how})" for name, how in (self.inputs | self.files).items())]
        more = [f"{len(changed) - SHOWN} more"] if len(changed) > SHOWN else []
        if self.need is Need.DONE and self.environment:
            return f"although now {', '.join(self.environment)}"
        return ", ".join([*changed[:SHOWN], *more])


def search(jobs: Sequence[tuple[Spec, Mapping[str, Any]]], accept_code: bool = False) -> list[Finding]:
    """Return for each job of a submit whether it has succeeded before.

    Args:
        jobs: the spec of each, and its configuration.
        accept_code: count runs of other code as well, and runs whose input files cannot be compared.
    """
    everything = [job for job in ledger.jobs() if job.smoke == jobs[0][0].smoke_test]
    seen = list(zip(everything, watch.observe(everything), strict=True))
    succeeded = [job for job, status in seen if status.state is State.SUCCEEDED]
    running = {job.spec_hash: job for job, status in seen if not status.state.final}
    names = {one.job_name for one, _ in jobs}
    today = _hashes_today([job for job in succeeded if accept_code or job.job_name in names], jobs)
    by_hash: dict[str, list[Job]] = {}
    for job in succeeded:
        by_hash.setdefault(today.get(job.run_id, job.spec_hash), []).append(job)
    by_name = {job.job_name: job for job in succeeded}  # the newest
    now, here = snapshot_of(jobs[0][0]).record, environment()
    newest = {job.job_name: job for job in everything}
    current = InputFiles(jobs[0][0], {process["host"] for _, config in jobs for process in config["processes"]})

    def compared(one: Spec, config: Mapping[str, Any], job: Job) -> Finding:
        files = {} if accept_code else changed_files(job, now)
        inputs = {name: how for name, how in current.changes(job, config).items() if how == CHANGED or not accept_code}
        if files or inputs:
            return Finding(one, Need.AGAIN, job, files=files, inputs=inputs, seconds=_seconds(job))
        superseded = newest[job.job_name] is not job
        return Finding(one, Need.DONE, job, environment=_drift(job, here), seconds=_seconds(job), superseded=superseded)

    found = []
    for one, config in jobs:
        earlier = [compared(one, config, job) for job in reversed(by_hash.get(spec_hash(one, config), []))]
        if good := next((each for each in earlier if each.need is Need.DONE), None):
            found.append(good)
        elif spec_hash(one, config) in running:
            found.append(Finding(one, Need.RUNNING, running[spec_hash(one, config)]))
        elif earlier:
            found.append(earlier[0])
        elif one.job_name in by_name:
            last = by_name[one.job_name]
            found.append(Finding(one, Need.AGAIN, last, keys=differing(config_of(last), config)))
        else:
            found.append(Finding(one, Need.NEW))
    return found


def _hashes_today(runs: Sequence[Job], jobs: Sequence[tuple[Spec, Mapping[str, Any]]]) -> dict[str, str]:
    """Match runs of earlier releases, whose hashes lack newer keys, with jobs; return the job's hash by run id."""
    hashes = {spec_hash(one, config) for one, config in jobs}
    wanted = {json.dumps(comparable(config["conf"]), sort_keys=True): (one, config) for one, config in jobs}
    found = {}
    for run in (run for run in runs if run.spec_hash not in hashes):
        with suppress(KuiperError, KeyError, TypeError):  # it has other settings, or its config.yaml is damaged
            conf = config_of(run)["conf"]
            one, config = wanted[json.dumps(comparable(conf), sort_keys=True)]
            if spec_hash(one, {**config, "conf": conf}) == run.spec_hash:
                found[run.run_id] = spec_hash(one, config)
    return found


def remaining(spec: Spec, found: Sequence[Finding]) -> tuple[Spec | None, dict[str, str]]:
    """Leave out the jobs of a spec that have succeeded.

    Returns:
        The spec with the others, None without any; and the run directory of each cell whose run is not the newest one
        of the cell's name.
    """
    done = {one.spec.cell.name: one for one in found if one.need is Need.DONE and one.spec.cell}
    reused = {
        cell: str(one.job.run_dir)
        for cell, one in done.items()
        if one.job and (one.superseded or one.job.job_name != f"{spec.job_name}/{cell}")
    }
    return (None if all(one.need is Need.DONE for one in found) else spec.without(done)), reused


def changed_files(job: Job, now: Mapping[str, Any]) -> dict[str, str]:
    """Return the files that a run used and that differ now; none if it has no record of its code."""
    old = read_json(job.paths.code)
    if not old:
        return {}
    used = (read_json(job.paths.process(job.processes[0].name).used) or {}).get("files")
    return {name: how for name, how in changes(old, now).items() if _counts(name, used)}


def _counts(name: str, imported: Sequence[str] | None) -> bool:
    """Tell if a run may have used a file: a module that it imported, or another file that the user's modules read."""
    if not imported:
        return not name.startswith(NO_CODE)
    if name.endswith(".py") or name.startswith(("kuiper/", f"{WEIGHTS}/", f"{SPEC}/{GROUPS}/")):
        return name in imported
    return not all(module.startswith("kuiper/") for module in imported)


def differing(old: Mapping[str, Any], new: Mapping[str, Any]) -> list[str]:
    """Return the keys of job_conf that differ between two resolved configurations; "hosts" where only these do."""
    before, after = comparable(old.get("conf", {})), comparable(new["conf"])
    keys = []
    for key in dict.fromkeys([*before, *after]):
        one, other = before.get(key), after.get(key)
        if one == other:
            continue
        inner = [name for name in {**one, **other} if one.get(name) != other.get(name)] if (
            isinstance(one, dict) and isinstance(other, dict) and one.get("_name_") == other.get("_name_")
        ) else []  # fmt: skip
        keys += [f"{key}.{name}" for name in inner] or [key]
    weights = [(config.get("job", {}).get("weights") or {}).get("digest") for config in (old, new)]
    return keys or (["hosts"] if weights[0] == weights[1] else ["the file of init_from"])


def _seconds(job: Job) -> float | None:
    """Return how long a run took; None where its first process ran on another host."""
    ended = read_json(job.paths.process(job.processes[0].name).folder / "exit.json") or {}
    return ended["ended"] - ended["started"] if ended.get("started") else None


def _drift(job: Job, here: Mapping[str, Any]) -> list[str]:
    """Return what differs between this machine and that of a run, if that was a run on this machine."""
    there = read_json(job.paths.environment)
    return drift(there, here) if there and all(process.host == "localhost" for process in job.processes) else []
