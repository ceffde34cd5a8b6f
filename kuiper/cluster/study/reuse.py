"""Search for earlier runs of the same experiment, so that what has succeeded need not be repeated.

Two runs are the same experiment if their resolved configurations are equal, and the code and input files that the
earlier one used are still the same, whatever their names are and however they were started.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kuiper.agent.inputs import MISSING, RECORD, SECONDS, UNKNOWN, fingerprint, sources
from kuiper.agent.protocol import RESUME_CHECK, Fingerprint
from kuiper.cluster.files import read_json
from kuiper.cluster.hosts.connect import connect
from kuiper.cluster.hosts.parallel import in_parallel
from kuiper.cluster.launchers.choice import request_of
from kuiper.cluster.prepare import data
from kuiper.cluster.prepare.code import snapshot_of
from kuiper.cluster.prepare.compose import spec_hash
from kuiper.cluster.prepare.data import sources_of
from kuiper.cluster.prepare.run_files import setup_keys
from kuiper.cluster.prepare.survey import SETUP_TIMEOUT, ask_after_setup
from kuiper.cluster.prepare.used_code import UsedCode
from kuiper.cluster.restart.stored_spec import hash_as_submitted
from kuiper.cluster.runs import ledger, watch
from kuiper.cluster.runs.fetch import fetch_records, is_remote, missing_results
from kuiper.cluster.runs.ledger import Job, PlacedProcess, config_of
from kuiper.cluster.runs.phase import Phase
from kuiper.cluster.runs.project import Project
from kuiper.cluster.runs.states import JobStatus, State
from kuiper.compat.tensor_rule import may_send_frozen
from kuiper.compat.work_rule import WORK_RULE, has_outdated_work
from kuiper.errors import HostError, KuiperError
from kuiper.files.user_paths import DEFAULT_ROOT
from kuiper.identity.code_digest import NOT_THE_USERS
from kuiper.identity.configuration import configuration_key, differing, placement
from kuiper.identity.environment import drift, environment
from kuiper.results.blank_statistics import POSSIBLY_WRONG, WRONG
from kuiper.results.early_end import is_paused
from kuiper.spec.address import Address
from kuiper.spec.hostnames import LOCAL

if TYPE_CHECKING:
    from kuiper.spec.job import Spec


SHOWN = 3
_RESOURCES = "time", "memory", "cpus", "account", "qos"
"""Options of launcher.slurm that may differ between the attempts of a run."""

_CHARGED_WORK = "the work that the virtual clock charges for local_update"
_SENT_FROZEN = "before kuiper 0.9.0, your own step could make nodes send frozen tensors, if the model has any"


class Need(StrEnum):
    """Need of a job to run."""

    DONE = "done"
    PAUSED = "paused"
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
        degraded: the run lost nodes or their state, so it is never reused.
        missing: why the results of the run are neither here nor can be fetched; "" if they are here.
        wrong: a fault of its release may have made its scores wrong, so it is never reused.
        fault: the description of that fault.
        interrupted: a run of this job that has ended early and has a checkpoint: the newest one that can be continued,
            or else the job's newest run.
        obstacles: the settings and files that have changed since, so that it cannot be continued.
        doubt: why the run's own code may keep state outside its checkpoints, so that only `resume` continues it.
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
    degraded: bool = False
    missing: str = ""
    wrong: bool = False
    interrupted: Job | None = None
    obstacles: list[str] = field(default_factory=list)
    doubt: str = ""
    fault: str = ""

    @property
    def resumable(self) -> Job | None:
        """The interrupted run, if continuing it gives the result of a new one."""
        return None if self.obstacles or self.doubt else self.interrupted

    @property
    def because(self) -> str:
        """Keys, files or versions that have changed, the first three of them."""
        if self.resumable:
            return "the earlier run was interrupted; it continues from its checkpoint"
        if self.interrupted and not self.obstacles:
            return f"the earlier run was interrupted; only `resume` continues it, because {self.doubt}"
        if self.degraded:
            return "the earlier run is degraded"
        if self.wrong:
            return f"the earlier run's scores may be wrong: {self.fault}"
        if self.missing:
            return f"the earlier run's results are not here: {self.missing}"
        changed = [*self.keys, *(f"{name} ({how})" for name, how in (self.inputs | self.files).items())]
        more = [f"{len(changed) - SHOWN} more"] if len(changed) > SHOWN else []
        if self.need is Need.DONE and self.environment:
            return f"although now {', '.join(self.environment)}"
        return ", ".join([*changed[:SHOWN], *more])


def search(
    jobs: Sequence[tuple[Spec, Mapping[str, Any]]], accept_code: bool = False, partial: bool = False
) -> list[Finding]:
    """Return for each job of a submit whether it has succeeded before in its project.

    Args:
        jobs: the spec of each, and its configuration.
        accept_code: count runs of other code as well, and runs whose input files cannot be compared.
        partial: for a study with a search, also find the runs that it can continue or has pruned (`Need.PAUSED`).
    """
    project = Project.of_spec(jobs[0][0])
    everything = [job for job in ledger.jobs(project=project) if job.smoke == jobs[0][0].smoke_test and not job.found]
    seen = list(zip(everything, watch.observe(everything), strict=True))
    succeeded = [job for job, status in seen if status.state is State.SUCCEEDED]
    degraded = {job.run_id for job, status in seen if status.degraded}
    wrong = {job.run_id for job, status in seen if status.caveats.keys() & {WRONG, POSSIBLY_WRONG}}
    caveats = {job.run_id: status.caveats for job, status in seen if status.caveats}
    active = [job for job, status in seen if not status.state.final]
    names = {one.job_name for one, _ in jobs}
    newest = {job.job_name: job for job in everything}
    hosts = {process["host"] for _, config in jobs for process in config["processes"]}
    own = [(job, status) for job, status in seen if partial and job.job_name in names and newest[job.job_name] is job]
    paused = {job.run_id: job for job, status in own if _is_partial(job, status, hosts)}
    any_name = accept_code or jobs[0][0].allow  # Reading a configuration is slow, so only likely matches are read.
    likely = [job for job in succeeded if any_name or job.job_name in names or job.origin or job.branch]
    today = _hashes_today([*likely, *paused.values(), *(job for job in active if job.job_name in names)], jobs)
    running = {today.get(job.run_id, job.spec_hash): job for job in active}
    by_hash: dict[str, list[Job]] = {}
    for job in (*paused.values(), *succeeded):
        by_hash.setdefault(today.get(job.run_id, job.spec_hash), []).append(job)
    by_name = {job.job_name: job for job in succeeded}  # the newest
    now, here = snapshot_of(jobs[0][0]), environment()
    current = InputFiles(jobs[0][0], hosts)

    wanted = {job.run_id for one, config in jobs for job in by_hash.get(spec_hash(one, config), [])} - degraded - wrong
    missing = _missing([(job, status) for job, status in seen if job.run_id in wanted])

    def compared(one: Spec, config: Mapping[str, Any], job: Job) -> Finding:
        if job.run_id in degraded:
            return Finding(one, Need.AGAIN, job, degraded=True)
        if job.run_id in wrong:
            fault = caveats[job.run_id].get(WRONG) or caveats[job.run_id][POSSIBLY_WRONG]
            return Finding(one, Need.AGAIN, job, wrong=True, fault=fault.removesuffix("; submit the spec again"))
        if accept_code and may_send_frozen(config_of(job), job.run_dir):
            return Finding(one, Need.AGAIN, job, wrong=True, fault=_SENT_FROZEN)
        if job.run_id in caveats and has_outdated_work(config_of(job), caveats[job.run_id]):
            return Finding(one, Need.AGAIN, job, keys=[_CHARGED_WORK])
        if job.run_id in missing:
            return Finding(one, Need.AGAIN, job, missing=missing[job.run_id])
        files = {} if accept_code else UsedCode(job.run_dir).changes(now)
        inputs = {name: how for name, how in current.changes(job, config).items() if how == CHANGED or not accept_code}
        if job.run_id in paused:
            return Finding(one, Need.AGAIN if files or inputs else Need.PAUSED, job, files=files, inputs=inputs)
        if files or inputs:
            return Finding(one, Need.AGAIN, job, files=files, inputs=inputs, seconds=_seconds(job))
        superseded = newest[job.job_name] is not job
        return Finding(one, Need.DONE, job, environment=_drift(job, here), seconds=_seconds(job), superseded=superseded)

    def distance(finding: Finding) -> tuple[bool, bool]:
        """Rank a run of today's code first, and then one for which only kuiper has changed."""
        files = UsedCode(finding.job.run_dir).changes(now) if finding.job else {}
        return any(not name.startswith(NOT_THE_USERS) for name in files), bool(files)

    found = []
    for one, config in jobs:
        earlier = [compared(one, config, job) for job in reversed(by_hash.get(spec_hash(one, config), []))]
        if good := [each for each in earlier if each.need is not Need.AGAIN]:
            found.append(min(good, key=distance) if accept_code and good[1:] else good[0])
        elif spec_hash(one, config) in running:
            live = running[spec_hash(one, config)]
            found.append(Finding(one, Need.RUNNING, live, superseded=newest[live.job_name] is not live))
        elif earlier:
            found.append(earlier[0])
        elif one.job_name in by_name:
            last = by_name[one.job_name]
            found.append(Finding(one, Need.AGAIN, last, keys=_reasons(last, one, config)))
        else:
            found.append(Finding(one, Need.NEW))
    if partial:  # A search continues its runs by itself.
        return found

    def obstacles(one: Spec, config: Mapping[str, Any], job: Job, status: JobStatus) -> list[str]:
        if _hashes_today([job], [(one, config)]).get(job.run_id, job.spec_hash) != spec_hash(one, config):
            return _reasons(job, one, config)
        if may_send_frozen(config_of(job), job.run_dir):
            return ["the treatment of frozen tensors"]
        if has_outdated_work(config_of(job), status.caveats):
            return [_CHARGED_WORK]
        if job.is_from_artifact or (job.origin and job.scheduled and is_remote(job)):  # `resume` cannot adopt these.
            return ["the project's folder"]
        if status.degraded or not status.reached or job.stranded:
            return ["its nodes" if status.degraded else "the availability of its hosts"]
        files = [] if accept_code else UsedCode(job.run_dir).reachable_changes(now)
        return [*_other_settings(job, one, config), *files] or list(current.changes(job, config))

    due = {each.spec.job_name: index for index, each in enumerate(found) if each.need in (Need.NEW, Need.AGAIN)}
    busy = {job.job_name for job, status in seen if status.phase.is_active}

    def may_continue(job: Job) -> bool:
        """Accept a study's older runs too, so that a mistaken submit in between loses no work."""
        if newest[job.job_name] is job:
            return True
        return bool(job.series) and job.job_name not in busy and job.spec_hash == spec_hash(*jobs[due[job.job_name]])

    over = [job for job, status in seen[::-1] if job.job_name in due and _is_interrupted(status) and may_continue(job)]
    for job, status in zip(over, watch.observe(over, detailed=True), strict=True):
        index, is_older = due[job.job_name], newest[job.job_name] is not job
        if status.processes[0].checkpoint and not is_paused(status.early_end) and not found[index].resumable:
            changed = obstacles(*jobs[index], job, status)
            doubt = "" if changed else _doubt(job)
            if not (is_older and (changed or (doubt and found[index].doubt))):
                found[index] = replace(
                    found[index], interrupted=job, obstacles=changed, superseded=is_older, doubt=doubt
                )
    return found


def _doubt(job: Job) -> str:
    """Return why a run's own code may keep state outside its default checkpoints; "" if all processes rule that out."""

    def of_process(process: PlacedProcess) -> str:
        try:
            return str(json.loads(job.host(process).get(job.at(process).folder / RESUME_CHECK))["doubt"])
        except (HostError, ValueError, KeyError, TypeError):
            return f"{process.name} has not checked your code"

    about = config_of(job)["job"]
    is_checked = about.get("default_checkpoints") and about["allow"]
    return next(filter(None, in_parallel(of_process, job.processes)), "") if is_checked else ""


def _other_settings(job: Job, spec: Spec, config: Mapping[str, Any]) -> list[str]:
    """Name the keys that do not change the result, but that a resumed run would keep at their earlier values."""
    stored = config_of(job)
    before = {**(read_json(job.paths.setup) or {}).get("spec", {}), **stored["conf"]}
    before["study.search"] = stored["job"].get("pause_at")
    before, now = json.loads(json.dumps([before, {**setup_keys(spec), **config["conf"]}], default=str))
    if "slurm" in spec.launcher and "slurm" in stored["job"].get("launcher", {}):
        old, new = request_of(stored["job"]["launcher"]), request_of(spec.launcher)
        is_built_for_gpus = new.may_have_gpus and (now.get("environment", "none") != "none" or now.get("requirements"))
        may_change_nodes = old.may_have_gpus == new.may_have_gpus and not is_built_for_gpus
        free = {*_RESOURCES, *(new.node_kind if may_change_nodes else ())}
        for keys in (before, now):
            block = keys.pop("launcher", None)
            options = (block.get("slurm") or {}) if isinstance(block, dict) else {}
            keys.update({f"launcher.slurm.{key}": value for key, value in options.items() if key not in free})
    return [key for key in {**before, **now} if key != "labels" and before.get(key) != now.get(key)]


def _is_interrupted(status: JobStatus) -> bool:
    """Return True if a run has ended before its last step, and only a user's command would continue it."""
    return (status.phase is Phase.DEFUNCT or not status.phase.is_active) and status.state is not State.SUCCEEDED


def _reasons(job: Job, spec: Spec, config: Mapping[str, Any]) -> list[str]:
    """Name the settings in which a job differs from an earlier run."""
    stored = config_of(job)
    if keys := differing(stored, config):
        return keys
    labels = {"mode": "mode", "tolerate": "on_failure.tolerate", "retry": "on_failure.retry", "parent": "its parent"}
    labels[WORK_RULE] = _CHARGED_WORK
    if keys := [label for key, label in labels.items() if stored["job"].get(key) != config["job"].get(key)]:
        return keys
    if placement(stored) != placement(config):
        return ["hosts"]
    setup = (read_json(job.paths.setup) or {}).get("spec")
    if setup and (setup.get("setup_commands") or []) != (spec.document.data.get("setup_commands") or []):
        return ["setup_commands"]
    if setup and (setup.get("requirements") or spec.environment.requirements):
        return ["requirements"]
    return ["settings that the earlier run did not record"]


def _is_partial(job: Job, status: JobStatus, hosts: set[str]) -> bool:
    """Tell if a search keeps an unfinished run: it has paused before or diverged, on hosts that are still in use."""
    interrupted = job.resumes > 0 and not watch.has_failed(job, status)
    kept = is_paused(status.early_end) or status.diverged is not None or interrupted
    in_use = all(process.host in hosts for process in job.processes)
    return kept and in_use and status.over and status.state is not State.SUCCEEDED


def _missing(succeeded: Sequence[watch.Seen]) -> dict[str, str]:
    """Fetch the results that are not here yet. Return why a run still has none, by run id."""
    away = [pair for pair in succeeded if is_remote(pair[0]) and not watch.has_results(pair[0], pair[1].evaluation)]
    missing = missing_results(away, fetch_records(away))
    for job, status in succeeded:
        if status.evaluation and not (path := job.paths.process(job.processes[0].name).training_perf).exists():
            missing.setdefault(job.run_id, f"{path} was removed")
    return missing


def _hashes_today(runs: Sequence[Job], jobs: Sequence[tuple[Spec, Mapping[str, Any]]]) -> dict[str, str]:
    """Match runs that have a job's configuration and seed under another hash; return the job's hash by run id."""
    hashes = {spec_hash(one, config) for one, config in jobs}
    wanted = {(configuration_key(config, resolved=True), config["conf"]["seed"]): (one, config) for one, config in jobs}
    found = {}
    for run in (run for run in runs if run.spec_hash not in hashes):
        with suppress(KuiperError, KeyError, TypeError):  # it has other settings, or its config.yaml is damaged
            stored = config_of(run)
            one, config = wanted[configuration_key(stored, resolved=True), stored["conf"]["seed"]]
            if hash_as_submitted(run, stored, one, config) == run.spec_hash:  # the same setup and requirements
                found[run.run_id] = spec_hash(one, config)
    return found


def remaining(spec: Spec, found: Sequence[Finding]) -> tuple[Spec | None, dict[str, str]]:
    """Leave out the jobs of a spec that have succeeded, and those that its scheduler has if others are to be added.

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
    if all(one.need is Need.DONE for one in found):
        return None, reused
    queued = []
    for one in found if spec.launcher else ():
        if one.need is Need.RUNNING and one.spec.cell and one.job and one.job.job_name == one.spec.job_name:
            queued.append(one.spec.cell.name)
            reused |= {one.spec.cell.name: str(one.job.run_dir)} if one.superseded else {}
    return spec.without([*done, *(queued if len(done) + len(queued) < len(found) else ())]), reused


def _seconds(job: Job) -> float | None:
    """Return how long a run took; None where its first process ran on another host."""
    ended = read_json(job.paths.process(job.processes[0].name).folder / "exit.json") or {}
    return ended["ended"] - ended["started"] if ended.get("started") else None


def _drift(job: Job, here: Mapping[str, Any]) -> list[str]:
    """Return what differs between this machine and that of a run, if that was a run on this machine."""
    there = read_json(job.paths.environment)
    return drift(there, here) if there and all(process.host == "localhost" for process in job.processes) else []


CHANGED, NOT_FOUND, UNCHECKED = "changed", "not found", "could not be checked"
TIMEOUT = SETUP_TIMEOUT + 2 * SECONDS


class InputFiles:
    """The current input files of the jobs of one submit. Each is fingerprinted once per host.

    Args:
        spec: of any of these jobs, for logins and setup commands.
        hosts: on which these jobs would run.
    """

    def __init__(self, spec: Spec, hosts: set[str]) -> None:
        self._spec = spec
        self._hosts = hosts
        self._known: dict[tuple[str, str], Fingerprint] = {}
        self._failed: set[str] = set()
        self._sources = sources_of(spec, hosts)
        self._copies: dict[str, dict[str, str]] = {}

    def changes(self, job: Job, config: Mapping[str, Any]) -> dict[str, str]:
        """Return {file: CHANGED, NOT_FOUND or UNCHECKED} for an earlier run of the job that `config` describes."""
        named, found = sources(config["conf"]), {}

        def compare(process: PlacedProcess) -> None:
            address = job.host_run(process).address
            if process.host not in self._hosts:  # a simulation that would now run elsewhere
                host = config["processes"][0]["host"]
                address = self._spec.here if host == LOCAL else self._spec.address(host, python="python3")
            outdated = self._outdated(address)
            if outdated and job.origin and self._reads_only_copies(named):  # They are not at their new path yet.
                address, outdated = self._spec.here, {}
            found.update(outdated)
            recorded = self._recorded(job, process)
            for key, source in named.items():
                now = self._now(address, source) or Fingerprint(name=key, digest=UNKNOWN, modified=0.0)
                if how := UNCHECKED if recorded is None else _difference(recorded.get(key), now, job.created):
                    found[now["name"] + ("" if address.host == LOCAL else f" on {address.host}")] = how

        if named or self._sources:
            in_parallel(compare, list({process.host: process for process in reversed(job.processes)}.values()))
        return dict(sorted(found.items()))

    def _reads_only_copies(self, named: Mapping[str, Mapping[str, Any]]) -> bool:
        """Return True if the inputs that job_conf names lie in `data`, and each path of `data` has one."""
        inputs = [Path(source["path"] or "", part) for source in named.values() for part in source["below"] or [""]]
        within = [{path for path in self._spec.data if each.is_relative_to(path)} for each in inputs]
        return all(within) and set().union(*within) == set(self._spec.data)

    def _outdated(self, address: Address) -> dict[str, str]:
        """Return the paths of `data` whose copies on a host the submit is about to change."""
        if address.host != LOCAL and address.host not in self._copies:
            found = self._copies[address.host] = {}
            for source in self._sources:
                try:
                    found |= {source.label: CHANGED} if data.compare(connect(address), source).files else {}
                except HostError:
                    found[f"{source.label} on {address.host}"] = UNCHECKED
        return self._copies.get(address.host, {})

    def _recorded(self, job: Job, process: PlacedProcess) -> dict[str, Any] | None:
        """Return the record of a process: empty if it wrote none, None if it cannot be read."""
        if collected := read_json(job.paths.process(process.name).folder / RECORD):
            return collected
        if process.host not in self._failed:
            host, path = job.host(process), job.at(process).folder / RECORD
            try:
                return json.loads(host.get(path)) if host.exists(path) else {}
            except HostError:
                self._failed.add(process.host)
            except ValueError:
                return None
        return None

    def _now(self, address: Address, source: Mapping[str, Any]) -> Fingerprint | None:
        """Return a fingerprint as a process on that host would take it; None if the host does not answer."""
        key = address.host, json.dumps(source)
        if key not in self._known and address.host not in self._failed:
            try:
                self._known[key] = self._ask(address, source)
            except (HostError, ValueError):
                self._failed.add(address.host)
        return self._known.get(key)

    def _ask(self, address: Address, source: Mapping[str, Any]) -> Fingerprint:
        if address.host == LOCAL and not self._spec.setup_commands:
            return fingerprint(source, DEFAULT_ROOT)
        words = ["inputs", json.dumps(source), DEFAULT_ROOT]
        answer: Fingerprint = ask_after_setup(self._spec, connect(address), words, TIMEOUT).json()
        return answer


def _difference(recorded: Fingerprint | None, now: Fingerprint, submitted: float) -> str:
    """Return how two fingerprints differ; "" if they do not."""
    if UNKNOWN in (now["digest"], recorded and recorded["digest"]):
        return UNCHECKED
    if recorded is None:  # runs before version 0.3.0 have none
        return CHANGED if now["modified"] > submitted else ""
    if recorded["digest"] == now["digest"]:
        return ""
    return NOT_FOUND if now["digest"] == MISSING else CHANGED
