"""Several seeds from one spec: one job after the other, each by itself, and what they say together."""

import json
import math
import statistics
from pathlib import Path
from typing import Any

import pytest

import kuiper
from kuiper.cluster import submit
from kuiper.cluster.prepare.run_dirs import record_study
from kuiper.cluster.restart.resume import resume
from kuiper.cluster.runs import ledger, studies
from kuiper.cluster.runs.states import State
from kuiper.cluster.runs.stop import stop_all
from kuiper.config.load import load
from kuiper.errors import ConflictError, HostError, UnknownJob
from kuiper.record import load_perf
from tests.support.faults import wait_for
from tests.support.jobs import manager, wait_over, write_spec
from tests.support.markers import marked
from tests.support.series import says, seen, series

CONF = {"dataset": "iris", "model": "softmax", "algorithm": "parameter_server", "num_workers": 2, "steps": 6,
        "eval_interval": 2, "checkpoint_interval": 2, "seed": [1, 2, 3]}


def states(name: str) -> list[str]:
    return [status.state.value for status in seen(ledger.find(name))]


def read(run_dir: str, name: str) -> dict[str, Any]:
    return json.loads((Path(run_dir) / "ps" / name).read_text())


def test_three_seeds_in_order_one_stopped_in_the_queue_and_resumed(tmp_path: Path) -> None:
    gate = tmp_path / "go"
    wait_at_gate = f"test $KUIPER_PROCESS = ps || until test -e {gate}; do sleep 0.1; done"
    path = str(write_spec(tmp_path, "trial", CONF, 1, setup_commands=[wait_at_gate]))
    jobs = says("submit", path)
    assert [job["job_name"] for job in jobs] == ["trial/seed=1", "trial/seed=2", "trial/seed=3"]
    assert manager("status", "trial", "-q").stdout.split() == ["RUNNING", "QUEUED", "QUEUED"]
    assert states("trial/seed=3") == ["QUEUED"]
    assert not list(tmp_path.glob("logs/trial/seed=[23]/*/*/proc.json"))

    assert "trial/seed=1" in says("submit", path, code=5)["error"]  # the first of them that is still going on
    with pytest.raises(ConflictError):  # `trial` is theirs
        submit.submit(load(path, ["seed=1"]))
    assert says("stop", "trial/seed=2")[0]["state"] == "STOPPED"
    assert states("trial") == ["RUNNING", "STOPPED", "QUEUED"]
    gate.touch()
    assert [job["state"] for job in says("wait", "trial", code=103)] == ["SUCCEEDED", "STOPPED", "SUCCEEDED"]
    first, third = (read(jobs[index]["run_dir"], "exit.json") for index in (0, 2))
    assert third["started"] >= first["ended"]

    assert wait_over("trial") == 103
    [resumed] = says("resume", "trial", "--follow")  # only what had not succeeded
    assert resumed["job_name"] == "trial/seed=2" and resumed["state"] == "SUCCEEDED"
    assert states("trial") == ["SUCCEEDED"] * 3
    with pytest.raises(ConflictError, match="all 3 jobs of trial have succeeded"):
        resume(ledger.find("trial"))

    finals, clocks = [], []
    for job in jobs:
        last = list(load_perf(Path(job["run_dir"]) / "ps" / "training_perf")["perf"].values())[-1]
        finals.append(last["top_1: "])
        clocks.append(last["clock"])
    [row] = says("plot", "trial", "-o", str(tmp_path / "out.png"))["configurations"]
    half = 4.302653 * statistics.stdev(finals) / math.sqrt(3)
    assert (row["label"], row["seeds"], row["rounds"]) == ("trial", [1, 2, 3], 6)
    assert row["top_1"] == pytest.approx(statistics.mean(finals))
    assert row["top_1_ci"] == pytest.approx(half, rel=1e-6)
    assert row["curve"]["clock"][-1] == pytest.approx(statistics.mean(clocks))
    assert row["curve"]["rounds"] == [0, 2, 4, 6] and (tmp_path / "out.png").stat().st_size > 10_000


def test_a_seed_that_fails_does_not_stop_the_others_and_a_stop_of_all_starts_none(tmp_path: Path) -> None:
    fails = f"until test -e {tmp_path}/go; do sleep 0.1; done; test $0 != job/seed=5 || exit 3; sleep 600"
    jobs = series(tmp_path, fails, [5, 6, 7])
    assert [status.state for status in seen(jobs)] == [State.RUNNING, State.QUEUED, State.QUEUED]
    (tmp_path / "go").touch()
    wait_for(lambda: seen(jobs)[1].state is State.RUNNING)
    assert seen(jobs)[0].state is State.FAILED
    assert [status.state for status in stop_all(jobs)] == [State.FAILED, State.STOPPED, State.STOPPED]
    assert not (jobs[2].run_dir / "ps" / "proc.json").exists()
    assert not any(marked(job.run_id) for job in jobs)


def test_all_seeds_are_launched_or_none(tmp_path: Path) -> None:
    with pytest.raises(HostError, match="localhost: starting ps failed: .*Is a directory"):
        series(tmp_path, "sleep 600", [1, 2, 3], spoil="job/seed=2")
    jobs = ledger.find("job")
    assert [status.state for status in seen(jobs)] == [State.FAILED] * 3
    assert not any(marked(job.run_id) for job in jobs)
    assert not (jobs[2].run_dir / "ps" / "proc.json").exists()


def test_a_name_means_what_was_last_submitted_under_it(tmp_path: Path) -> None:
    first = series(tmp_path, "true", [2, 10])
    wait_for(lambda: not any(status.alive for status in seen(first)))
    second = series(tmp_path, "sleep 600", [10, 3, 2])
    assert [job.job_name for job in ledger.find("job")] == ["job/seed=10", "job/seed=3", "job/seed=2"]
    assert [job.run_id for job in ledger.find("job")] == [job.run_id for job in second]
    assert [job.run_id for job in ledger.find("job/seed=2")] == [second[2].run_id]
    assert [job.run_id for job in ledger.find(first[0].run_id)] == [first[0].run_id]
    with pytest.raises(ConflictError, match="job/seed=10"):
        series(tmp_path, "true", [11])
    stop_all(second, 0)
    third = series(tmp_path, "true", 1)
    assert [job.run_id for job in ledger.find("job")] == [job.run_id for job in third]
    folder = third[0].paths.log_path / "job"
    record_study(studies.load(folder), folder.parent)  # as a submit of it does that has nothing to run
    assert [job.run_id for job in ledger.find("job")] == [job.run_id for job in second]
    studies.StudyRecord("job", cells=["seed=99"]).save(folder)  # whose run was removed
    with pytest.raises(UnknownJob, match="missing"):
        ledger.find("job")
    wait_for(lambda: not any(status.alive for status in seen(third)))


def test_a_study_whose_jobs_all_ran_under_another_name_has_their_results(tmp_path: Path) -> None:
    first, second = (str(write_spec(tmp_path, name, CONF, 0)) for name in ("first", "second"))
    ran = says("submit", first, "--simulate", "--follow")
    assert [job["run_id"] for job in says("submit", second, "--simulate")] == [job["run_id"] for job in ran]
    assert [job.run_id for job in ledger.find("second")] == [job["run_id"] for job in ran]
    runs = kuiper.load("second")
    assert runs.axes == {"seed": ["1", "2", "3"]} and [run.state for run in runs] == ["SUCCEEDED"] * 3
    for _ in range(2):  # The second smoke test reuses the first.
        says("submit", second, "--simulate", "--smoke", "--follow", "-o", "seed=[1,2]")
        assert [job.run_id for job in ledger.find("second")] == [job["run_id"] for job in ran]
    renamed = (second, "--simulate", "--set", "steps=6", "-o", "seed=[1,2]")
    left = "1 earlier jobs are no longer in the grid, such as seed=3"
    assert left in manager("plan", *renamed).stdout and left in manager("submit", *renamed).stderr
