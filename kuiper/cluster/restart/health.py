"""Judge from observations which hosts are dead, and which are sick: they answer, but jobs keep failing on them.

These functions are part of `decide`. They do no I/O, and change only the memory that they are given.
"""

import math
from collections.abc import Collection
from dataclasses import replace

from kuiper.cluster.restart.observation import Access, Memory, Observation, Run, Suspicion
from kuiper.cluster.runs.states import State
from kuiper.errors import Cause
from kuiper.spec.hostnames import LOCAL

FAILURES = 2
"""Failures in a row after which a host is replaced."""
_CONSEQUENCES = {Cause.NONE, Cause.SERVER_GONE, Cause.QUORUM_LOST, Cause.TOO_MANY_BYZANTINE, Cause.NO_CHECKPOINT}
"""The causes with which a process ends because of another one."""


def count_silence(seen: Observation, memory: Memory, patience: float) -> None:
    """Count for how long each host has looked dead. It must do so in several observations, even after a long gap."""
    elapsed = min(seen.time - memory.time, patience / 2)
    unreached = {
        one.host for run in seen.runs if is_online(run, seen) for one in run.status.processes if not one.reached
    }
    training = {host for run in seen.runs for host in training_hosts(run)}
    dead = sorted(host for host in unreached - training if seen.access.get(host) is Access.SILENT)
    memory.silence = {host: memory.silence[host] + elapsed if host in memory.silence else 0.0 for host in dead}
    memory.time = seen.time


def is_online(run: Run, seen: Observation) -> bool:
    """Return True if a host that could take a run answers. This machine counts only if no second host could."""
    remote = [host for host in run.candidates if host != LOCAL]
    return any(seen.access.get(host) is Access.ANSWERS for host in (remote if len(remote) > 1 else run.candidates))


def training_hosts(run: Run) -> set[str]:
    """Return the hosts that take part in a run's steps, as far as the processes on reachable hosts can tell.

    Rank 0 is starting until all processes have joined. A worker that has joined may still be waiting for the others,
    with the steps of an earlier attempt on record.
    """
    first = run.status.processes[0]
    running = (one for one in run.status.processes if one.reached and one.state is State.RUNNING)
    active = (one for one in running if one.step is not None and not (one.starting or one.stalled))
    if not any(one is first or one.has_stepped for one in active):
        return set()
    absent = {one["rank"] for one in run.status.degraded if one["back_at"] is None}
    return {process.host for process in run.job.processes if process.rank not in absent}


def note_progress(run: Run, memory: Memory) -> bool:
    """Return True if a run has a newer checkpoint than ever before, and forget its failures if so."""
    run_id, first = run.job.run_id, run.status.processes[0]
    newest = first.checkpoint or first.script_round or 0
    if run_id in memory.suspicions and newest > memory.suspicions[run_id].step:
        del memory.suspicions[run_id]
    if not run.status.reached or run.disk_problem or newest <= memory.checkpoints.setdefault(run_id, newest):
        return False
    memory.checkpoints[run_id] = newest
    memory.tries.pop(run_id, None)
    memory.failed_steps.pop(run_id, None)
    memory.broken -= run.hosts
    for host in run.hosts:
        del memory.failures[host]
    return True


def note_failures(run: Run, memory: Memory) -> None:
    """Mark the hosts on which a run keeps failing, or clear its former hosts if the failure has followed it."""
    _remember_failed_steps(run, memory)
    suspicion = memory.suspicions.get(run.job.run_id)
    if suspicion and not suspicion.has_followed and _fails_elsewhere(run, suspicion):
        memory.suspicions[run.job.run_id] = replace(suspicion, has_followed=True)
        for host in set(suspicion.hosts) - memory.broken:
            del memory.failures[host]
    memory.broken |= run.cut_off
    memory.failures |= dict.fromkeys(run.cut_off | failing_hosts(run, memory), FAILURES)


def suspect(run: Run, memory: Memory, left: Collection[str]) -> None:
    """Remember the failed processes that a run takes away from some hosts."""
    failed = memory.failed_steps.get(run.job.run_id, {})
    leaving = [one for one in run.job.processes if one.host in set(left) - memory.broken]
    moved = [one for one in leaving if (one.name, one.host) in failed]
    if moved and not has_own_fault(run, memory):
        step = max(failed[one.name, one.host] for one in moved)
        earlier = memory.suspicions.get(run.job.run_id, Suspicion([], [], step))
        hosts = sorted({*earlier.hosts, *(one.host for one in moved)})
        names = sorted({*earlier.processes, *(one.name for one in moved)})
        memory.suspicions[run.job.run_id] = Suspicion(hosts, names, max(step, earlier.step))


def has_own_fault(run: Run, memory: Memory) -> bool:
    """Return True if a run's failure has followed it to another host."""
    suspicion = memory.suspicions.get(run.job.run_id)
    return suspicion is not None and suspicion.has_followed


def sick_hosts(run: Run, memory: Memory) -> set[str]:
    """Return the hosts that a run should avoid. The submitter's machine is never one of them."""
    sick = {host for host, count in memory.failures.items() if count >= FAILURES and host != LOCAL}
    if has_own_fault(run, memory):
        return sick & memory.broken
    suspicion = memory.suspicions.get(run.job.run_id)  # A new watcher has not counted the failures behind it.
    return sick.union(suspicion.hosts) if suspicion else sick


def sickest_hosts(run: Run, memory: Memory, answering: Collection[str]) -> set[str]:
    """Return the broken hosts of a run that have failed far more often than another, which may have been repaired."""
    fewest = min((memory.failures[host] for host in answering), default=math.inf)
    return {host for host in run.hosts & memory.broken if memory.failures[host] > fewest + 2 * FAILURES}


def failing_hosts(run: Run, memory: Memory) -> set[str]:
    """Return the hosts whose device has ended a run, and the one that alone has caused its agents' last restarts."""
    if run.job.scheduled or has_own_fault(run, memory):
        return set()
    last = run.status.processes[0].blamed[-FAILURES:]
    hosts = {process.host for process in run.job.processes if any(process.name in names for names in last)}
    repeated = hosts if len(hosts) == 1 and len(last) == FAILURES and all(last) else set()
    return repeated | {one.host for one in run.status.processes if one.cause is Cause.DEVICE}


def culprits(run: Run, memory: Memory) -> set[str]:
    """Return the host on which a run's failure began; none if it began on several, or is the job's own."""
    hosts = {process.host for process in run.status.processes if process.cause not in _CONSEQUENCES}
    return hosts if len(hosts) == 1 and not (run.job.scheduled or has_own_fault(run, memory)) else set()


def _fails_elsewhere(run: Run, suspicion: Suspicion) -> bool:
    """Return True if a suspected process has failed on a new host, even if others now use its former one."""
    moved = {one.name for one in run.job.processes if one.host not in suspicion.hosts}
    return bool(_failed_processes(run).intersection(moved, suspicion.processes))


def _remember_failed_steps(run: Run, memory: Memory) -> None:
    """Note near which step each process has failed. Rank 0 reports this, and may be lost before the run moves."""
    processes, names = run.status.processes, _failed_processes(run)
    step = max(processes[0].step or 0, *(one.checkpoint or 0 for one in processes)) + 1
    earlier = memory.failed_steps.get(run.job.run_id, {})
    failed = [(one.name, one.host) for one in run.job.processes if one.name in names]
    memory.failed_steps[run.job.run_id] = {**earlier, **{key: max(step, earlier.get(key, 0)) for key in failed}}


def _failed_processes(run: Run) -> set[str]:
    """Return the names of the processes that have failed by themselves, and were not lost with their hosts."""
    processes = run.status.processes
    blamed = {name for names in processes[0].blamed[-1:] for name in names}
    reachable = {one.name for one in processes if one.name in blamed and one.reached and one.state is not State.LOST}
    return reachable | {one.name for one in processes if one.state is State.FAILED and one.cause not in _CONSEQUENCES}
