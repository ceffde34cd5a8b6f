"""Decide what a watcher does next. The functions here do no I/O and read no clock."""

from collections.abc import Collection, Sequence
from copy import copy

from kuiper.agent import timeouts
from kuiper.cluster.restart import health
from kuiper.cluster.restart.observation import (
    Abandon,
    Access,
    Action,
    GiveUp,
    Limits,
    Memory,
    Observation,
    Refill,
    Restart,
    Run,
    Wait,
)
from kuiper.cluster.runs.active import is_between_attempts
from kuiper.cluster.runs.states import GIVEN_UP, State
from kuiper.errors import Cause
from kuiper.results.early_end import is_held, is_paused


def decide(seen: Observation, memory: Memory, limits: Limits) -> tuple[list[Action], Memory]:
    """Return the actions that an observation calls for, and the memory for the next decision."""
    memory = _copied(memory)

    # 1. Learn from what each run has done. A new checkpoint refills its attempts.
    refilled = [run for run in seen.runs if health.note_progress(run, memory) and run.job.recoveries]
    actions: list[Action] = [Refill(run) for run in refilled]
    runs = [run for run in seen.runs if not run.is_starting]
    for run in runs:
        health.note_failures(run, memory)

    # 2. Give up dead hosts. Their runs are LOST in the next observation.
    health.count_silence(seen, memory, limits.patience)
    for host, seconds in memory.silence.items():
        if seconds >= limits.patience and not any(run.disk_problem for run in runs):
            actions.append(GiveUp(host, f"has been silent for {seconds:.0f} s"))

    # 3. Count each new failure against its host, once for all runs.
    due = [run for run in runs if fault_of(run) and not _obstacle(run, seen) and not _is_pausing(run, seen, memory)]
    due = [run for run in due if run not in refilled and attempts_used(run) < limits.attempts]
    memory.failures.update({host for run in due for host in health.culprits(run, memory)})

    # 4. Restart, move or abandon each run that needs it. Waiting runs restart for free only after a reboot or
    # together with a run that pays, so recovery stays finite.
    another_pays = not all(map(_was_waiting, due))
    for run in (run for run in runs if run not in refilled):
        was_rebooted = any(one.cause is Cause.REBOOTED for one in run.status.processes)
        is_free = is_held(run.status.early_end) or (_was_waiting(run) and (another_pays or was_rebooted))
        if action := _obstacle(run, seen) or _next_step(run, seen, memory, limits, is_free):
            actions.append(action)
    return actions, memory


def after_try(memory: Memory, restarts: Sequence[Restart], prevented_by: Collection[str], now: float) -> Memory:
    """Return the memory after some restarts were tried together, given the hosts that have prevented them."""
    memory = _copied(memory)
    memory.failures.update(set(prevented_by))
    memory.broken.update(prevented_by)
    for restart in restarts:
        run_id = restart.run.job.run_id
        memory.tries[run_id] = memory.tries.get(run_id, (0, 0.0))[0] + 1, now
        memory.preventers[run_id] = frozenset(prevented_by).difference(restart.targets or restart.run.hosts)
    return memory


def fault_of(run: Run) -> str:
    """Return why a run cannot go on without a restart; "" if it can, or if that is not known yet."""
    job, status = run.job, run.status
    if job.scheduled:  # A scheduler requeues by itself, and its stops are deliberate.
        has_ended = status.over or status.processes[0].state is State.QUEUED  # A LOST job in the queue cannot start.
        return status.reason if has_ended and status.state in (State.FAILED, State.LOST) else ""
    lost = [one for one in status.processes if one.state in (State.LOST, State.STAGED, State.PLANNED)]
    if status.processes[0].state is State.SUCCEEDED or is_held(status.early_end):
        absent = {one["rank"] for one in status.degraded if one["back_at"] is None}
        lost = [one for one in lost if status.processes.index(one) in absent]
    if status.state not in (State.SUCCEEDED, State.STOPPED) or is_paused(status.early_end):
        lost += [one for one in status.processes if one.host in job.given_up]
    if lost:
        why = GIVEN_UP if lost[0].host in job.given_up else lost[0].reason or "it never started, or its folder is gone"
        return f"{lost[0].name} on {lost[0].host}: {why}"
    if is_between_attempts(job, status, run.is_restarting):
        return "its last recovery did not finish"
    return status.reason if status.state is State.FAILED and status.settled else ""


def attempts_used(run: Run) -> int:
    """Return a run's count of attempts. The agent of rank 0 continues it from the number that its restart was given."""
    first = run.status.processes[0]
    is_unused = first.alive and bool(first.starting)  # The agent's last restart is still waiting for the others.
    return max(run.job.recoveries, len(first.blamed) - is_unused)


def _obstacle(run: Run, seen: Observation) -> Wait | None:
    """Return what has to change before anything can be done for a run."""
    if run.disk_problem:
        return Wait(run, f"nothing can be recovered while {run.disk_problem}; free space there")
    unreached = sorted({one.host for one in run.job.processes if not run.status.processes[one.rank].reached})
    if not unreached:
        return None
    hosts, is_online = ", ".join(unreached), health.is_online(run, seen)
    if refusal := _refusal(run, seen, unreached if is_online else {*unreached, *run.candidates}):
        return refusal
    if run.job.scheduled:
        return Wait(run, f"waiting for an answer from {hosts} or its scheduler")
    if not run.candidates:
        return Wait(run, f"{run.job.lock} is from a release before 0.4.0 and cannot be moved: waiting for {hosts}")
    if not is_online:
        return Wait(run, f"neither {hosts} nor any other host answers; check the network, or {_add_spare(run)}")
    return Wait(run, f"{hosts} is silent; it is replaced if that lasts and its processes take no part in steps")


def _next_step(run: Run, seen: Observation, memory: Memory, limits: Limits, is_free: bool) -> Action | None:
    """Return the action for a run all of whose hosts have answered or were given up."""
    job, sick, used = run.job, health.sick_hosts(run, memory), attempts_used(run)
    answering = [host for host in run.candidates if seen.access.get(host) is Access.ANSWERS]
    healthy = [host for host in answering if host not in sick]
    leaving = run.hosts & sick if healthy else sick & health.sickest_hosts(run, memory, answering)
    preventers = leaving & memory.preventers.get(job.run_id, frozenset())
    for one in run.status.processes:
        is_stuck = one.state is State.FAILED and one.pid is not None  # It has survived SIGKILL.
        prevents_move = one.host in preventers and memory.failures[one.host] > health.FAILURES + 1
        if (is_stuck or (prevents_move and fault_of(run))) and run.candidates and one.host not in job.given_up:
            memory.failures[one.host] += health.FAILURES
            return GiveUp(one.host, f"cannot end or hand over {one.name}", run)

    if not (reason := fault_of(run) or _reason_to_leave(run, seen, memory, leaving)):
        if run.cut_off:
            return Wait(run, f"{', '.join(sorted(run.cut_off))} is cut off; check the network, or {_add_spare(run)}")
        return Wait(run, _own_fault(run, memory)) if health.has_own_fault(run, memory) else None
    # The agents may have spent all attempts on a sick host before a watcher could replace it.
    is_spent_by_host = job.recoveries < limits.attempts and leaving & health.failing_hosts(run, memory)
    full = [one for one in run.status.processes if one.disk_full or one.cause is Cause.DISK_FULL]
    if used >= limits.attempts and not (full or is_spent_by_host or is_held(run.status.early_end)):
        advice = _own_fault(run, memory) or f"see `kuiper logs {job.run_id} --errors`, then `resume` it"
        note = f"{job.job_name} is {run.status.state} after {used} recoveries: no attempt is left; {advice}"
        return Abandon(run, note) if run.status.state.final else Wait(run, note)
    is_stuck_there = any(one.disk_full for one in full) and not set(healthy).difference(one.host for one in full)
    if is_stuck_there or (full and _is_pausing(run, seen, memory)):  # Only another try shows if a quota has room.
        return Wait(run, f"{job.job_name} waits for disk space on {full[0].host}; free some there, and it continues")
    if _is_pausing(run, seen, memory):
        note = f"{job.job_name} keeps failing on all hosts that answer; repair one, or {_add_spare(run)}"
        return Wait(run, note) if answering and not healthy else None

    attempts = min(used if is_free or full else used + 1, limits.attempts)
    has_no_files = job.stranded or any(one.state is State.PLANNED for one in run.status.processes)
    if job.scheduled or not (leaving or has_no_files):
        return Restart(run, reason, attempts, is_free)
    if not answering:
        note = f"no host can take the place of {', '.join(job.given_up or sorted(run.hosts))}; {_add_spare(run)}"
        return _refusal(run, seen, run.candidates) or Wait(run, note)
    health.suspect(run, memory, leaving)
    targets = healthy or [min(answering, key=memory.failures.__getitem__)]
    return Restart(run, reason, attempts, is_free, targets, frozenset(job.given_up).difference(targets))


def _reason_to_leave(run: Run, seen: Observation, memory: Memory, sick: set[str]) -> str:
    """Return why a run that has not failed should leave some of its sick hosts; "" if it need not."""
    if is_held(run.status.early_end) and (hosts := sick & memory.broken):
        return f"jobs cannot start on {', '.join(sorted(hosts))}"
    if run.status.state not in (State.RUNNING, State.QUEUED):
        return ""
    if hosts := sick & health.failing_hosts(run, memory):
        return f"its processes on {', '.join(sorted(hosts))} keep failing"
    hosts = {host for host in sick if any(host in other.cut_off for other in seen.runs)}
    return f"{', '.join(sorted(hosts))} is cut off from its other processes" if hosts else ""


def _is_pausing(run: Run, seen: Observation, memory: Memory) -> bool:
    tries, ended = memory.tries.get(run.job.run_id, (0, 0.0))
    return tries > 0 and seen.time < ended + timeouts.recovery_pause(tries)


def _was_waiting(run: Run) -> bool:
    return run.status.state is not State.FAILED and not any(one.began for one in run.status.processes)


def _refusal(run: Run, seen: Observation, hosts: Collection[str]) -> Wait | None:
    if not (refused := sorted(host for host in hosts if seen.access.get(host) is Access.REFUSED)):
        return None
    remedy = f"make `ssh {refused[0]}` work without a prompt, then run `kuiper wait {run.job.lock}`"
    return Wait(run, f"the login to {', '.join(refused)} is refused; {remedy}", refused)


def _add_spare(run: Run) -> str:
    return f"name a spare with `kuiper wait {run.job.lock} --recover --spare HOST`"


def _own_fault(run: Run, memory: Memory) -> str:
    if not health.has_own_fault(run, memory):
        return ""
    suspicion = memory.suspicions[run.job.run_id]
    return (
        f"{', '.join(suspicion.processes)} fails as it did on {', '.join(suspicion.hosts)}, so no other host is tried; "
        f"see `kuiper logs {run.job.run_id} --errors`; a process that is killed may need more memory than a host has"
    )


def _copied(memory: Memory) -> Memory:
    return Memory(**{name: copy(value) for name, value in vars(memory).items()})
