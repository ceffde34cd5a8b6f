"""Random sequences of faults and commands keep the invariants of recovery (see docs/architecture.md)."""

import random
from dataclasses import replace

import pytest

from kuiper.cluster.restart import decide, health, resume
from kuiper.cluster.restart.observation import Access, Observation
from kuiper.cluster.runs import active
from kuiper.cluster.runs.states import JobStatus
from tests.support.modelled_cluster import FAULTS, HOSTS, Cluster

TICKS, KINDS = [0, 1, 4], ["job", "greedy", "race", "default"]
# The methods of `Sequences` that are events, with their relative frequency and the values of their arguments.
EVENTS = {
    "begin": (0, {"kind": KINDS, "then": TICKS}),
    "host_fails": (4, {"host": HOSTS, "fault": FAULTS, "then": TICKS}),
    "host_is_repaired": (1, {"host": HOSTS, "then": TICKS}),
    "reboot": (2, {"rebooted": ["abc", "a", "b"], "then": TICKS}),
    "submitter_changes": (2, {"fault": ["", "offline", "full", "no agent", "suspended", "dead"], "then": TICKS}),
    "submit": (1, {"kind": KINDS}),
    "submit_is_interrupted": (1, {"started": [0, 1, 2], "is_killed": [False, True], "then": TICKS}),
    "submit_with_an_earlier_release_and_stop": (1, {}),
    "command": (4, {"name": ["stop", "stop_elsewhere", "resume", "clean", "wait"], "then": TICKS}),
}


class Sequences:
    """Each method is one event, followed by some time."""

    def __init__(self) -> None:
        self.cluster = Cluster()

    def run(self, count: int) -> None:
        for _ in range(count):
            self.cluster.tick()

    def begin(self, kind: str, then: int) -> None:
        self.cluster.submit(kind)
        self.run(then)

    def host_fails(self, host: str, fault: str, then: int) -> None:
        self.cluster.set_fault(host, fault)
        self.run(then)

    def host_is_repaired(self, host: str, then: int) -> None:
        self.cluster.faults.pop(host, None)
        self.run(then)

    def reboot(self, rebooted: str, then: int) -> None:
        for host in rebooted:
            self.cluster.set_fault(host, "off")
            del self.cluster.faults[host]
        self.run(then)

    def submitter_changes(self, fault: str, then: int) -> None:
        self.cluster.wait()
        self.cluster.submitter = fault
        self.run(then)

    def submit(self, kind: str) -> None:
        self.cluster.submit(kind)

    def submit_is_interrupted(self, started: int, is_killed: bool, then: int) -> None:
        self.cluster.stop()
        self.cluster.interrupt_submit(started, is_killed)
        self.run(then)

    def submit_with_an_earlier_release_and_stop(self) -> None:
        self.cluster.submit("job", unchecked=True)
        self.cluster.stop()

    def command(self, name: str, then: int) -> None:
        getattr(self.cluster, name)()
        self.run(then)

    def teardown(self) -> None:
        self.cluster.settle()


def draw_events(rng: random.Random) -> list:
    """Draw a sequence. Each one leaves out some kinds of event, so that the others meet more often."""
    weights = [weight * (rng.random() < 0.6) for weight, _ in EVENTS.values()]
    names = rng.choices(list(EVENTS), weights, k=rng.randint(2, 8)) if any(weights) else []
    return [(name, {key: rng.choice(values) for key, values in EVENTS[name][1].items()}) for name in ["begin", *names]]


def violation(events: list) -> AssertionError | None:
    state = Sequences()
    try:
        for name, arguments in events:
            getattr(state, name)(**arguments)
        state.teardown()
    except AssertionError as error:
        return error
    return None


def explore(sequences: int, number: int = 0) -> None:
    """Raise the first violation, with the events that are needed for it.

    The sequences are independent. Hypothesis derives many of its examples from earlier ones, and missed planted faults.
    """
    rng = random.Random(number)
    for _ in range(sequences):
        events = draw_events(rng)
        if violation(events):
            for index in reversed(range(1, len(events))):
                if violation(shorter := events[:index] + events[index + 1 :]):
                    events = shorter
            error = violation(events)
            error.add_note("\n".join(f"state.{name}(**{arguments})" for name, arguments in events))
            raise error


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("number", range(10))
def test_the_invariants_hold(number: int) -> None:
    explore(2000, number=number)


def test_a_killed_submit_whose_server_is_lost_does_not_block_the_next() -> None:
    state = Sequences()
    state.submit_is_interrupted(is_killed=True, started=2, then=0)
    state.reboot(rebooted="a", then=0)
    state.submit(kind="job")
    state.teardown()
    assert state.cluster.newest[0].has_succeeded and not state.cluster.runs[0].live_ranks


def test_a_host_that_no_longer_prevents_a_move_is_not_given_up() -> None:
    state = Sequences()
    state.begin(kind="job", then=0)
    for host, fault, then in (("a", "off", 0), ("a", "full", 1), ("a", "bad card", 0), ("b", "full", 4)):
        state.host_fails(host=host, fault=fault, then=then)
    state.teardown()
    assert state.cluster.runs[0].has_succeeded


def test_a_host_that_has_only_prevented_restarts_in_place_is_not_given_up() -> None:
    state = Sequences()
    state.begin(kind="race", then=4)
    for host, fault in (("a", "bad card"), ("d", "hidden"), ("e", "full")):
        state.host_fails(host=host, fault=fault, then=1)
    state.host_is_repaired(host="a", then=4)
    state.host_fails(host="d", fault="full", then=0)
    state.host_is_repaired(host="e", then=0)
    state.teardown()
    assert not state.cluster.runs[0].job.given_up


def test_a_failure_is_remembered_when_another_one_causes_the_move() -> None:
    state = Sequences()
    state.begin(kind="greedy", then=0)
    state.submitter_changes(fault="offline", then=4)
    state.submitter_changes(fault="", then=0)
    state.host_fails(host="a", fault="full", then=4)
    state.teardown()
    assert state.cluster.runs[0].hosts_left == 1


def test_a_failure_is_remembered_when_rank_0_is_lost_before_the_move() -> None:
    state = Sequences()
    state.begin(kind="greedy", then=0)
    state.host_fails(host="b", fault="hidden", then=4)
    state.host_fails(host="a", fault="off", then=0)
    state.teardown()
    assert state.cluster.runs[0].hosts_left == 1
    assert "worker_2 fails as it did on c" in state.cluster.runs[0].note


def test_a_failure_follows_the_job_across_a_resume_and_the_move_of_another_process() -> None:
    state = Sequences()
    state.begin(kind="greedy", then=1)
    state.host_fails(host="c", fault="cut", then=4)
    state.host_fails(host="b", fault="full", then=1)
    state.command(name="resume", then=4)
    state.teardown()
    assert state.cluster.runs[0].hosts == ["a", "e", "e"]
    assert "worker_2 fails as it did on d" in state.cluster.runs[0].note


def test_a_new_watcher_does_not_move_a_job_back_to_a_host_that_it_has_left() -> None:
    state = Sequences()
    state.begin(kind="greedy", then=1)
    state.host_fails(host="c", fault="cut", then=0)
    state.host_fails(host="e", fault="refuses", then=4)
    state.submitter_changes(fault="no agent", then=1)
    state.host_fails(host="a", fault="off", then=4)
    state.teardown()
    assert state.cluster.runs[0].hosts == ["b", "b", "b"]


def test_a_repaired_host_is_tried_again_when_all_hosts_have_failed() -> None:
    state = Sequences()
    state.begin(kind="job", then=1)
    for host in HOSTS:
        state.host_fails(host=host, fault="full", then=0)
    state.run(20)
    state.host_is_repaired(host="d", then=0)
    state.teardown()
    assert state.cluster.runs[0].has_succeeded and state.cluster.runs[0].hosts == ["d", "d", "d"]


def test_a_full_disk_that_all_hosts_share_uses_no_attempts(monkeypatch: pytest.MonkeyPatch) -> None:
    state = Sequences()
    state.begin(kind="job", then=1)
    cluster, [run] = state.cluster, state.cluster.runs
    monkeypatch.setattr(cluster, "_restart", lambda run, action: cluster._start(run, action.attempts) or set())  # There is room to start.
    cluster.faults = dict.fromkeys(HOSTS, "full")
    state.run(100)
    assert "waits for disk space" in run.note and run.job.recoveries == 0
    cluster.faults = {}
    state.teardown()
    assert run.has_succeeded


@pytest.mark.parametrize("rebooted", ["", "abc"])
def test_stop_does_not_succeed_while_an_earlier_run_is_only_partly_stopped(rebooted: str) -> None:
    state = Sequences()
    state.begin(kind="greedy", then=4)
    state.host_fails(host="d", fault="hidden", then=0)
    state.reboot(rebooted=rebooted, then=0)
    state.command(name="stop", then=0)
    state.submit(kind="job")
    state.command(name="stop", then=0)
    assert len(state.cluster.runs) == 2 and not state.cluster.is_stopped


def refusal_as_silence(seen, memory, limits, real=decide.decide):
    access = {host: Access.SILENT if one is Access.REFUSED else one for host, one in seen.access.items()}
    return real(Observation(seen.time, seen.runs, access), memory, limits)


def without_held_runs(seen, memory, limits, real=decide.decide):
    return real(Observation(seen.time, [run for run in seen.runs if not run.status.early_end], seen.access), memory, limits)


def with_old_steps_as_new(run, real=health.training_hosts):
    processes = tuple(replace(one, has_stepped=one.step is not None) for one in run.status.processes)
    return real(replace(run, status=replace(run.status, processes=processes)))


EARLIER_FAULTS = {
    "a restarted worker seems to train": (health, "training_hosts", with_old_steps_as_new, 4),
    "stop ends only the newest run": (active, "runs_to_stop", lambda newest, of_name, stopped: newest, 1),
    "clean takes a LOST run": (active, "is_removable", lambda status: status.over and status.reached and not status.early_end, 2),
    "a killed submit seems to run": (active, "_defect", lambda job, status, marks: "", 4),
    "a refused login is silence": (decide, "decide", refusal_as_silence, 3),
    "time offline counts as silence": (health, "is_online", lambda run, seen: True, 3),
    "held runs are not moved": (decide, "decide", without_held_runs, 4),
    "a stop from elsewhere is not seen": (JobStatus, "stopped_elsewhere", False, 1),
    "a job with a dead server seems to run": (active, "is_server_left_alone", lambda job, status: False, 4),
    "a young job cannot be resumed": (resume, "_begins_again", lambda status, of_study, config: False, 6),
    "every failure is the host's": (health, "suspect", lambda run, memory, left: None, 5),
}


@pytest.mark.parametrize("fault", EARLIER_FAULTS)
def test_the_sequences_find_planted_faults(fault: str, monkeypatch: pytest.MonkeyPatch) -> None:
    module, name, faulty, invariant = EARLIER_FAULTS[fault]
    monkeypatch.setattr(module, name, faulty)
    with pytest.raises(AssertionError, match=f"^{invariant}: "):
        explore(5000)
