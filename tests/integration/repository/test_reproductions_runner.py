"""The runner of the reproductions computes a cell once, and again only if its settings change."""

import json
from pathlib import Path

import pytest

from evals.reproductions import runner
from evals.reproductions.results import Study
from kuiper.record import load_perf

SPEC = """
job_name: once
mode: simulate
study: {grid: {seed: [1]}}
job_conf: {algorithm: parameter_server, num_workers: 3, dataset: synthetic, model: softmax, steps: 4, eval_interval: 2}
"""


def test_a_cell_is_computed_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    spec, logs, elsewhere = tmp_path / "study.yml", tmp_path / "logs", tmp_path / "elsewhere"
    spec.write_text(SPEC)
    study = Study(spec)
    assert runner.run([study], logs, 2)
    [line], [perf] = study.lines(), logs.glob("*/*/*/ps/training_perf")
    assert line["steps"] == [0, 2, 4] and line["cpu_seconds"] >= 0
    assert line["code"] == json.loads((perf.parents[1] / "environment.json").read_text())["code"]
    assert line["last"] == {"top_1": line["scores"][-1]} and line["diverged"] is None
    assert line["bytes"] == 4 * line["step_bytes"] == pytest.approx(4 * 3 * 2 * 4 * line["parameters"], rel=0.2)
    assert line["scores"] == pytest.approx([one["top_1: "] for one in load_perf(perf)["perf"].values()], abs=1e-3)

    assert runner.run([study], elsewhere, 2) and not elsewhere.exists()  # the line is enough
    study.file.unlink()
    assert runner.collect([study], logs) == [] and study.lines() == [line]  # and so is the run

    for change in ("steps: 5", "steps: 4, pre_aggregator: [clip]", "steps: 4, optimizer.lr: 0.5"):
        spec.write_text(SPEC.replace("steps: 4", change))
        [(_, _, earlier)] = runner.collect([Study(spec)], logs)
        assert earlier is None
