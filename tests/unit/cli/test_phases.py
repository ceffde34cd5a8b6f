"""`logs --phases` and `status`: where a step's time goes, on records so small that it is worked out by hand."""

import json
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from kuiper.cli.app import app
from kuiper.cli.phases import ORDER, time_text, times_text
from kuiper.cluster.runs.ledger import HostRun, Job, register
from kuiper.errors import PartlyDone
from kuiper.results.phases import OTHER, PHASES, StepTime, step_time
from kuiper.spec.address import Address
from kuiper.spec.placement import PlacedProcess


def step(number: int, time: float, **phases: float) -> dict[str, Any]:
    return {"event": "step", "step": number, "time": time, **dict.fromkeys(PHASES, 0.0), **phases}


START = {"event": "start", "time": 0.0}
PS = [
    START, {"event": "evaluation", "step": 0, "time": 1.0},
    step(1, 90.0, wait=80.0), step(2, 100.0, aggregate=9.0),
    step(3, 104.0, wait=3.0, aggregate=0.5), {"event": "evaluation", "step": 3, "time": 103.0},
    step(4, 108.0, wait=3.0, aggregate=0.5),
    {"event": "resumed", "step": 4, "time": 1000.0}, step(5, 1050.0, wait=50.0), step(6, 1060.0),
    step(7, 1064.0, wait=3.0, aggregate=0.5),
]  # fmt: skip
TWICE_A_STEP = [
    START, step(1, 1.0), step(1, 2.0), step(2, 3.0), step(2, 4.0),
    step(3, 6.0, compute=1.0), step(3, 8.0, compute=1.0), step(4, 9.0, compute=1.0), step(4, 10.0, compute=1.0),
]  # fmt: skip
ALTERNATING = [
    START, step(1, 1.0), step(2, 2.0), step(1, 3.0), step(2, 4.0),
    step(3, 6.0, compute=1.0), step(4, 8.0, compute=1.0), step(3, 9.0, compute=1.0), step(4, 10.0, compute=1.0),
]  # fmt: skip


@pytest.mark.parametrize(("events", "steps", "seconds", "phases"), [
    (PS, 3, 4.0, {"wait": 3.0, "aggregate": 0.5, OTHER: 0.5}),
    (TWICE_A_STEP, 2, 3.0, {"compute": 2.0, OTHER: 1.0}),
    (ALTERNATING, 2, 3.0, {"compute": 2.0, OTHER: 1.0}),
    (PS[3:5], 1, 4.0, {"wait": 3.0, "aggregate": 0.5, OTHER: 0.5}),  # the end of a file, as `status` reads it
    ([*PS[4:5], step(4, 105.0, wait=1.5)], 1, 1.0, {"wait": 1.5}),  # clocks may be set: nothing is negative
], ids=["resumed", "two lines a step", "of two servers", "tail", "clock"])  # fmt: skip
def test_means(events: list[dict[str, Any]], steps: int, seconds: float, phases: dict[str, float]) -> None:
    mean = step_time(events)
    assert mean == StepTime(steps, seconds, {**dict.fromkeys(PHASES, 0.0), OTHER: 0.0, **phases})
    assert sum(mean.shares.values()) == pytest.approx(1.0)


@pytest.mark.parametrize("events", [[], PS[:4], [{**PS[3], "wait": None}], [{"event": "step", "step": 1}] * 3])
def test_too_few_steps_have_no_mean(events: list[dict[str, Any]]) -> None:
    assert step_time(events) is None


def test_texts() -> None:
    mean = StepTime(5, 0.5, {**dict.fromkeys(PHASES, 0.0), "wait": 0.4, "compute": 0.099, OTHER: 0.001})
    assert times_text(mean, "round") == "500 ms per round: wait 80%, compute 20%"
    assert [time_text(each) for each in (0.0, 2e-7, 3e-6, 0.01234, 0.99999, 12.34, 100.4, 5000.0)] == [
        "0", "0", "3.00 us", "12.3 ms", "1.00 s", "12.3 s", "100 s", "5000 s"]  # fmt: skip
    assert set(ORDER) == {*PHASES, OTHER}


@pytest.fixture
def job(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Job:
    """A job of a server and two workers, one of which has recorded nothing, as it is on disk."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.chdir(tmp_path)
    register(tmp_path / "logs")
    folder = tmp_path / "logs" / "timed" / "timed-id"
    for name, events in {"ps": PS, "worker_1": TWICE_A_STEP}.items():
        (folder / name).mkdir(parents=True)
        (folder / name / "metrics.jsonl").write_text("".join(f"{json.dumps(event)}\n" for event in events) + '{"ev')
    processes = [PlacedProcess(name, "localhost", rank) for rank, name in enumerate(("ps", "worker_1", "worker_2"))]
    made = Job(folder, "timed", "timed-id", "cluster", 0.0, 1.0, processes, [HostRun(Address("localhost"), str(folder))])
    made.save()
    return made


def run(*arguments: str, code: int = 0) -> tuple[str, str]:
    done = CliRunner().invoke(app, list(arguments))
    assert done.exit_code == code, done.output
    return done.stdout, done.stderr


def test_a_table_with_a_row_for_each_process(job: Job) -> None:
    table, notes = run("logs", "timed", "--phases")
    heading, ps, worker = (line.split() for line in table.splitlines())
    assert heading == ["process", "steps", "per", "step", *ORDER]
    none = ["0", "0%"]
    assert ps == ["ps", "3", "4.00", "s", *none * 3, "3.00", "s", "75%", "500", "ms", "12%", *none * 2, "500", "ms", "12%"]
    assert worker == ["worker_1", "2", "3.00", "s", *none, "2.00", "s", "67%", *none * 5, "1.00", "s", "33%"]
    assert "timed worker_2" in notes and notes.count("too few steps") == 1
    assert run("logs", "timed", "--phases", "--rank", "1")[0].split()[-len(worker) :] == worker


def test_json_has_an_object_for_each_process(job: Job) -> None:
    ps, worker, silent = map(json.loads, run("logs", "timed-id", "--phases", "--json")[0].splitlines())
    assert ps["process"] == "ps" and (ps["steps"], ps["seconds"]) == (3, 4.0)
    assert ps["phases"] == {**dict.fromkeys(PHASES, 0.0), "wait": 3.0, "aggregate": 0.5, "other": 0.5}
    assert ps["shares"]["wait"] == 0.75 and worker["shares"]["compute"] == pytest.approx(2 / 3)
    assert silent == {"job_name": "timed", "process": "worker_2", "host": "localhost", "steps": 0,
                      "seconds": None, "phases": None, "shares": None}  # fmt: skip


@pytest.mark.parametrize("option", [["-f"], ["--grep", ""], ["--errors"]])
def test_it_shows_no_lines(job: Job, option: list[str]) -> None:
    result = CliRunner().invoke(app, ["logs", "timed", "--phases", *option])
    assert "--phases shows no lines of the logs" in str(result.exception or result.output)


def test_status_says_where_the_servers_time_goes(job: Job) -> None:
    assert "\nps: 4.00 s per step: wait 75%, aggregate 12%, other 12%\n" in run("status", "timed")[0]
    [seen] = json.loads(run("status", "timed", "--json")[0])
    ps, worker, silent = (process["step_time"] for process in seen["processes"])
    assert (ps["seconds"], worker["phases"]["compute"], silent) == (4.0, 2.0, None)


def test_a_host_that_cannot_be_reached_is_named_and_the_others_are_shown(job: Job) -> None:
    away = Address("127.0.0.1", port=1)
    job.processes[1] = PlacedProcess("worker_1", away.host, 1)
    job.host_runs.append(HostRun(away, str(job.run_dir)))
    job.save()
    result = CliRunner().invoke(app, ["logs", "timed", "--phases", "--json"])
    assert [json.loads(line)["steps"] for line in result.stdout.splitlines()] == [3, 0, 0]
    assert (result.exit_code, "127.0.0.1" in result.stderr) == (PartlyDone.exit_code, True)
