"""What a search concludes from the records of its runs, and how `wait` ends."""

import json
from dataclasses import asdict

import pytest

from kuiper.analysis.report.search import tuning_grids
from kuiper.analysis.tuning_notes import tuning_notes
from kuiper.cluster.restart.extend import extended
from kuiper.cluster.runs import ledger, watch
from kuiper.cluster.runs.studies import StudyRecord
from kuiper.cluster.study.balance import loads_of
from kuiper.cluster.study.search.state import state_of
from kuiper.errors import RecordError, SpecError
from kuiper.results.display_names import DisplayNames
from kuiper.spec.study import Search
from tests.support.commands import called, ended

RATES = ["1", "2"]
AT_TARGET = {"cause": "stop_at", "step": 10, "steps": 20, "reason": "top_1 reached 50"}
ABSENT = [{"rank": 1, "nodes": [1], "reason": "lost", "missing_from": 2, "back_at": None, "state_reset": None, "moved": None}]


def paused(score, **more):
    return {"state": "STOPPED", "scores": {10: score}, "early_end": {"cause": "pause", "step": 10, "steps": 20, "reason": ""}, **more}


def complete(first, last, **more):
    return {"state": "SUCCEEDED", "scores": {10: first, 20: last}, **more}


def broken(state, reason="", **scores):
    return {"state": state, "reason": reason, "scores": {10: scores["first"]} if scores else {}}


@pytest.fixture
def search(tmp_path, monkeypatch):
    """Record a search of two candidates with one run each, and return its state. A paused run makes it a stored halving."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.chdir(tmp_path)

    def record(*finals, by="validation_top_1", metric="validation_top_1", stop_at=None):
        for rate, final in zip(RATES, finals, strict=True):
            job = ended(tmp_path, f"s/lr={rate}", series="s")
            events = [{"event": "evaluation", "step": step, "clock": step * final.get("pace", 1), metric: score, "top_1": 50.0} for step, score in final["scores"].items()]
            (job.run_dir / "ps" / "metrics.jsonl").write_text("".join(json.dumps(event) + "\n" for event in events))
            (job.run_dir / "config.yaml").write_text(json.dumps({"conf": {"stop_at": stop_at}}))
            ledger.update([job], final={"reason": "", **final, "evaluation": events[-1] if events else None})
        plan = Search({"lr": [1, 2]}, [{"lr": 1}, {"lr": 2}], 1, by, None, [], 20)
        stored = {"factor": 2, "rungs": [10]} if any(final.get("early_end", {}).get("cause") == "pause" for final in finals) else {}
        cells = {f"lr={rate}": {"lr": rate} for rate in RATES}
        StudyRecord("s", {"lr": RATES}, None, cells, search=asdict(plan) | stored).save(tmp_path / "logs" / "s")
        jobs = ledger.find("s")
        return state_of("s", jobs, watch.observe(jobs))

    return record


@pytest.mark.parametrize(("first", "second", "chosen", "code", "said"), [
    (paused(60), complete(70, 10), 1, 0, "lr 2"),
    (paused(99, diverged=8), complete(70, 80), 1, 0, "lr 2"),
    (paused(None), complete(70, 80), 1, 0, "lr 2"),
    (broken("FAILED", "ps: exit code 1: ValueError"), complete(70, 80), 1, 0, "lr 2"),
    (complete(60, 65), complete(70, 80, diverged=15), 0, 0, "lr 1"),
    (complete(60, 65, diverged=12), complete(70, 80, diverged=15), None, 100, "no values chosen"),
    (broken("FAILED", "ps: signal 9"), complete(70, 80), None, 100, "s/lr=1 is FAILED"),
    (broken("FAILED", "ps: signal 9"), paused(70), None, 100, "s/lr=1 is FAILED"),
    (broken("FAILED", "ps: exit code 100: QuorumLost"), paused(70), None, 100, "s/lr=1 is FAILED"),
    (broken("FAILED", "ps: exit code 100: DifferentData: it has changed"), paused(70), None, 100, "s/lr=1 is FAILED"),
    (paused(60), {**paused(91), "state": "SUCCEEDED", "early_end": AT_TARGET}, 1, 0, "lr 2"),
    (broken("LOST"), paused(70), None, 100, "s/lr=1 is LOST"),
    (paused(60, degraded=ABSENT), paused(70), None, 100, "s/lr=1 is degraded"),
    (paused(60), broken("STOPPED", first=70), None, 103, "s/lr=2 is STOPPED"),
])
def test_only_a_runs_own_result_decides(search, monkeypatch, capsys, first, second, chosen, code, said):
    assert search(first, second).choices[""].chosen == (None if chosen is None else RATES[chosen])
    assert called(monkeypatch, "wait", "s") == code
    assert said in capsys.readouterr().out


@pytest.mark.parametrize(("by", "metric", "kept"), [
    ("validation_top_1", "validation_top_1", "lr=2"), ("validation_loss", "validation_loss", "lr=1"),
    ({"validation_fit": "min"}, "validation_fit", "lr=1"),
])
def test_the_metrics_direction_decides_who_continues(search, by, metric, kept):
    state = search(paused(1.0), paused(2.0), by=by, metric=metric)
    assert state.waiting == [kept] and not state.blocked()
    with pytest.raises(RecordError, match="has not ended"):
        state.results()


@pytest.mark.parametrize("promoted", [complete(70, 80, diverged=15), broken("FAILED", "ps: exit code 1: ValueError", first=70)])
def test_a_pruned_run_continues_when_the_promoted_one_is_lost(search, promoted):
    state = search(paused(60), promoted)
    assert state.waiting == ["lr=1"] and not state.blocked()


def test_status_says_that_a_search_has_ended(search, monkeypatch, capsys):
    search(paused(60), complete(70, 80))
    called(monkeypatch, "status", "s")
    assert "the search has ended" in capsys.readouterr().out


def test_a_candidate_is_not_trained_longer(search):
    job, _ = search(paused(60), complete(70, 80)).runs["lr=2"]
    with pytest.raises(SpecError, match="belongs to a search"):
        extended([job], {"steps": 40})


def test_a_host_whose_runs_have_paused_can_take_over_others(search):
    jobs, statuses = zip(*search(paused(60), paused(70)).runs.values(), strict=True)
    jobs[0].at_once = 1
    assert loads_of(jobs, statuses)["localhost"].room == 1


def test_a_run_without_the_metric_is_an_error(search):
    with pytest.raises(RecordError, match="has no validation_f1"):
        search(complete(1.0, 2.0), complete(2.0, 3.0), by="validation_f1")


def test_a_reused_run_that_was_trained_longer_decides_nothing(search):
    state = search(paused(60), {"state": "SUCCEEDED", "scores": {10: 70, 20: 80, 40: 99}})
    assert state.choices[""].chosen is None and state.blocked() == {"lr=2": "has no run"}


@pytest.mark.parametrize(("stop_at", "chosen", "said"), [
    ({"validation_top_1": 90}, 0, "the fewest steps"),
    ({"validation_top_1": 95}, 1, "the fewest steps"),
    ({"validation_top_1": 99}, 1, "No candidate reached the target"),
    ({"top_1": 50}, 0, "on the test set"),
    ({"epsilon": 8}, 1, "the highest validation accuracy"),
])
def test_with_a_target_the_fastest_candidate_wins_and_not_the_one_that_overshoots(search, stop_at, chosen, said):
    state = search({"state": "SUCCEEDED", "scores": {10: 90.5}, "early_end": AT_TARGET}, complete(89, 97), stop_at=stop_at)
    shown, _ = tuning_grids(state, DisplayNames())[0].rows[0][-1]
    assert (shown == "not reached; validation accuracy 97.00%") == (stop_at == {"validation_top_1": 99})
    doubts = [line for line in tuning_notes(state, DisplayNames()) if "edge" not in str(line) and said in str(line)]
    assert state.choices[""].chosen == RATES[chosen] and len(doubts) == 1


@pytest.mark.parametrize(("target", "chosen", "mean"), [(80, 1, 10), (90, 1, 20), (95, 0, 60), (99, 0, 97)])
def test_by_time_the_first_evaluation_at_the_target_counts_or_else_the_last_score(search, target, chosen, mean):
    state = search(complete(91, 97, pace=3), complete(85, 92), by="time_to_target", stop_at={"validation_top_1": target})
    assert (state.choices[""].chosen, state.choices[""].tried[RATES[chosen]].mean) == (RATES[chosen], mean)


def test_a_candidate_with_a_failed_run_is_named_with_its_log(search):
    state = search(broken("FAILED", "ps: exit code 1: ValueError"), complete(70, 80))
    assert sum("failed run" in str(note) and "1 of 2" in str(note) for note in tuning_notes(state, DisplayNames())) == 1


def test_a_method_is_called_by_its_label(search):
    state = search(complete(60, 65), complete(70, 80))
    cells = {f"{own},{name}": {"server_update": own, "local_update": own, **cell} for own in ("none", "mine") for name, cell in state.cells.items()}
    plan = {**state.record.search, "methods": ["server_update", "local_update"]}
    state = type(state)(StudyRecord("s", state.axes, None, cells, search=plan), [], [])
    assert state.title("none, none", DisplayNames({"local_update=none": "FedAvg"})) == "FedAvg"
