"""States as functions of what was found in the files: a table, no process involved."""

import json
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from kuiper.agent import look
from kuiper.cli.status import _view
from kuiper.cluster.runs.ledger import HostRun, Job, load
from kuiper.cluster.runs.start import _check_none_ended
from kuiper.cluster.runs.states import (
    INTERRUPTED,
    JobStatus,
    ProcessStatus,
    State,
    job_status,
    process_status,
    stopped_together,
)
from kuiper.display.cells import _seconds_left
from kuiper.display.output import console, status_json
from kuiper.errors import JobFailed
from kuiper.spec.address import Address
from kuiper.spec.placement import PlacedProcess
from tests.support.states import BOOT, ENDED, IDENTITY, NOTHING, RUNNING


def status(name: str = "ps", **changes: Any) -> ProcessStatus:
    facts = {**NOTHING, **changes}
    return process_status(name, "localhost", facts, BOOT, now=100.0)


def ended(name: str = "ps", ahead: float = 0.0, **changes: Any) -> ProcessStatus:
    """On a host whose clock is `ahead` seconds ahead."""
    exit_json = {**ENDED, **changes}
    exit_json["ended"] += ahead
    facts = {**NOTHING, **RUNNING, "alive": False, "agent_alive": False, "exit.json": exit_json}
    return process_status(name, "localhost", facts, BOOT, now=100.0 + ahead)


@pytest.mark.parametrize(
    ("facts", "state", "reason"),
    [
        (NOTHING, State.PLANNED, ""),
        ({"staged": True}, State.STAGED, ""),
        ({"staged": True, "agent": IDENTITY, "agent_alive": True}, State.STARTING, ""),
        (
            {"staged": True, "agent": IDENTITY, "agent_alive": True, "after": "/logs/job-seed1/r1"},
            State.QUEUED, "after job-seed1 r1",
        ),
        (RUNNING, State.RUNNING, ""),
        ({**RUNNING, "agent_alive": False}, State.RUNNING, "its agent died: nothing supervises it"),
        ({**RUNNING, "stop": True}, State.STOPPING, ""),
        ({**RUNNING, "alive": False, "agent_alive": False}, State.LOST, "it died without writing exit.json"),
        ({"staged": True, "agent": {**IDENTITY, "queued": True}}, State.LOST, "the queue in which it waited was killed"),
        (
            {**RUNNING, "alive": False, "agent_alive": False, "proc.json": {**IDENTITY, "boot_id": "boot-0"}},
            State.LOST, "the host was rebooted",
        ),
        ({**RUNNING, "alive": False, "exit.json": ENDED}, State.SUCCEEDED, ""),
        ({"exit.json": {**ENDED, "code": None, "signal": 15, "reason": "stopped"}}, State.STOPPED, ""),
        ({"exit.json": {**ENDED, "code": 3, "reason": "failed"}}, State.FAILED, "exit code 3"),
        (
            {"exit.json": {**ENDED, "code": None, "signal": 9, "reason": "failed", "first_error": "E: x"}},
            State.FAILED, "signal 9: E: x",
        ),
        ({"exit.json": {**ENDED, "code": 143, "reason": "duration"}}, State.FAILED, "duration"),
    ],
)  # fmt: skip
def test_process_state(facts: dict[str, Any], state: State, reason: str) -> None:
    seen = status(**facts)
    assert (seen.state, seen.reason) == (state, reason)


@pytest.mark.parametrize(("changes", "tolerated"), [
    ({"code": None, "signal": 9, "reason": "failed"}, True),
    ({"code": 3, "reason": "failed"}, False),
    ({"code": None, "signal": 9, "reason": "duration"}, False),
    ({"code": None, "signal": 15, "reason": "stopped", "cause": "signal from Slurm"}, False),
])  # fmt: skip
def test_only_a_killed_worker_may_end_during_the_start(changes: dict[str, Any], tolerated: bool) -> None:
    record, process = Job(Path("/logs/x/r"), "x", "r", "cluster", 0.0, 30.0), ended("worker_1", **changes)
    with nullcontext() if tolerated else pytest.raises(JobFailed):
        _check_none_ended(record, [status(**RUNNING), process])
    with pytest.raises(JobFailed):
        _check_none_ended(record, [process])
    assert not any("killed" in key for key in status_json(record, job(process))["processes"][0])


def test_progress_comes_from_the_end_of_the_metrics_whose_first_line_may_be_cut() -> None:
    lines = [
        'oss": 3}',
        json.dumps({"event": "step", "time": 90.0, "step": 4, "loss": 2.0}),
        json.dumps({"event": "evaluation", "time": 91.0, "step": 4, "top_1": 50.0}),
        json.dumps({"event": "step", "time": 92.0, "step": 8, "loss": 1.0}),
        '{"event": "step", "ti',
    ]
    seen = status(**{**RUNNING, "metrics": "\n".join(lines), "heartbeat": {"time": 97.0}})
    assert (seen.step, seen.loss, seen.rate, seen.heartbeat_age) == (8, 1.0, 2.0, 3.0)
    assert seen.evaluation is not None and seen.evaluation["top_1"] == 50.0


def job(*processes: ProcessStatus, submitting: bool = False, failure: str | None = None) -> JobStatus:
    return job_status(processes, submitting, failure)


@pytest.mark.parametrize(("times", "started", "heartbeat", "reason"), [
    ((57, 58), 1, {"time": 99}, "no step for 42 s"),
    ((57, 58), 1, {"time": 99, "suspended": True}, "no step for 42 s; worker_1: suspended by a signal (`kill -CONT` continues it)"),
    ((57, 58), 1, {"time": 60}, "no step for 42 s; worker_1: no heartbeat for 40 s"),
    ((94, 95), 1, {"time": 99, "suspended": True}, ""),  # a quorum does without it
    ((28, 58), 1, {"time": 99}, ""),  # slow steps
    ((57, 58), 95, {"time": 99}, ""),  # just resumed
])
def test_a_stall_is_told_instead_of_rate_and_time_left(
    times: tuple[int, int], started: int, heartbeat: dict[str, Any], reason: str, capsys: pytest.CaptureFixture[str]
) -> None:
    metrics = "\n".join(json.dumps({"event": "step", "time": time, "step": step}) for step, time in enumerate(times))
    facts = {**RUNNING, "metrics": metrics, "proc.json": {**IDENTITY, "started": started}}
    seen = job(status(**facts), status("worker_1", **facts | {"heartbeat": heartbeat}))
    assert (seen.state, seen.reason) == (State.RUNNING, reason)
    console().print(_view(Job(Path("/logs/x/r"), "x", "r", "cluster", 0.0, 30.0), seen))
    shown = " ".join(capsys.readouterr().out.split())
    assert reason in shown and bool(_seconds_left([job(ended()), seen])) == (not reason)
    assert ("steps/s" in shown, "restarting" in shown) == (not reason and started == 1, started > 1)


@pytest.mark.parametrize(("started", "has_stepped"), [(10.0, True), (30.0, False)])
def test_steps_of_an_earlier_attempt_are_no_sign_of_training(started: float, has_stepped: bool) -> None:
    metrics = json.dumps({"event": "step", "time": 20.0, "step": 7})
    worker = status("worker_1", **{**RUNNING, "metrics": metrics, "proc.json": {**IDENTITY, "started": started}})
    assert (worker.step, worker.has_stepped) == (7, has_stepped)


def test_rank_0_decides() -> None:
    worker = status("worker_1", **RUNNING)
    seen = job(ended(), worker)
    assert (seen.state, seen.reason) == (State.SUCCEEDED, "")
    assert job(status(**RUNNING), ended("worker_1", code=1, reason="failed")).state is State.RUNNING


def test_success_without_some_processes_says_so() -> None:
    """Its numbers are those of fewer clients."""
    gone = ended("worker_1", code=3, reason="failed", first_error="SpecError: no data", ended=20.0)
    lost = status("worker_2", **{**RUNNING, "alive": False, "agent_alive": False})
    seen = job(ended(), gone, lost, ended("worker_3"))
    assert (seen.state, seen.reason) == (
        State.SUCCEEDED, "2 of 4 processes failed; worker_1: exit code 3: SpecError: no data")
    assert seen.state.exit_code == 0


def test_a_submit_that_gave_up_says_why_in_status(capsys: pytest.CaptureFixture[str]) -> None:
    record = Job(Path("/logs/x/r"), "x", "r", "cluster", 0.0, 30.0)
    seen = job(ended(code=None, reason="stopped"), failure="node1: no way")
    console().print(_view(record, seen))
    assert "node1: no way" in capsys.readouterr().out


@pytest.mark.parametrize("when", [60.0, 54.0], ids=["after", "before"])
def test_the_first_process_that_went_wrong_is_the_reason(when: float) -> None:
    ps = ended(code=100, reason="failed", first_error="QuorumLost: 3 of 4", ended=when)
    worker = ended("worker_2", code=1, reason="failed", first_error="ValueError: nan", ended=55.0, ahead=500.0)
    later = ended("worker_1", code=1, reason="failed", first_error="ValueError: inf", ended=58.0)
    seen = job(ps, later, worker)
    assert (seen.state, seen.reason) == (
        State.FAILED, "ps: exit code 100: QuorumLost: 3 of 4; first, worker_2: exit code 1: ValueError: nan")
    assert seen.state.exit_code == 100


def test_who_ends_because_the_server_did_is_not_the_first() -> None:
    ps = ended(code=100, reason="failed", first_error="RecordError: no room", ended=60.0)
    worker = ended("worker_1", code=100, reason="failed", first_error="JobFailed: the server is gone: it ended", ended=50.0)
    assert job(ps, worker).reason == "ps: exit code 100: RecordError: no room"
    assert "worker_1" in job(status(**RUNNING), worker).reason


def test_who_ends_because_the_server_was_stopped_was_stopped() -> None:
    gone = ended("worker_1", code=100, reason="failed", first_error="JobFailed: the server is gone: no goodbye")
    seen = stopped_together([ended(code=None, reason="stopped"), gone, ended("worker_2", code=1, reason="failed")])
    assert [one.state for one in seen] == [State.STOPPED, State.STOPPED, State.FAILED]


@pytest.mark.parametrize(("later", "state"), [(-2, State.STOPPED), (1, State.STOPPED), (60, State.FAILED)])
@pytest.mark.parametrize("error", ["QuorumLost: 1 row, at least 2 are needed", "TooManyByzantine: multi_krum needs n >= 2 f + 3"])
def test_who_loses_its_quorum_because_others_were_stopped_was_stopped(later: float, state: State, error: str) -> None:
    """Not if they were stopped long after it had failed."""
    server = ended(code=100, reason="failed", first_error=error, ended=50.0)
    assert stopped_together([server, ended("worker_1", reason="stopped", ended=50.0 + later)])[0].state is state


def test_stopped_is_said_only_when_nothing_lives() -> None:
    stopped = ended(code=None, reason="stopped")
    assert job(stopped, status("worker_1", **RUNNING)).state is State.STOPPING
    assert job(stopped, ended("worker_1", reason="stopped")).state is State.STOPPED
    assert State.STOPPED.exit_code == 103


def test_a_submit_that_died_or_gave_up() -> None:
    staged = status(staged=True)
    assert job(staged, submitting=True).state is State.STAGED
    assert job(staged).state is State.LOST
    assert job(status(**RUNNING), status("worker_1", staged=True), submitting=True).state is State.STARTING
    queued = status(staged=True, agent=IDENTITY, agent_alive=True, after="/logs/job-seed1/r1")
    assert job(queued, queued) == JobStatus(State.QUEUED, "after job-seed1 r1", (queued, queued))
    stopped = ended(code=None, reason="stopped")
    assert job(stopped, failure="no python") == JobStatus(State.FAILED, "no python", (stopped,))
    assert job(stopped, failure=INTERRUPTED).state is State.STOPPED


def test_a_run_that_was_stopped_during_a_restart_does_not_blame_its_submit() -> None:
    stopped = ended(code=None, reason="stopped")
    assert job(stopped, failure=INTERRUPTED).reason == "the submit was interrupted"
    seen = job(replace(stopped, step=20), failure=INTERRUPTED)
    assert (seen.state, seen.reason) == (State.STOPPED, "")


@pytest.mark.parametrize(("last_seen", "may_run"), [(State.RUNNING, True), (State.STOPPED, False), (State.LOST, False)])
def test_a_partly_stopped_job_names_the_host_that_may_still_run_it(last_seen: State, may_run: bool) -> None:
    worker = ProcessStatus("worker_1", "node2", last_seen, "no route to host", reached=False)
    seen = job(ended(code=None, reason="stopped"), worker)
    assert ("processes may still run on node2" in seen.reason) is may_run


def test_a_record_keeps_the_keys_that_older_versions_wrote(tmp_path: Path) -> None:
    """In job.json a job's parts on its hosts are called "sites"."""
    job = Job(tmp_path, "x", "x-id", "cluster", 0.0, 1.0, [PlacedProcess("ps", "one")], [HostRun(Address("one"), "/there")])
    job.save()
    record = json.loads(job.paths.job.read_text())
    assert record["sites"] == [{"address": vars(Address("one")), "run_dir": "/there"}] and "host_runs" not in record
    assert load(tmp_path) == job


@pytest.mark.parametrize(("end", "worker_alive", "settled"), [(99.0, True, False), (99.0, False, True), (80.0, True, True)])
def test_a_job_is_awaited_for_a_while_after_rank_0_has_ended(end: float, worker_alive: bool, settled: bool) -> None:
    """`resume` and `submit` refuse a job while one of its processes is alive."""
    worker = status("worker_1", **RUNNING) if worker_alive else ended("worker_1")
    job = job_status([ended(ended=end), worker], submitting=False)
    assert job.state is State.SUCCEEDED and job.settled is settled
    assert not job_status([status(**RUNNING), worker], submitting=False).settled


def test_a_process_that_a_shutdown_has_ended_is_lost_and_one_that_was_stopped_is_not() -> None:
    facts = {"exit.json": {**ENDED, "reason": "stopped", "boot_id": "an earlier boot"}}
    assert (status(**facts).state, status(**facts).reason) == (State.LOST, "the host was rebooted")
    assert status(**facts, stop=True).state is State.STOPPED
    assert ended(reason="stopped", boot_id=BOOT).state is State.STOPPED


@pytest.mark.parametrize(("attempt", "started", "more", "reason"), [
    (2, 50.0, {}, "started 2 times, continued from step 20"),
    (2, 50.0, {"clients": [1]}, "started 2 times, continued from round 20"),
    (3, 70.0, {}, "started 3 times"),  # this attempt has loaded no checkpoint
    (1, 50.0, {}, ""),  # after `resume`
])
def test_a_rollback_is_told_with_its_step_long_afterwards(
        tmp_path: Path, attempt: int, started: float, more: dict[str, Any], reason: str) -> None:
    events = [{"event": "resumed", "time": time, "step": step} for time, step in ((30.0, 10), (60.0, 20))]
    events += [{"event": "step", "time": 61.0, "step": step, **more} for step in range(21, 1000)]
    (tmp_path / "metrics.jsonl").write_text("".join(json.dumps(event) + "\n" for event in events))
    (tmp_path / "proc.json").write_text(json.dumps({**IDENTITY, "attempt": attempt, "started": started}))
    (tmp_path / "exit.json").write_text(json.dumps({**ENDED, "attempts": attempt}))
    (tmp_path / "training_perf").touch()
    seen = process_status("ps", "localhost", look.report([str(tmp_path)])["folders"][str(tmp_path)], BOOT, now=100.0)
    assert (seen.reason, seen.step) == (reason, 999)


@pytest.mark.parametrize("files", [
    {"proc.json": {**IDENTITY, "started": 50.0}, "exit.json": {**ENDED, "reason": "stopped", "code": 143}},
    {"exit.json": {**ENDED, "started": 50.0}},
    {**RUNNING, "proc.json": {**IDENTITY, "started": 50.0}, "stop": True},
], ids=["stopped", "fetched", "stopping"])
def test_the_rate_after_a_resume_leaves_out_the_time_between_attempts(files: dict[str, Any]) -> None:
    steps = (1, 1.0), (2, 3.0), (3, 60.0), (4, 62.0), (5, 64.0)
    lines = "".join(json.dumps({"event": "step", "step": step, "time": time}) + "\n" for step, time in steps)
    assert status(**files | {"metrics": lines}).rate == 0.5


def test_the_rate_is_that_of_the_present_attempt() -> None:
    def seen(*steps: tuple[int, float], **facts: Any) -> ProcessStatus:
        lines = "".join(json.dumps({"event": "step", "step": step, "time": time}) + "\n" for step, time in steps)
        return status(**{**RUNNING, "proc.json": {**IDENTITY, "started": 90.0}, "metrics": lines, **facts})

    before = (1, 10.0), (11, 11.0)
    assert (seen(*before).step, seen(*before).rate) == (11, None)
    assert seen(*before, (12, 96.0), (18, 99.0)).rate == 2.0
    queued = seen((1, 91.0), (11, 92.0), queue="BeginTime", interruptions={"7.0": "time limit", "7.1": "time limit"})
    assert queued.rate is None and "time limit (2 times)" in queued.reason
