"""Tuning and searches over the flags of a script. Its validation score is best at 0.3, and its test score at 0.2."""

import json
from pathlib import Path

import pytest

import kuiper
from kuiper.analysis.tables import choose
from tests.support.scored_scripts import LR, SCORES, accuracy, output, submit

RATES = [0.1, 0.2, 0.3, 0.5]
FINAL = ["val {validation_top_1}", "final {top_1}"]
"""The only evaluation is in round 1, where the validation score is best at 0.5."""


def study(kind: str, **options: object) -> dict:
    if kind == "tune":
        return {"grid": {LR: RATES, "seed": [1, 2]}, "tune": {"over": LR, **options}}
    more = {"search": {}, "race": {"race": True}, "tune_on": {"tune_on": {"seed": [1]}}}[kind]
    return {"grid": {"seed": [1, 2]}, "search": {"space": {LR: RATES}, "trials": 4, **more, **options}}


def chosen() -> tuple[set[float], float | None]:
    runs, _ = choose(kuiper.load("s"))
    [entry] = kuiper.table(runs).cells.values()
    assert entry.count == 2
    return {run.config["conf"]["script"]["flags"]["lr"] for run in runs}, entry.mean


@pytest.mark.parametrize("kind", ["tune", "search", "race", "tune_on"])
def test_the_last_validation_score_decides_also_after_the_patterns_were_edited(kind: str) -> None:
    assert f"{LR} 0.3" in submit("s", study(kind))
    assert chosen() == ({0.3}, pytest.approx(accuracy(0.3, 1.5)))
    logs = {path: path.read_bytes() for path in Path("logs/s").glob("lr=0.3*/*/ps/lines.jsonl")}
    submit("s", study(kind), scores=FINAL)
    assert chosen() == ({0.3}, pytest.approx(81.5))
    assert len(logs) == 2 and logs == {path: path.read_bytes() for path in Path("logs/s").glob("lr=0.3*/*/ps/lines.jsonl")}
    submit("s", study(kind), scores=[*SCORES[:3], "reward {validation_top_1*10}"])
    assert chosen() == ({0.5}, pytest.approx(accuracy(0.5, 1.5)))
    started = [path.parents[2] for path in Path("logs/s").glob("*/*/ps/lines.jsonl")]
    assert len(set(started)) == len(started) == (8 if kind in ("tune", "search") else 6)
    output("report", "s", "-o", "r.md")
    assert "51.50" in Path("r.md").read_text()


@pytest.mark.filterwarnings("ignore::kuiper.results.caveats.CaveatWarning")
def test_the_training_loss_can_decide() -> None:
    submit("s", study("tune", by="training_loss"), scores=["train {training_loss}", "final {top_1}"])
    assert chosen() == ({0.1}, pytest.approx(81.5))


@pytest.mark.filterwarnings("ignore::kuiper.results.caveats.CaveatWarning")
@pytest.mark.parametrize("kind", ["tune", "search"])
def test_the_time_to_the_target_can_decide(kind: str) -> None:
    """The rate 0.2 needs the fewest rounds and starts slowly, and 0.5 never reaches the target."""
    summary = submit("s", study(kind, by="time_to_target"), flags={"slow": 0.2}, stop_at={"top_1": 70})
    seconds = dict.fromkeys(RATES[:3], 0.0)
    for lr in seconds:
        for path in Path("logs/s").glob(f"*lr={lr}*/*/ps/metrics.jsonl"):
            events = map(json.loads, path.read_text().splitlines())
            seconds[lr] += next(event["clock"] for event in events if event.get("top_1", 0) >= 70)
    fastest = min(seconds, key=seconds.__getitem__)
    assert all(seconds.values()) and chosen()[0] == {fastest} and f"{LR} {fastest}" in summary
    output("report", "s", "-o", "r.md")


@pytest.mark.parametrize("kind", ["tune", "race"])
def test_the_manual_reads_the_pickles_of_exactly_the_runs_in_the_table(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for shift in (5, 0):  # The second submit supersedes the first.
        submit("s", study(kind) | {"grid": {LR: [0.1, 0.3], "seed": [1, 2]}} if kind == "tune" else study(kind), flags={"shift": shift})
    section = (Path(__file__).parents[3] / "docs/results.md").read_text().partition("## Read training_perf")[2]
    snippet = section.partition("```python")[2].partition("```")[0]
    monkeypatch.setenv("MPLBACKEND", "agg")
    names: dict = {}
    exec(snippet.replace('"quickstart", "quickstart-average"', '"s"'), names)
    curves = [line.get_xydata().tolist() for line in names["plt"].gca().lines]
    names["plt"].close()
    assert curves == [[[step, pytest.approx(accuracy(0.3, seed, step))] for step in (2, 4, 6)] for seed in (1, 2)]
    assert len([*Path("logs/s").glob("*/*/ps/training_perf")]) > 4
