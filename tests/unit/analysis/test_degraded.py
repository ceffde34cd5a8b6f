"""Runs that lost nodes: what their records say, and how results show them."""

import json
import shutil
from pathlib import Path
from typing import Any

import pytest

import kuiper
from kuiper.analysis.report.content import compose
from kuiper.analysis.report.texts import markdown
from kuiper.cli.plot import plot
from kuiper.record import Recorder, load_perf
from kuiper.results.degraded import absences, absences_in, degraded_text
from tests.support.curves import load_curves
from tests.support.run_dirs import HEADER, write_run

START = {"event": "start", "num_workers": 4}
GONE = {"event": "gone", "rank": 2, "nodes": [2, 3], "reason": "closed its connection"}


def steps(first: int, last: int, rows: int = 2) -> list[dict[str, Any]]:
    return [{"event": "step", "step": step, "rows": rows} for step in range(first, last + 1)]


def joined(step: int, **known: bool) -> dict[str, Any]:
    return {"event": "joined", "rank": 2, "step": step, **known}


def resumed(step: int) -> dict[str, Any]:
    return {"event": "resumed", "step": step}


@pytest.mark.parametrize("events, expected", [
    ([GONE, *steps(1, 9)], "nodes 2-3 missing from step 1"),
    ([*steps(1, 4), GONE, *steps(5, 9)], "nodes 2-3 missing from step 5"),
    ([*steps(1, 4), GONE | {"nodes": [0, 2, 3, 7]}, *steps(5, 9)], "nodes 0+2-3+7 missing from step 5"),
    ([*steps(1, 9), GONE], ""),
    ([*steps(1, 9), {"event": "late", "step": 9, "nodes": [1]}], ""),
    ([*steps(1, 2), GONE, *steps(3, 5), joined(6, state_reset=False), *steps(6, 9)], "nodes 2-3 missed steps 3-5"),
    ([*steps(1, 2), GONE, *steps(3, 3), joined(4, state_reset=False), *steps(4, 9)], "nodes 2-3 missed step 3"),
    ([*steps(1, 2), GONE, *steps(3, 3, rows=4), joined(4, state_reset=False), *steps(4, 9)], ""),
    ([*steps(1, 2), GONE, *steps(3, 3), joined(4, state_reset=False, awaited=True), *steps(4, 9)], ""),
    ([*steps(1, 2), GONE, joined(3, state_reset=False), *steps(3, 9)], ""),
    ([*steps(1, 2), GONE, joined(3, state_reset=True), *steps(3, 9)], "nodes 2-3 restarted at step 3 and lost state"),
    ([*steps(1, 2), GONE, joined(3), *steps(3, 9)], "nodes 2-3 restarted at step 3"),
    ([*steps(1, 2), GONE, {"event": "reassigned", "nodes": [2, 3]}, *steps(3, 9)],
     "nodes 2-3 moved to other processes from step 3"),
    ([*steps(1, 4), GONE, resumed(4), *steps(5, 9)], ""),
    ([*steps(1, 2), GONE, *steps(3, 4), resumed(4), *steps(5, 9)], "nodes 2-3 missed steps 3-4"),
    ([*steps(1, 4), resumed(4), GONE, *steps(5, 9)], "nodes 2-3 missing from step 5"),
])
def test_absences_follow_from_the_events(events: list, expected: str) -> None:
    assert degraded_text(absences([START, *events])).removeprefix("degraded: ") == expected


def test_a_peer_that_only_another_peer_lost_is_absent(tmp_path: Path) -> None:
    for name, events in {"ps": steps(1, 3), "worker_1": [GONE, *steps(1, 3)], "worker_3": [GONE, *steps(1, 3)]}.items():
        (tmp_path / name).mkdir()
        (tmp_path / name / "metrics.jsonl").write_text("".join(json.dumps(event) + "\n" for event in events) + '{"ev')
    assert degraded_text(absences_in(tmp_path)) == "degraded: nodes 2-3 missing from step 1"


def test_a_resume_from_before_the_loss_clears_the_mark(tmp_path: Path) -> None:
    def recorded() -> list[list]:
        in_file = json.loads((tmp_path / "degraded.json").read_text())["absences"]
        return [[one["missing_from"] for one in found] for found in (in_file, load_perf(tmp_path / "training_perf").get("degraded", []))]

    with Recorder(tmp_path, "ps", HEADER) as recorder:
        recorder.step(1)
        state = recorder.state()
        recorder.metrics.event(**GONE)
        recorder.step(2)
    assert recorded() == [[2], [2]]
    with Recorder(tmp_path, "ps", HEADER) as recorder:
        recorder.resume(1, state)
        recorder.step(2)
    assert recorded() == [[], []]


@pytest.fixture
def seeds(tmp_path: Path) -> list[Path]:
    fates = [(92.0, "clean"), (94.0, "clean"), (39.0, "degraded")]
    return [write_run(tmp_path / f"s{seed}", final, seed=seed, fate=fate) for seed, (final, fate) in enumerate(fates)]


@pytest.mark.quick(rows=1)
def test_a_degraded_seed_is_left_out_of_means_unless_included(seeds: list[Path]) -> None:
    runs = kuiper.load(*seeds)
    assert [row["degraded"] for row in runs.rows()] == [False, False, True] and "1 degraded" in repr(runs)
    assert runs[2].state == "SUCCEEDED" and runs[2].degraded[0]["nodes"] == [2, 3]
    [entry], [curve] = kuiper.table(runs, rows="").cells.values(), load_curves(seeds)
    assert (entry.mean, entry.remark) == (93, "1 of 3 degraded")
    assert (curve.values[-1], curve.title) == (93, "job (1 of 3 degraded)")
    [entry] = kuiper.table(kuiper.load(*seeds, include_degraded=True), rows="").cells.values()
    [curve] = load_curves(seeds, include_degraded=True)
    assert (entry.mean, entry.remark) == (75, "includes 1 degraded")
    assert (curve.values[-1], curve.title) == (75, "job (1 of 3 degraded)")


def test_a_degraded_run_by_itself_is_shown_and_marked_but_never_best(seeds: list[Path], tmp_path: Path) -> None:
    [curve] = load_curves(seeds[2:])
    assert (curve.values[-1], curve.title) == (39, "job (degraded)")
    worse = write_run(tmp_path / "median", 20.0, seed=2, rule="median")
    found = kuiper.table(kuiper.load(seeds[2], worse)).cells
    assert [(entry.mean, entry.remark, entry.best) for entry in found.values()] == [(39, "degraded", False), (20, "", True)]


def test_a_copied_training_perf_keeps_the_mark(seeds: list[Path], tmp_path: Path, capsys: pytest.CaptureFixture) -> None:
    copies = [str(shutil.copy(run / "ps/training_perf", tmp_path / f"{run.name}.pkl")) for run in seeds[2:]]
    plot(copies, tmp_path / "a.png", as_json=True)
    out, err = capsys.readouterr()
    assert list(json.loads(out)["configurations"][0]["degraded"]) == copies and "degraded: nodes 2-3 missing" in err


@pytest.mark.parametrize("first", [0, 2])
def test_a_report_names_what_was_lost(first: int, seeds: list[Path], tmp_path: Path) -> None:
    """With `first` 2, no seed is complete."""
    report = compose(kuiper.load(*seeds[first:], write_run(tmp_path / "s3", 40.0, seed=3, fate="degraded")), "job")
    text = markdown(report, {picture.name: [Path("f.svg")] for picture in report.pictures})
    assert "## Failures and gaps" in text and "Left out of the means: 2" in str(report.warnings[-1])
    assert "nodes 2-3 missing from step 1 (the process did not join within 60 s)" in text
    assert ("93.00" in text, bool(report.pictures)) == (not first, not first)


def test_wandb_gets_a_tag_and_a_summary(seeds: list[Path], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    from kuiper.record.trackers import wandb

    monkeypatch.setenv("WANDB_MODE", "offline")
    monkeypatch.setenv("WANDB_ERROR_REPORTING", "false")
    tracker = wandb.start(seeds[2] / "ps", kuiper.load(seeds[2])[0].config)
    try:
        tracker.log(10, {"test/clock": 1.0, "test/top_1": 20.0}, 0.0)
        assert "degraded" in tracker._run.tags and tracker._run.summary["degraded"] == "nodes 2-3 missing from step 1"
    finally:
        tracker.close(failed=False)
