"""Search for earlier runs of the same experiment, so that what has succeeded need not be repeated.

Two runs are the same experiment if their resolved configurations are equal, and the code and input files that the
earlier one used are still the same, whatever their names are and however they were started.
"""

import json
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import cache
from typing import TYPE_CHECKING, Any

from kuiper.agent.protocol import RESUME_CHECK
from kuiper.cluster.files import read_json
from kuiper.cluster.launchers.choice import request_of
from kuiper.cluster.prepare.code import snapshot_of
from kuiper.cluster.prepare.compose import composed
from kuiper.cluster.prepare.run_files import setup_keys
from kuiper.cluster.prepare.used_code import UsedCode
from kuiper.cluster.runs import ledger, watch
from kuiper.cluster.runs.fetch import fetch_records, is_remote, missing_results
from kuiper.cluster.runs.ledger import Job, config_of
from kuiper.cluster.runs.project import Project
from kuiper.cluster.runs.run_state import RunState
from kuiper.cluster.runs.states import JobStatus
from kuiper.cluster.runs.submits import Reader, readers
from kuiper.cluster.study.code_changes import CodeChanges
from kuiper.cluster.study.finding import Finding, Need
from kuiper.cluster.study.input_files import CHANGED, InputFiles
from kuiper.cluster.study.new_scores import apply_scores, can_read_again, has_crash, has_only_crashed, has_other_scores
from kuiper.cluster.study.run_index import RunIndex, WantedJob, hashes_today
from kuiper.compat.changed_defaults import changed_default
from kuiper.compat.keys import comparable
from kuiper.identity.code_digest import NOT_THE_USERS
from kuiper.identity.configuration import differing, placement
from kuiper.identity.environment import drift, environment_of
from kuiper.kinds import kind_of
from kuiper.kinds.project import has_work_folder
from kuiper.results.caveats import ATTRIBUTES_LOST, DATA_REWRITTEN, FILE_MISSED, STATE_LOST
from kuiper.results.corrections.work_rule import WORK_RULE
from kuiper.work.folder import data_sources

if TYPE_CHECKING:
    from kuiper.spec.job import Spec


_RESOURCES = "time", "memory", "cpus", "account", "qos"
"""Options of launcher.slurm that may differ between the attempts of a run."""


def search(
    jobs: Sequence[tuple[Spec, Mapping[str, Any]]], accept_code: bool = False, partial: bool = False
) -> list[Finding]:
    """Return for each job of a submit whether it has succeeded before in its project.

    Args:
        jobs: the spec of each, and its configuration.
        accept_code: count runs of other code as well, and runs whose input files cannot be compared.
        partial: for a study with a search, also find the runs that it can continue or has held back (`Need.PAUSED`).
    """
    if len(kinds := {type(kind_of(config)) for _, config in jobs}) > 1:  # Each has its own code and environment.
        parts = ([job for job in jobs if type(kind_of(job[1])) is kind] for kind in kinds)
        by_name = {each.spec.job_name: each for part in parts for each in search(part, accept_code, partial)}
        return [by_name[spec.job_name] for spec, _ in jobs]
    wanted = [WantedJob(spec, config) for spec, config in jobs]
    index = RunIndex(wanted, any_name=accept_code or has_work_folder(wanted[0].spec), partial=partial)
    judge = _Judge(wanted, index, accept_code)
    found = [_find_result(job, index, judge) for job in wanted]
    return found if partial else _add_interrupted(wanted, found, index, judge)  # A search continues its own runs.


class _Judge:
    """Answers two questions about an earlier run of a job: can it be reused, and can it be continued?"""

    def __init__(self, wanted: Sequence[WantedJob], index: RunIndex, accept_code: bool) -> None:
        self._index, self._accept_code = index, accept_code
        self._code = CodeChanges(snapshot_of(wanted[0].spec), list(wanted[0].spec.secrets))
        self._environment = environment_of(kind_of(wanted[0].config).python(wanted[0].spec))
        self._readers = cache(readers)
        self._inputs = InputFiles(wanted[0].spec, index.hosts)
        results = {run.run_id: run for job in wanted for run in index.results(job) if not self._flaw(job, run)}
        self._missing = _missing([(run, index.status(run)) for run in results.values()])

    def reuse(self, job: WantedJob, run: Job) -> Finding:
        """Return DONE or PAUSED if a run with the job's configuration can be reused, and else AGAIN with the reason."""
        if flaw := self._flaw(job, run):
            return flaw
        if run.run_id in self._missing:
            return Finding(job.spec, Need.AGAIN, run, missing=self._missing[run.run_id])
        files = {} if self._accept_code else self._code.of(run, job.config)
        inputs = self._inputs.changes(run, job.config)
        if self._accept_code:
            inputs = {name: how for name, how in inputs.items() if how == CHANGED}
        if self._index.is_paused(run):
            return Finding(job.spec, Need.AGAIN if files or inputs else Need.PAUSED, run, files=files, inputs=inputs)
        if files or inputs:
            return Finding(job.spec, Need.AGAIN, run, files=files, inputs=inputs, seconds=_seconds(run))
        has_new_scores = has_other_scores(run, job.config)
        reader = Reader(job.name.partition("/")[0], job.spec.path.resolve())
        sharing = self._readers(run.paths.log_path).get(run.run_dir, ()) if has_new_scores else ()
        if has_new_scores and (not can_read_again(run, reader, sharing) or has_crash(run, job.config)):
            return Finding(job.spec, Need.AGAIN, run, keys=["script.scores"], seconds=_seconds(run))
        return Finding(
            job.spec,
            Need.DONE,
            run,
            environment=_drift(run, self._environment),
            seconds=_seconds(run),
            superseded=not self._index.is_newest(run),
            new_scores=job.config if has_new_scores else None,
        )

    def _flaw(self, job: WantedJob, run: Job) -> Finding | None:
        """Return AGAIN for a run that is degraded, lost state or had other data, or that a release has corrected."""
        if self._index.status(run).degraded:
            return Finding(job.spec, Need.AGAIN, run, degraded=True)
        caveats = self._index.status(run).caveats
        if lost := _lost_state(self._index.status(run)):
            return Finding(job.spec, Need.AGAIN, run, wrong=True, fault=lost)
        shares_more = FILE_MISSED in caveats and data_sources(job.config).keys() - data_sources(config_of(run)).keys()
        if DATA_REWRITTEN in caveats or shares_more:
            return Finding(job.spec, Need.AGAIN, run, inputs={"data": CHANGED})
        faults = sorted(self._index.faults(run), key=lambda each: (not each.correction.is_marked, not each.is_certain))
        # For other code than a release's, its change is reason enough.
        is_of_release = bool(faults) and UsedCode(run.run_dir).is_of_release
        for fault in faults:
            if fault.correction.affects == "time":
                return Finding(job.spec, Need.AGAIN, run, keys=[fault.correction.subject])
            if fault.correction.is_marked or self._accept_code or is_of_release:
                return Finding(job.spec, Need.AGAIN, run, wrong=True, fault=fault.sentence)
        return None

    def best(self, reusable: Sequence[Finding]) -> Finding:
        """Prefer a run of today's code, then one for which only kuiper has changed, and then the first."""
        return min(reusable, key=self._code_distance) if self._accept_code and reusable[1:] else reusable[0]

    def _code_distance(self, finding: Finding) -> tuple[bool, bool]:
        files = self._code.of(finding.job, config_of(finding.job)) if finding.job else {}
        return any(not name.startswith(NOT_THE_USERS) for name in files), bool(files)

    def edits_since(self, job: WantedJob, run: Job) -> dict[str, str]:
        """Return the changes of code that an unfinished run has used or may still use."""
        return {} if self._accept_code else self._code.of(run, job.config, is_finished=False)

    def obstacles(self, job: WantedJob, run: Job, status: JobStatus) -> list[str]:
        """Return what has changed since a run was interrupted; [] if it can be continued."""
        if hashes_today([run], [job]).get(run.run_id, run.spec_hash) != job.hash:
            return _reasons(run, job.spec, job.config)
        if faults := self._index.faults(run):
            return [faults[0].correction.subject]
        if run.is_from_artifact or (run.origin and run.scheduled and is_remote(run)):  # `resume` cannot adopt these.
            return ["the project's folder"]
        if status.degraded:
            return ["its nodes"]
        if _lost_state(status):
            return ["the state of your code"]
        if not status.reached or run.stranded:
            return ["the availability of its hosts"]
        files = self.edits_since(job, run)
        return [*_other_settings(run, job.spec, job.config), *files] or list(self._inputs.changes(run, job.config))


def _find_result(job: WantedJob, index: RunIndex, judge: _Judge) -> Finding:
    """Return a run that makes a job unnecessary, or else the reason why the job has to run."""
    earlier = [judge.reuse(job, run) for run in index.results(job)]
    if reusable := [each for each in earlier if each.need is not Need.AGAIN]:
        return judge.best(reusable)
    failed = index.failed(job)
    is_judged_again = failed and has_only_crashed(failed) and has_other_scores(failed, job.config)
    if failed and is_judged_again and (excused := judge.reuse(job, failed)).need is Need.DONE:
        return excused
    if running := index.running(job):
        files = judge.edits_since(job, running) if job.spec.launcher else {}  # Elsewhere, a submit is refused anyway.
        return Finding(job.spec, Need.RUNNING, running, files=files, superseded=not index.is_newest(running))
    if earlier:
        return earlier[0]
    if last := index.last_success(job):
        return Finding(job.spec, Need.AGAIN, last, keys=_reasons(last, job.spec, job.config))
    return Finding(job.spec, Need.NEW)


def _add_interrupted(
    wanted: Sequence[WantedJob], found: Sequence[Finding], index: RunIndex, judge: _Judge
) -> list[Finding]:
    """Give each job that has to run the newest interrupted run that can be continued, or else its newest run."""
    found = list(found)
    places = {
        job.name: place
        for place, (job, one) in enumerate(zip(wanted, found, strict=True))
        if one.need in (Need.NEW, Need.AGAIN) or (one.need is Need.RUNNING and one.job and one.job.job_name != job.name)
    }
    for run, status in index.interrupted([wanted[place] for place in places.values()]):
        place = places[run.job_name]
        if found[place].resumable:
            continue
        obstacles = judge.obstacles(wanted[place], run, status)
        doubt = "" if obstacles else _doubt(run)
        is_older = not index.is_newest(run)
        if is_older and (obstacles or (doubt and found[place].doubt)):  # It is no better than a newer run.
            continue
        found[place] = replace(found[place], interrupted=run, obstacles=obstacles, superseded=is_older, doubt=doubt)
    return found


def _lost_state(status: JobStatus) -> str:
    """Return what a run has lost when it continued from a checkpoint; "" if nothing."""
    return status.caveats.get(STATE_LOST) or status.caveats.get(ATTRIBUTES_LOST, "")


def _doubt(job: Job) -> str:
    """Return why a run's own code may keep state outside its default checkpoints; "" if all processes rule that out."""
    about = config_of(job)["job"]
    is_checked = about.get("default_checkpoints") and about["allow"] and job.kind.records_lookups
    if not is_checked:
        return ""
    state = RunState(job.run_dir, job)
    doubts = (
        state.json(RESUME_CHECK, one.name).get("doubt", f"{one.name} has not checked your code")
        for one in job.processes
    )
    return next(filter(None, doubts), "")


def _other_settings(job: Job, spec: Spec, config: Mapping[str, Any]) -> list[str]:
    """Name the keys that do not change the result, but that a resumed run would keep at their earlier values."""
    stored = config_of(job)
    before = {**(read_json(job.paths.setup) or {}).get("spec", {}), **comparable(stored["conf"])}
    before["study.search"] = stored["job"].get("pause_at")
    before, now = json.loads(json.dumps([before, {**setup_keys(spec), **comparable(config["conf"])}], default=str))
    for script in (keys["script"] for keys in (before, now) if "script" in keys):
        script |= {"resume": None, "rounds": None}  # A resume takes the first from the spec, a later submit the second.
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


def _reasons(job: Job, spec: Spec, config: Mapping[str, Any]) -> list[str]:
    """Name the settings in which a job differs from an earlier run."""
    stored = config_of(job)
    if keys := differing(stored, config):
        written = spec.job_conf | (
            spec.cell.settings if spec.cell else {}
        )  # without what the cell's algorithm inherits
        return [changed_default(key, stored, config["conf"], written) or key for key in keys]
    labels = {"mode": "mode", "tolerate": "on_failure.tolerate", "retry": "on_failure.retry", "parent": "its parent"}
    labels |= {
        WORK_RULE: "the work that the virtual clock charges for your step",
        "variables": "a variable of script.command",
    }
    labels |= {"command_line": "the command line", "split": "the split"}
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


def _missing(succeeded: Sequence[watch.Seen]) -> dict[str, str]:
    """Fetch the results that are not here yet. Return why a run still has none, by run id."""
    away = [pair for pair in succeeded if is_remote(pair[0]) and not watch.has_results(pair[0], pair[1].evaluation)]
    missing = missing_results(away, fetch_records(away))
    for job, status in succeeded:
        if status.evaluation and not (path := job.paths.process(job.processes[0].name).training_perf).exists():
            missing.setdefault(job.run_id, f"{path} was removed")
    return missing


def has_edited_scores(spec: Spec) -> bool:
    """Return True if a single script job differs from its latest run only in how its lines are read."""
    runs = ledger.of_names([spec.job_name], Project.of_spec(spec))
    if not any(run.kind.prints_scores for run in runs):
        return False
    [found] = search(composed(spec))
    return bool(found.new_scores and not found.superseded)


def apply_new_scores(found: Sequence[Finding]) -> int:
    """Read the lines of the reused script runs whose patterns were edited again. Return the number of these runs."""
    edited = [(one.job, one.new_scores) for one in found if one.job and one.new_scores]
    for run, config in edited:
        apply_scores(run, config)
    return len(edited)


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
        is_current = one.need is Need.RUNNING and not one.files
        if is_current and one.spec.cell and one.job and one.job.job_name == one.spec.job_name:
            queued.append(one.spec.cell.name)
            reused |= {one.spec.cell.name: str(one.job.run_dir)} if one.superseded else {}
    return spec.without([*done, *(queued if len(done) + len(queued) < len(found) else ())]), reused


def _seconds(job: Job) -> float | None:
    """Return how long a run took; None where its first process ran on another host."""
    ended = read_json(job.paths.process(job.processes[0].name).folder / "exit.json") or {}
    return ended["ended"] - ended["started"] if ended.get("started") else None


def _drift(job: Job, here: Mapping[str, Any]) -> list[str]:
    """Return what differs between this machine and that of a run, if that was a run on this machine."""
    there = read_json(job.paths.environment) or {}
    return drift(there, here) if there.get("packages") and all(one.host == "localhost" for one in job.processes) else []
