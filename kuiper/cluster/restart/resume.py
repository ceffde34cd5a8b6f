"""Resume a job: a new attempt in the same run directory, with the same code."""

import time
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from kuiper.agent.processes import alive
from kuiper.agent.protocol import Order, SeriesPlace
from kuiper.cluster.credentials import secret_values
from kuiper.cluster.files import names_locked
from kuiper.cluster.hosts.connect import connect
from kuiper.cluster.hosts.parallel import in_parallel
from kuiper.cluster.launchers.choice import launcher_of
from kuiper.cluster.prepare.attempt import attempt_files
from kuiper.cluster.prepare.code import Lease
from kuiper.cluster.prepare.preflight import REMEDY, check_ports, folder_problem
from kuiper.cluster.prepare.run_dirs import refuse_duplicates
from kuiper.cluster.prepare.run_files import File, series_files, write_files
from kuiper.cluster.progress import Progress, silent
from kuiper.cluster.restart.adopt import adopt
from kuiper.cluster.restart.carry import restore_checkpoints
from kuiper.cluster.restart.changes import UNCHANGED, Changes, changed_config
from kuiper.cluster.restart.earlier_run import EarlierRun, follow_project, prepare_again, read_orders, report_changes
from kuiper.cluster.restart.extend import extended
from kuiper.cluster.restart.move import Move, move, move_to, silent_hosts
from kuiper.cluster.restart.stored_spec import host_spec
from kuiper.cluster.runs import ledger, watch
from kuiper.cluster.runs.checkpoint_files import stored_steps
from kuiper.cluster.runs.incomplete import incomplete
from kuiper.cluster.runs.ledger import Job, config_of, myself, unit_of
from kuiper.cluster.runs.phase import Phase
from kuiper.cluster.runs.saved_step import saved_step
from kuiper.cluster.runs.start import end_defunct, rollback_on_failure, start_all
from kuiper.cluster.runs.states import INTERRUPTED, JobStatus, State
from kuiper.cluster.runs.stop import end_old_processes, stop_all, withdraw_stops
from kuiper.cluster.runs.submits import word_for
from kuiper.errors import ConflictError, JobFailed, JobStopped, SpecError, Unreachable
from kuiper.kinds import kind_of
from kuiper.results.caveats import caveat_lines
from kuiper.results.corrections import release_faults

SHOWN = 5
"""Number of jobs whose starting point is printed."""


def resume(jobs: Sequence[Job], progress: Progress = silent, changes: Changes = UNCHANGED) -> list[Job]:
    """Resume the jobs of one submit that have not succeeded, with the code of that submit.

    They may be some jobs of a study whose other jobs still run or wait. They are then queued behind those.

    A job continues from the newest checkpoint that all its processes have. It starts from its first step if it has not
    trained yet, or belongs to a study and has no checkpoint. Jobs of a study whose hosts cannot be reached are skipped,
    because they may still be running, and so are those that run or wait.

    Returns:
        The jobs that were started.

    Raises:
        ConflictError: all jobs have succeeded, a job has trained without reaching a checkpoint, it or another job of
            its name is running, or the ports are taken.
        SpecError: a job keeps no checkpoints, its configuration or code is missing, or a secret is not in the
            environment.
        HostError, JobFailed: a process did not start, or the disk is full or read-only; processes that had started
            are stopped.
    """
    jobs[0].require_own()
    # No watcher may act between the move and the start. A watcher that restarts a job already holds this lock.
    idle = [job for job in jobs if not ledger.is_alive(job.submitter)]  # The others are refused without waiting.
    with names_locked(() if changes.is_recovery else {f"{job.lock}+recovery" for job in idle}):
        return _resume(jobs, progress, changes)


@dataclass
class _Attempt:
    """The plan for the next attempt of a job.

    Attributes:
        stored, config: the configurations of its last attempt and of this one.
        spec_hash: its new identity if it becomes longer; else "".
        begins_again: True if it starts without looking for a checkpoint.
        beginning: tells the user where it starts.
    """

    stored: dict[str, Any]
    config: dict[str, Any]
    spec_hash: str
    begins_again: bool
    beginning: str


def _resume(jobs: Sequence[Job], progress: Progress, changes: Changes) -> list[Job]:
    # 1. Find the jobs to resume, and plan where each one starts.
    end_defunct(jobs, progress)
    longer = extended(jobs, changes.conf) if changes.conf else {}
    if not changes.is_recovery:
        _end_incomplete(jobs, progress)
    reopened = {*longer, *(() if changes.of_search or changes.is_recovery else _repairable(jobs))}
    if changes.hosts or changes.host_files:
        _move(jobs, changes, reopened, progress)
    elif not changes.is_recovery:
        end_old_processes([job for job in jobs if job.stranded])  # their hosts may be back
    seen = _unfinished(jobs, progress, reopened)
    of_study = len(jobs) > 1 or changes.of_search  # a search may continue one run of its study
    attempts = {job.run_id: _plan(job, status, changes, of_study, longer.get(job.run_id, "")) for job, status in seen}

    # 2. Read what the earlier attempts were started with.
    found, locks = [job for job, _ in seen], {job.lock for job in jobs}
    with names_locked(locks):
        follow_project(found, progress)
        adopt(found, progress)
    orders = {job.run_id: read_orders(job) for job in found}
    secrets = _secrets(orders[found[0].run_id])

    taken: list[Job] = []
    with Lease() as lease, rollback_on_failure(taken, progress):
        # 3. Under the lock, look at the jobs again, prepare their hosts, and take them over in the ledger.
        with names_locked(locks):
            seen = _still_unfinished(found, reopened, changes)
            unfinished = [job for job, _ in seen]
            earlier = _prepare_hosts(unfinished, attempts, orders, lease, progress)
            withdraw_stops([job for job, status in seen if status.stopped_elsewhere])
            _count_attempt(unfinished, attempts, changes)
            taken += unfinished
            _take_over(taken)
            if not (changes.is_recovery or changes.is_automatic):
                _restore_checkpoints(taken, attempts)
            files, places = _queued(taken)

        # 4. Write the files of the attempts, and start them.
        for job in taken:
            _update_orders(job, earlier[job.run_id], places, changes)
            files += _files(job, attempts[job.run_id], earlier[job.run_id], secrets, changes)
        write_files(files, progress)
        _report_beginnings(taken, list(attempts.values()), progress)
        configs = [attempts[job.run_id].config for job in taken]
        start_all(taken, configs, progress, of_search=changes.of_search, is_new_request=bool(changes.launcher))
    return taken


def _end_incomplete(jobs: Sequence[Job], progress: Progress) -> None:
    """End what is left of the jobs that have lost a process before their first step, so that they can start again."""
    seen = watch.observe_unfinished([job for job in jobs if job.series and len(job.processes) > 1])
    if found := [job for job, status in incomplete(seen) if status.reached and status.alive]:
        _secrets(read_orders(found[0]))  # Without them, the jobs could not start again.
        progress(f"stopping what is left of {len(found)} waiting job{'s' * (len(found) > 1)} with lost processes")
        stop_all(found, grace=0.0, deliberate=False)


def _secrets(orders: Mapping[str, Order]) -> dict[str, str]:
    return secret_values(next(iter(orders.values()))["secrets"])


def _plan(job: Job, status: JobStatus, changes: Changes, of_study: bool, spec_hash: str) -> _Attempt:
    stored = config_of(job)
    config, begins_again = changed_config(stored, changes), False
    if not kind_of(config).has_checkpoints:
        beginning = f"{job.job_name} starts its script again, which may continue from its own checkpoint"
    elif begins_again := _begins_again(status, of_study, stored):
        beginning = f"{job.job_name} has no checkpoint: it begins again"
    else:
        beginning = _start_point(job, status, config, changes.accept_loss)
    return _Attempt(stored, config, spec_hash, begins_again, beginning)


def _still_unfinished(jobs: Sequence[Job], reopened: Collection[str], changes: Changes) -> list[tuple[Job, JobStatus]]:
    """Repeat `_unfinished` under the lock, and refuse the jobs that must not start now."""
    names, run_ids = [job.job_name for job in jobs], {job.run_id for job in jobs}
    refuse_duplicates(names, project=jobs[0].project, resumed=run_ids)
    seen = _unfinished(jobs, longer=reopened)
    for job, _ in seen:
        if (changes.is_recovery or changes.is_automatic) and job.paths.stopped.exists():
            raise JobStopped(f"{job.job_name} was stopped meanwhile")
        if wrong := folder_problem(job.run_dir, len(job.processes)):
            raise JobFailed(f"{job.job_name} {job.run_id} cannot go on: {wrong}", REMEDY)
    return seen


def _prepare_hosts(
    jobs: Sequence[Job],
    attempts: Mapping[str, _Attempt],
    orders: Mapping[str, dict[str, Order]],
    lease: Lease,
    progress: Progress,
) -> dict[str, EarlierRun]:
    """Make the code, ports and folders of some jobs ready, and return their earlier runs by run id."""
    earlier = {
        job.run_id: prepare_again(job, attempts[job.run_id].config, orders[job.run_id], lease, progress) for job in jobs
    }
    first, config = jobs[0], attempts[jobs[0].run_id].config
    if not earlier[first.run_id].restaged and progress is not silent:  # It reads all the code.
        report_changes(first, config["job"]["allow"], progress)
    check_ports(config, len(jobs))
    _renew(jobs)
    return earlier


def _count_attempt(jobs: Sequence[Job], attempts: Mapping[str, _Attempt], changes: Changes) -> None:
    for job in jobs:
        job.resumes += 1
        job.spec_hash = attempts[job.run_id].spec_hash or job.spec_hash
        job.recoveries = job.recoveries if changes.is_recovery else 0
        if not job.scheduled:  # Under a scheduler, 0 means no limit.
            job.at_once = job.at_once or int(len(jobs) > 1)  # release 0.1.0 did not record it


def _take_over(jobs: Sequence[Job]) -> None:
    """Record that this command starts the jobs, and forget how their last attempts ended."""
    ledger.update(jobs, final=None, failure=None, submit_limit="", submitter=myself())
    for job in jobs:
        job.paths.stopped.unlink(missing_ok=True)
        for process in job.processes:  # These copies describe the earlier attempt and its model.
            (job.paths.process(process.name).folder / "exit.json").unlink(missing_ok=True)


def _restore_checkpoints(jobs: Sequence[Job], attempts: Mapping[str, _Attempt]) -> None:
    """Replace damaged checkpoints by fetched copies, and correct the plans accordingly."""
    for job, step in zip(jobs, in_parallel(restore_checkpoints, jobs), strict=True):
        attempt = attempts[job.run_id]
        if step:
            attempt.begins_again = False
            attempt.beginning = f"{job.job_name} continues from its checkpoints of {unit_of(job)} {step}"
        elif step == 0 and attempt.stored["job"].get("recover"):
            attempt.beginning = f"{job.job_name} has no undamaged checkpoint: it begins again"


def _update_orders(job: Job, run: EarlierRun, places: Mapping[tuple[str, str], SeriesPlace], changes: Changes) -> None:
    """Give the agents of a job their places in the queues, and the count of attempts."""
    for process in job.processes:
        run.orders[process.name] |= run.overrides(process.name)
        run.orders[process.name]["series"] = places.get((job.run_id, process.host))
    if "failures" in (first := run.orders[job.processes[0].name]):  # its agent continues the count
        first["failures"] = {
            "checkpoint": changes.reached.get(job.run_id, 0),
            "blamed": [[]] * changes.attempts.get(job.run_id, job.recoveries),
        }


def _files(job: Job, attempt: _Attempt, run: EarlierRun, secrets: Mapping[str, str], changes: Changes) -> list[File]:
    code = run.record if run.restaged or job.branch or run.config != attempt.stored else None
    resumes = not attempt.begins_again
    return attempt_files(
        job, run.config, run.orders, run.hosts, secrets, code, resumes=resumes, keep_warm=changes.keep_warm
    )


def _report_beginnings(jobs: Sequence[Job], attempts: Sequence[_Attempt], progress: Progress) -> None:
    for attempt in attempts[:SHOWN]:
        progress(attempt.beginning)
    if len(attempts) > SHOWN:
        progress(f"and {len(attempts) - SHOWN} more")
    for line in dict.fromkeys(line for job in jobs for line in caveat_lines(release_faults(job.run_dir))):
        progress(f"warning: a resumed run keeps its release's code, and its {line}")


def _repairable(jobs: Sequence[Job]) -> list[str]:
    """Return the ids of the runs that have succeeded without some nodes, and kept a default checkpoint from before."""
    degraded = [job for job in jobs if len(job.processes) > 1 and (job.final is None or job.final.get("degraded"))]
    degraded = [job for job in degraded if config_of(job)["job"].get("default_checkpoints")]
    found = []
    for job, status in zip(degraded, watch.observe(degraded, detailed=True), strict=True):
        if status.state is State.SUCCEEDED and status.degraded and status.processes[0].checkpoint:
            oldest = min(stored_steps(job.at(job.processes[0]).folder, job.host(job.processes[0])), default=0)
            found += [job.run_id] if any((one["missing_from"] or 0) > oldest for one in status.degraded) else []
    return found


def _move(jobs: Sequence[Job], changes: Changes, longer: Collection[str], progress: Progress) -> None:
    """Move the jobs that are about to be resumed to the hosts that `changes` names."""
    with names_locked({job.lock for job in jobs}):
        moves: list[Move] = []
        for job, status in zip(jobs, watch.observe(jobs, detailed=True), strict=True):
            if (
                status.over
                and not alive(job.submitter)
                and (job.run_id in longer or status.state is not State.SUCCEEDED)
            ):
                moves.append(move_to(job, host_spec(job, changes.hosts, changes.host_files), len(moves)))
        if moves:
            dead = silent_hosts({run.address for one in moves for run in one.job.host_runs})
            move(moves, lambda job, carrier: carrier.chosen_step(changes.accept_loss), dead, progress)


def _queued(jobs: Sequence[Job]) -> tuple[list[File], dict[tuple[str, str], SeriesPlace]]:
    """Queue jobs behind the unfinished jobs of their study, in the same order on every host.

    Returns:
        The files that list the queues, and the places in them by run id and host.
    """
    own, since = {job.run_id for job in jobs}, time.time()
    others = ledger.of_names([jobs[0].series], jobs[0].project) if jobs[0].series else []
    queue = [*(job for job in others if job.final is None and job.run_id not in own), *jobs]
    if len(queue) == 1:
        return [], {}
    paths = {
        run.address.host: f"{run.run_dir}/series-{job.resumes}.json"  # waiting jobs still read the earlier files
        for job in reversed(jobs)
        for run in filter(job.folders, job.host_runs)
    }
    places: dict[tuple[str, str], SeriesPlace] = {
        (job.run_id, host): {"file": path, "position": position, "since": since}
        for position, job in enumerate(queue)
        for host, path in paths.items()
    }
    return series_files(queue, paths, since), places


def _unfinished(
    jobs: Sequence[Job], progress: Progress = silent, longer: Collection[str] = ()
) -> list[tuple[Job, JobStatus]]:
    """Return the reachable jobs that have ended without success, or are to run `longer`, with their statuses.

    Raises:
        ConflictError: there are none, or a scheduler still has one.
    """
    statuses = list(zip(jobs, watch.observe(jobs, detailed=True), strict=True))
    statuses = [(job, _as_resumable(status, job.run_id in longer)) for job, status in statuses]
    left = [(job, status) for job, status in statuses if status.state is not State.SUCCEEDED]
    dead = {job.run_id: _dead_hosts(job, status) for job, status in left}
    hosts = list(dict.fromkeys(host for own in dead.values() for host in own))
    if hosts and not all(dead.values()):
        statuses = [(job, status) for job, status in left if not dead[job.run_id]]
        count = len(left) - len(statuses)
        progress(f"{count} jobs are left alone, as their hosts cannot be reached: {', '.join(hosts)}")
    elif hosts and not jobs[0].scheduled:
        name = word_for(jobs)
        first = "" if all(status.over for _, status in left) else f"`kuiper stop {name} --give-up {hosts[0]}`, then "
        raise (ConflictError if first else Unreachable)(
            f"{jobs[0].lock} cannot be resumed on {', '.join(hosts)}, which cannot be reached",
            f"try again later, or replace it: {first}`kuiper resume {name}` with -o worker_ips=... or -o ps_ip=...",
        )
    ended = [(job, status) for job, status in statuses if status.over and status.state is not State.SUCCEEDED]
    if ended and not jobs[0].scheduled:
        return ended
    for job, status in statuses:
        if not status.state.final or status.alive:
            one = len(jobs) == 1
            name = word_for(jobs)
            raise ConflictError(
                f"{job.job_name} {job.run_id} is {status.state}: "
                + ("a study is resumed when none of its jobs runs" if ended else "there is nothing to resume"),
                f"wait for {'it' if one else 'them'} (`kuiper wait {name}`), or stop first: `kuiper stop {name}`",
            )
    if not ended:
        one, name = len(jobs) == 1, ledger.study_of(jobs)
        done = f"{jobs[0].job_name} {jobs[0].run_id} has" if one else f"all {len(jobs)} jobs of {name} have"
        raise ConflictError(
            f"there is nothing to resume: {done} succeeded",
            f"`kuiper retry {word_for(jobs)}` runs {'it' if one else 'them'} again from the beginning",
        )
    return ended


def _as_resumable(status: JobStatus, runs_longer: bool) -> JobStatus:
    is_stopped = status.phase is Phase.AWAITS_PLACE or (runs_longer and status.state is State.SUCCEEDED)
    return replace(status, state=State.STOPPED) if is_stopped else status


def _dead_hosts(job: Job, status: JobStatus) -> list[str]:
    return [one.host for one in status.processes if not one.reached or one.host in job.given_up]


def _begins_again(status: JobStatus, of_study: bool, config: Mapping[str, Any]) -> bool:
    """Return True if a job has no checkpoint, and runs again from the beginning instead of being refused."""
    server, every = status.processes[0], config["job"].get("default_checkpoints")
    if every and any(one.skipped_checkpoint and one.checkpoint is None for one in status.processes):
        return of_study
    may_repeat = config["job"].get("recover") or ((of_study or every) and server.step is not None)
    return server.checkpoint is None and bool(may_repeat)


def _start_point(job: Job, status: JobStatus, config: Mapping[str, Any], accept_loss: bool) -> str:
    """Describe where a job that ended without success will continue.

    Raises:
        SpecError: it keeps no checkpoints.
        ConflictError: it has trained, and its server has no checkpoint.
    """
    unit, server, interval = unit_of(job), status.processes[0], config["conf"].get("checkpoint_interval")
    skipped = [one for one in status.processes if one.skipped_checkpoint]
    why = "".join(f" ({one.name} could not write one: {one.skipped_checkpoint})" for one in skipped[:1])
    keeps_none = not (interval or config["job"].get("default_checkpoints") or server.checkpoint)  # a pause writes one
    if keeps_none and (server.step is not None or not (job.series or accept_loss or job.failure == INTERRUPTED)):
        raise SpecError(
            f"{job.job_name} {job.run_id} keeps no checkpoints: it has neither `recover` nor checkpoint_interval",
            f"run it again from the beginning: `kuiper retry {job.run_id}`; or submit it again, with "
            "`recover: true` or with checkpoint_interval in job_conf",
        )
    if server.checkpoint is not None and all(one.checkpoint for one in skipped):
        if (step := saved_step(status)) is not None:
            return f"{job.job_name} continues from its checkpoints of {unit} {step}{why}"
        is_first = len(server.saving.ages) < 2  # Otherwise the processes refuse to discard the work.
        return f"{job.job_name} has no complete checkpoint" + (": it begins again" if is_first else "")
    if server.step is None or not server.reached:
        return f"{job.job_name} had not trained yet: it begins with its first {unit}"
    why = f" (one is kept every {interval} {unit}s)" if interval else why
    raise ConflictError(
        f"{job.job_name} {job.run_id} ended at {unit} {server.step} without a checkpoint{why}: "
        "there is nothing to resume",
        f"run it again from the beginning: `kuiper retry {job.run_id}`",
    )


def _renew(jobs: Sequence[Job]) -> None:
    """Prepare the folders of the processes for another attempt, with one request for all that are on a host.

    Raises:
        ConflictError: a process of the runs is alive.
    """
    for address, folders in ledger.folders_by_address(jobs).items():
        if said := launcher_of(address).renew(connect(address), folders):
            name = word_for(jobs)
            raise ConflictError(
                f"a process of {name} is alive on {address.host}: {said}", f"stop it first: `kuiper stop {name}`"
            )
