"""Agents measure the host's memory of their processes, and the jobs of a study share it by these peaks."""

import json
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from kuiper.agent.protocol import FIXED, MEASURED
from kuiper.agent.survey import available_memory
from tests.support.agents import RUN_ID, Case, sh, until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells the available memory")

WORK = "touch began; until [ -e end ]; do sleep 0.05; done"
RUNS_OUT = """echo $KUIPER_ATTEMPT >> attempts; until [ -e end ]; do sleep 0.05; done; echo '{"cause": "%s"}' > error.json; exit 1"""
CHILDREN = """
import os, time
shared = b"x" * (100 << 20)
os.fork(), os.fork()
own = b"y" * (50 << 20)
while not os.path.exists("end"):
    time.sleep(0.05)
"""
Stage = Callable[..., Case]


@pytest.fixture
def stage(tmp_path: Path) -> Iterator[Stage]:
    """Starts the next job of a study that has a core for each."""
    cases: list[Case] = []
    series = tmp_path / "series.json"
    series.write_text(json.dumps({"at_once": 8, "runs": []}))

    def start(argv: list[str], **memory: Any) -> Case:
        case = Case(tmp_path / "study" / f"seed={len(cases)}" / "run" / "ps", f"{RUN_ID}-{len(cases)}")
        order = {"key": "same", "gpu": None, "host": None, "sharing": MEASURED, "processes": 1, **memory}
        case.start(argv, cwd=str(case.folder), memory=order, series={"file": str(series), "position": len(cases)})
        cases.append(case)
        return case

    yield start
    for case in cases:
        case.stop(grace=0)


def has_begun(case: Case) -> bool:
    return (case.folder / "began").exists()


def end(case: Case) -> dict[str, Any]:
    (case.folder / "end").touch()
    return case.ended()


def test_the_peak_of_a_short_process_is_recorded(stage: Stage) -> None:
    case = stage([sys.executable, "-c", "b'x' * (200 << 20)"])
    assert case.ended()["code"] == 0
    assert 190 < case.json("memory.json")["host"] < 250 and case.json("memory.json")["gpu"] is None


def test_children_add_up_and_the_pages_that_they_share_count_once(stage: Stage) -> None:
    case = stage([sys.executable, "-c", CHILDREN])
    until(lambda: (case.folder / "memory.json").exists() and case.json("memory.json")["host"] >= 100 + 4 * 50)
    end(case)
    assert case.json("memory.json")["host"] < 400


def test_a_job_waits_until_the_peak_of_a_comparable_one_fits(stage: Stage, tmp_path: Path) -> None:
    earlier = tmp_path / "study" / "seed=9" / "run" / "ps"
    earlier.mkdir(parents=True)
    (earlier / "memory.json").write_text(json.dumps({"key": "same", "gpu": None, "host": available_memory() >> 20, "is_settled": True}))
    first, second = stage(sh(WORK)), stage(sh(WORK))
    until(lambda: has_begun(first) and "waiting for memory" in second.look().get("queue", ""))
    assert not has_begun(second)
    end(first)
    until(lambda: has_begun(second))


def test_study_parallel_overrides_the_peaks(stage: Stage) -> None:
    jobs = [stage(sh(WORK), host=available_memory() >> 20, sharing=FIXED) for _ in range(2)]
    until(lambda: all(map(has_begun, jobs)))
    assert [end(job)["code"] for job in jobs] == [0, 0]


def test_a_job_that_runs_out_of_memory_beside_another_runs_once_more_alone(stage: Stage) -> None:
    neighbour, victim = stage(sh(WORK)), stage(sh(RUNS_OUT % "memory"))
    until(lambda: has_begun(neighbour))
    (victim.folder / "end").touch()
    until(lambda: "alone" in victim.look().get("again", ""))
    later = stage(sh(WORK))
    until(lambda: "alone" in later.look().get("queue", ""))
    end(neighbour)
    ended = victim.ended()
    assert (ended["reason"], (victim.folder / "attempts").read_text().split()) == ("failed", ["0", "0"])
    assert end(later)["started"] >= ended["ended"]


def test_a_job_that_waits_to_run_again_can_be_stopped(stage: Stage) -> None:
    neighbour, victim = stage(sh(WORK)), stage(sh(RUNS_OUT % "memory"))
    until(lambda: has_begun(neighbour))
    (victim.folder / "end").touch()
    until(lambda: victim.look().get("again"))
    victim.stop()
    assert victim.ended()["reason"] == "stopped" and (victim.folder / "attempts").read_text().split() == ["0"]


def test_any_other_failure_on_the_cpu_is_final(stage: Stage) -> None:
    neighbour, failing = stage(sh(WORK)), stage(sh(RUNS_OUT % "error"))
    until(lambda: has_begun(neighbour))
    assert end(failing)["attempts"] == 1
