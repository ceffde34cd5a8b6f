"""Hosts, agents and time as a model, under the real decision of recovery and the real rules of the commands.

The model has only what happens on hosts and the effects of actions. tests/cluster/test_recovery_sequences.py shows on
real SSH servers that each kind of fault is observed as it is modelled here.
"""

from collections import Counter
from dataclasses import dataclass, field, replace
from pathlib import Path

from kuiper.agent import timeouts
from kuiper.cluster.restart import decide as decision
from kuiper.cluster.restart import resume as resuming
from kuiper.cluster.restart.observation import (
    Abandon,
    Access,
    GiveUp,
    Limits,
    Memory,
    Observation,
    Refill,
    Restart,
    Run,
    Wait,
)
from kuiper.cluster.runs import active
from kuiper.cluster.runs.ledger import HostRun, Job
from kuiper.cluster.runs.phase import Phase
from kuiper.cluster.runs.states import INTERRUPTED, JobStatus, ProcessStatus, State, given_up, job_status
from kuiper.errors import Cause, ConflictError, KuiperError
from kuiper.results.early_end import HELD
from kuiper.results.starting import WAITING
from kuiper.spec.address import Address
from kuiper.spec.placement import PlacedProcess

HOSTS, SPARES = "abcde", "de"
TICK, STEPS, FATAL_STEP = 100.0, 12, 3
DEFAULT = {"job": {"default_checkpoints": 3 * TICK}, "conf": {}}
LIMITS = Limits(attempts=5, patience=2 * TICK)
FAULTS = "off", "hidden", "refuses", "cut", "full", "bad card"
"""A hidden host is partitioned from the submitter, and a cut one from the other hosts."""


@dataclass(eq=False)
class ModelRun:
    """A run. With `recover`, each step writes a checkpoint.

    Attributes:
        processes: the true state and cause of each process, by rank.
        is_greedy: its last process is killed at FATAL_STEP on any host.
        has_watcher: False if its submit was killed, and no command has started one since.
        hosts_left: the number of healthy hosts that its failures have made it leave.
        is_default: it lacks `recover`. It has no watcher, ends at any loss, and has a checkpoint of every third step and of a stop.
        marked: the hosts on which another machine's `stop` has left its mark.
    """

    job: Job
    is_greedy: bool
    is_held: bool
    processes: list[tuple[State, Cause]]
    step: int = 0
    blamed: list[list[str]] = field(default_factory=list)
    is_stepping: bool = False
    is_restarting: bool = False
    is_stopped: bool = False
    is_abandoned: bool = False
    has_watcher: bool = True
    note: str = ""
    hosts_left: int = 0
    mishaps: int = 0
    is_default: bool = False
    checkpoint: int = 0
    marked: set[str] = field(default_factory=set)

    @property
    def hosts(self) -> list[str]:
        return [process.host for process in self.job.processes]

    @property
    def live_ranks(self) -> list[int]:
        return [rank for rank, (state, _) in enumerate(self.processes) if state is State.RUNNING]

    @property
    def has_succeeded(self) -> bool:
        return self.processes[0][0] is State.SUCCEEDED

    @property
    def is_wanted(self) -> bool:
        """True if the user still expects its result."""
        return not (self.has_succeeded or self.marked) and self.is_watched

    @property
    def is_watched(self) -> bool:
        return self.has_watcher and not (self.is_stopped or self.is_abandoned)

    def end(self, ranks: list[int], state: State, cause: Cause = Cause.NONE) -> None:
        for rank in ranks:
            self.processes[rank], self.is_stepping = (state, cause), False


class Cluster:
    """Five hosts and a submitter. All runs have one name. Assertions name the invariant that they check."""

    def __init__(self) -> None:
        self.faults: dict[str, str] = {}
        self.submitter = ""  # or offline, full, no agent, suspended, dead
        self.runs: list[ModelRun] = []
        self.newest: list[ModelRun] = []
        self.memory, self.now, self.count = Memory(), 0.0, 0
        self.is_stopped = False
        self.ever_faulty: set[str] = set()

    # Hosts

    def set_fault(self, host: str, fault: str) -> None:
        self.faults[host] = fault
        self.ever_faulty.add(host)
        for run in self.runs:
            run.mishaps += 1
            if fault == "off":
                run.end([rank for rank in run.live_ranks if run.hosts[rank] == host], State.LOST, Cause.REBOOTED)

    def access(self, host: str, of_watcher: bool = False) -> Access:
        fault = self.faults.get(host)
        if self.submitter == "offline" or fault in ("off", "hidden"):
            return Access.SILENT
        return Access.REFUSED if fault == "refuses" or (of_watcher and self.submitter == "no agent") else Access.ANSWERS

    def cut_off(self, run: ModelRun) -> set[str]:
        return {host for host in run.hosts if self.faults.get(host) == "cut" and len(set(run.hosts)) > 1}

    def tick(self) -> None:
        self.now += TICK
        for run in self.runs:
            self._train(run)
        if self.submitter not in ("suspended", "dead"):
            self._watch()

    def _train(self, run: ModelRun) -> None:
        run.is_stepping = False
        if len(run.live_ranks) < len(run.hosts) or self.cut_off(run):
            if run.is_default:
                run.end(run.live_ranks, State.FAILED, Cause.QUORUM_LOST if 0 in run.live_ranks else Cause.SERVER_GONE)
            return
        causes = {"bad card": Cause.DEVICE, "full": Cause.DISK_FULL}
        failures = [(rank, causes[self.faults[host]]) for rank, host in enumerate(run.hosts) if self.faults.get(host) in causes]
        failures += [(len(run.hosts) - 1, Cause.KILLED)] if run.is_greedy and run.step + 1 == FATAL_STEP else []
        if not failures:
            run.step, run.blamed, run.is_stepping = run.step + 1, [], True
            run.checkpoint = run.checkpoint if run.is_default and run.step % 3 else run.step
            run.end(run.live_ranks if run.step >= STEPS else [], State.SUCCEEDED)
            return
        rank, cause = failures[0]
        if len(run.blamed) < LIMITS.attempts and cause is not Cause.DISK_FULL and not run.is_default:  # Agents do not retry a failed write.
            run.blamed.append([run.job.processes[rank].name])
        else:
            run.end(run.live_ranks, State.FAILED, Cause.QUORUM_LOST if rank else Cause.SERVER_GONE)
            run.end([rank], State.FAILED, cause)

    def status(self, run: ModelRun, of_watcher: bool = False) -> JobStatus:
        job, processes = run.job, []
        for process, (state, cause) in zip(job.processes, run.processes, strict=True):
            last, is_alive = State(job.seen.get(process.name, State.RUNNING)), state is State.RUNNING
            if process.host in job.given_up:
                processes.append(given_up(process.name, process.host, last))
            elif self.access(process.host, of_watcher) is not Access.ANSWERS:
                processes.append(ProcessStatus(process.name, process.host, last, reached=False))
            else:
                processes.append(ProcessStatus(
                    process.name, process.host, state, cause.value, is_alive, step=run.step or None, checkpoint=run.checkpoint or None,
                    starting=WAITING if is_alive and not (run.is_stepping or process.rank) else "", _cause=cause,
                    began=state is not State.STAGED, blamed=run.blamed, has_stepped=run.is_stepping,
                    stopped_elsewhere=process.host in run.marked,
                ))
        job.seen = {process.name: process.state for process in processes}
        status = JobStatus(State.STOPPED, "", tuple(processes), early_end=HELD) if run.is_held else job_status(processes, False)
        marks = active.Marks(is_stopped=run.is_stopped, is_watched=run.is_watched, is_restarting=run.is_restarting)
        status = active.with_phase(job, status, marks)
        if status.stopped_elsewhere and not status.phase.is_recoverable:
            run.is_stopped = True
        return status

    def _start(self, run: ModelRun, attempts: int) -> None:
        assert not self.is_stopped, "1: a run starts after a stop"
        assert run.marked.isdisjoint(run.hosts), "1: a run starts after a stop from another machine"
        assert not run.live_ranks, "2: a run has two live attempts"
        run.step = run.checkpoint
        run.processes = [(State.RUNNING, Cause.NONE)] * len(run.hosts)
        run.blamed, run.is_held, run.is_stopped, run.is_abandoned = [[]] * attempts, False, False, False
        run.job.recoveries, run.job.seen, run.is_restarting = attempts, {}, False
        run.job.submitter, run.has_watcher = None, not run.is_default

    def _can_start(self, run: ModelRun, of_watcher: bool = False) -> bool:
        answers = all(self.access(host, of_watcher) is Access.ANSWERS for host in run.hosts)
        return answers and not run.job.stranded and self.submitter != "full"

    # The watcher

    def candidates(self, run: ModelRun) -> list[str]:
        return list(dict.fromkeys([*SPARES, *run.hosts]))

    def _watch(self) -> None:
        watched = {
            run.job.run_id: run for run in self.runs
            if run.is_watched and run.job.seen.get("ps") is not State.SUCCEEDED
        }
        runs, problem = [], "the disk is full" * (self.submitter == "full")
        for run in watched.values():
            status = self.status(run, of_watcher=True)
            if run.is_stopped:
                continue
            cut_off = self.cut_off(run) if status.reached and status.state is State.RUNNING and not run.job.stranded else ()
            runs.append(Run(run.job, status, False, self.candidates(run), frozenset(cut_off), problem, run.is_restarting))
        access = {host: self.access(host, of_watcher=True) for host in HOSTS}
        actions, self.memory = decision.decide(Observation(self.now, runs, access), self.memory, LIMITS)
        for run_id in watched.keys() - {action.run.job.run_id for action in actions if action.run}:
            watched[run_id].note = ""
        for action in actions:
            run = watched[action.run.job.run_id] if action.run else None
            match action:
                case Refill():
                    run.job.recoveries = 0
                case GiveUp():
                    self._give_up(action.host, [run] if run else list(watched.values()))
                case Restart():
                    self.memory = decision.after_try(self.memory, [action], self._restart(run, action), self.now)
                case Wait():
                    run.note = action.note
                case Abandon():
                    run.note, run.is_abandoned = action.note, True
                    run.end(run.live_ranks, State.STOPPED)
        following = next((run for run in self.newest if not run.has_succeeded), None)  # A race starts one run at a time.
        if following and following.is_held and not following.is_stopped and self._can_start(following, of_watcher=True):
            self._start(following, 0)

    def _give_up(self, host: str, runs: list[ModelRun]) -> None:
        assert self.faults.get(host) in ("off", "hidden", "full", "cut"), "3: a live host is given up"
        for run in (run for run in runs if host in run.hosts):
            is_visible = any(self.access(one, True) is Access.ANSWERS and one not in run.job.given_up for one in run.hosts)
            assert not (run.is_stepping and is_visible), "3: a host that takes part in steps is given up"
            run.job.given_up = sorted({*run.job.given_up, host})

    def _restart(self, run: ModelRun, action: Restart) -> set[str]:
        """Carry out a restart, and return the hosts that prevent it."""
        job, run.is_restarting = run.job, True
        run.end([rank for rank in run.live_ranks if self.access(run.hosts[rank], True) is Access.ANSWERS], State.STOPPED)
        hosts = run.hosts
        for old in sorted(set(hosts) - set(action.targets)) if action.targets else ():
            new = min(action.targets, key=Counter(hosts).__getitem__)
            hosts = [new if host == old else host for host in hosts]
        if full := {host for host in hosts if self.faults.get(host) == "full"}:
            return full
        if action.targets:
            run.hosts_left += len(set(run.hosts) - set(hosts) - self.ever_faulty)
            assert run.hosts_left <= run.is_greedy, "5: a job drops healthy hosts"
            # Processes on hosts that were given up keep the old folders and certificates.
            run.end([rank for rank, host in enumerate(run.hosts) if host in job.given_up], State.STAGED)
            job.processes = [replace(one, host=host) for one, host in zip(job.processes, hosts, strict=True)]
            assert run.marked <= set(job.given_up), "1: a run moves after a stop from another machine"
            run.marked = set()  # No watcher can know of a mark that only dead hosts have.
            job.given_up = [host for host in job.given_up if host not in hosts]
        if not run.is_held:
            self._start(run, action.attempts)
        return set()

    # Commands

    def _seen(self) -> list[tuple[Job, JobStatus]]:
        return [(run.job, self.status(run)) for run in self.runs]

    def _is_refused(self, resumed: list[ModelRun]) -> bool:
        try:
            active.refuse_active(self._seen(), ["job"], [run.job.run_id for run in resumed])
        except ConflictError:
            return True
        return False

    def _end_defunct(self) -> None:
        for run in (run for run in self.runs if self.status(run).phase is Phase.DEFUNCT):
            assert not run.is_wanted, "2: an active run is rolled back"
            self._roll_back(run)

    def _roll_back(self, run: ModelRun) -> None:
        unfinished = [rank for rank, (state, _) in enumerate(run.processes) if not state.final]
        run.end([rank for rank in unfinished if self.access(run.hosts[rank]) is Access.ANSWERS], State.STOPPED)

    def interrupt_submit(self, started: int, is_killed: bool) -> None:
        """Submit a job, and end the command once it has started some of the processes."""
        before = self.newest
        self.submit("job")
        if self.newest is before:
            return
        [run] = self.newest
        run.has_watcher = False
        run.end(list(range(started, len(run.hosts))), State.STAGED)
        if is_killed:
            run.job.submitter = {"boot_id": "", "pid": 0, "start_time": 0}
            assert INTERRUPTED in self.status(run).reason, "4: status hides that a submit was killed"
        else:
            self._roll_back(run)

    def submit(self, kind: str, unchecked: bool = False) -> None:
        """Submit a job, a greedy one, a default one or a race. An `unchecked` one ignores LOST runs, as release 0.5.0 did."""
        self._end_defunct()
        runs = []
        for hosts in ["a", "b", "a"] if kind == "race" else ["abc"]:
            self.count += 1
            placed = [PlacedProcess(f"worker_{rank}" if rank else "ps", host, rank) for rank, host in enumerate(hosts)]
            job = Job(Path(), "job", str(self.count), "cluster", self.now, 0.0, placed, [HostRun(Address("a"), "")])
            runs.append(ModelRun(job, kind == "greedy", True, [(State.STAGED, Cause.NONE)] * len(hosts), mishaps=len(self.faults)))
            runs[-1].is_default = kind == "default"
        is_refused = not all(status.over for _, status in self._seen()) if unchecked else self._is_refused([])
        is_repairable = not (self.faults or self.submitter or any(run.has_watcher or run.is_default for run in self.runs))
        assert not (is_refused and is_repairable), "4: an interrupted submit blocks the next one"
        if is_refused or not all(map(self._can_start, runs)):
            return
        assert unchecked or not any(run.is_wanted for run in self.runs), "2: submit replaces an active run"
        self.runs, self.newest, self.is_stopped = self.runs + runs, runs, False
        self._start(runs[0], 0)
        self._new_watcher()

    def stop(self) -> None:
        tried = {run.job.run_id for run in self.runs if run.is_stopped}
        ids = {job.run_id for job in active.runs_to_stop([run.job for run in self.newest], self._seen(), tried)}
        has_succeeded = True
        for run in (run for run in self.runs if run.job.run_id in ids):
            run.is_stopped = True
            done = [host in run.job.given_up or self.access(host) is Access.ANSWERS for host in run.hosts]
            self._stop(run, [rank for rank in run.live_ranks if done[rank]])
            has_succeeded &= all(done)
        self.is_stopped |= has_succeeded
        assert not (has_succeeded and any(run.live_ranks for run in self.runs)), "1: a run trains after a stop"

    def _stop(self, run: ModelRun, ranks: list[int]) -> None:
        run.checkpoint = run.step if len(ranks) == len(run.hosts) else run.checkpoint
        run.end(ranks, State.STOPPED)

    def stop_elsewhere(self) -> None:
        """Stop from a second machine, which is online and also reaches hidden hosts."""
        for run in (run for run in self.newest if not run.has_succeeded):
            reached = {host for host in run.hosts if self.faults.get(host) not in ("off", "refuses")}
            run.marked |= reached
            self._stop(run, [rank for rank in run.live_ranks if run.hosts[rank] in reached])

    def _check_start_point(self, run: ModelRun) -> None:
        status = self.status(run)
        try:
            told = "" if resuming._begins_again(status, False, DEFAULT) else resuming._start_point(run.job, status, DEFAULT, False)
        except KuiperError as error:
            raise AssertionError(f"6: a job cannot be resumed: {error}") from error
        assert not run.checkpoint or told.endswith(f"step {run.checkpoint}"), "6: a resume ignores a checkpoint"

    def resume(self) -> None:
        self._end_defunct()
        left = [run for run in self.newest if not run.has_succeeded]
        if left and self._can_start(left[0]) and not self._is_refused(left):
            self.is_stopped = False
            for run in left:
                if run.is_default:
                    self._check_start_point(run)
                run.is_stopped, run.marked = False, set()
            self._start(left[0], 0)
            self._new_watcher()

    def clean(self) -> None:
        for run in [run for run in self.runs if active.is_removable(self.status(run))]:
            assert not run.is_wanted, "2: clean deletes an active run"
            self.runs.remove(run)
        self.newest = [run for run in self.newest if run in self.runs]

    def wait(self) -> None:
        for run in (run for run in self.newest if run.job.submitter and run.live_ranks):
            run.has_watcher = True
        if self.submitter in ("dead", "no agent"):
            self._new_watcher()
        self.submitter = "" if self.submitter == "suspended" else self.submitter

    def _new_watcher(self) -> None:
        self.memory, self.submitter = Memory(suspicions=self.memory.suspicions), ""

    def settle(self) -> None:
        """Let no new fault happen, and check that each run finishes or says why it does not."""
        self.wait()
        idle = 0
        while idle * TICK < 4 * timeouts.recovery_pause(100) and any(run.is_wanted for run in self.runs):
            before = [(run.step, run.hosts) for run in self.runs]
            self.tick()
            idle = idle + 1 if before == [(run.step, run.hosts) for run in self.runs] else 0
        for run in (run for run in self.runs if run.is_default and not run.live_ranks):
            status = self.status(run)
            if status.phase.is_active and all(one.reached for one in status.processes[1:]):
                assert f"--give-up {run.hosts[0]}" in status.reason, "4: a dead server's host is not named"
        for run in (run for run in self.runs if run.has_watcher and not (run.has_succeeded or run.is_stopped or run.marked)):
            if run.is_held and run is not next((one for one in self.newest if not one.has_succeeded), None):
                continue
            assert run.note, "4: a run neither finishes nor says why"
            has_hosts = not any(host in self.faults for host in SPARES) and "refuses" not in map(self.faults.get, run.hosts)
            has_spent_attempts = "no attempt is left" in run.note and (run.is_greedy or run.mishaps > 1)
            assert self.submitter or not has_hosts or has_spent_attempts, f"4: healthy hosts remain, and {run.note}"
