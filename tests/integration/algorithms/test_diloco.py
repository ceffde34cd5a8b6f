"""Streaming DiLoCo on real processes, with inner steps that overlap each synchronization."""

from pathlib import Path

import pytest

from tests.support import forked
from tests.support.families import COMMON, FAULTY, NORMALISED
from tests.support.jobs import events, follow, own_choice, trajectory, write_spec

STREAMING = {**COMMON, "algorithm": {"diloco": {"local_steps": 6, "fragments": 2, "delay": 2, "mixing": 0.5}},
             "steps": 14, "num_workers": 4, "num_byzantine": 1, "aggregator": "median", "clip_grad_norm": 1.0}
JOBS = {
    "wall": {"attack": "sign_flip", "compressor": "power_sgd", **NORMALISED, "buffers": "aggregate"},
    "virtual": {"attack": "crash", "byzantine": [3], "clock": "virtual", "devices": "lognormal"},
}  # fmt: skip
AFTER_THIRD_FRAGMENT = """while (proc.parents[1] / "ps/metrics.jsonl").read_text().count('"rows"') < 3:
                threading.Event().wait(0.01)
            """
"""A fragment travels while its worker trains on, so a worker that died at once could take it along."""


@pytest.mark.parametrize("clock", JOBS)
def test_processes_equal_the_simulation(clock: str, tmp_path: Path) -> None:
    conf = STREAMING | JOBS[clock]
    simulated = forked.follow(write_spec(tmp_path, "a", conf, 0), simulate=True)
    placed = forked.follow(write_spec(tmp_path, "b", conf, 3))
    assert [step for step, _ in trajectory(placed)["losses"]] == [3, 6, 9, 12, 14]
    assert trajectory(placed) == trajectory(simulated) and not events(placed, "gone")
    if clock == "virtual":
        found, expected = ([line["clock"] for line in events(run, "step")] for run in (placed, simulated))
        assert found == expected


def test_the_job_continues_without_a_lost_worker(tmp_path: Path) -> None:
    source = FAULTY.format(faults=[(7, "worker_2")], at="worker_2", logs=str(tmp_path / "logs"))
    own_choice(tmp_path, "schedule", "faulty", source.replace("os.kill(", AFTER_THIRD_FRAGMENT + "os.kill("))
    conf = STREAMING | {"schedule": "faulty"}
    job = follow(write_spec(tmp_path, "job", conf, 4, on_failure={"tolerate": 1}, allow=["faulty"]))
    assert [line["rows"] for line in events(job["run_dir"], "step")] == [4, 4, 4, 3, 3]
