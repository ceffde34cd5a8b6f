"""Every note reaches every output that shows a quantity which it affects."""

import json
import os
import pickle
import re
import warnings
from collections.abc import Callable
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import yaml

import kuiper
from kuiper import registry
from kuiper.analysis import figure, tables
from kuiper.analysis.report.content import compose
from kuiper.analysis.report.document import Grid
from kuiper.analysis.study import notes_on
from kuiper.analysis.tuning import choose
from kuiper.cluster.runs import ledger
from kuiper.cluster.runs.watch import observe
from kuiper.config import artifact_manifest
from kuiper.display.summary import study_summary
from kuiper.identity.used_files import RECORD
from kuiper.record import Recorder
from kuiper.record.inputs import recording_inputs
from kuiper.results.caveats import LABELS
from kuiper.results.notes import ADVICE, BYTES, CURVES, KINDS, NUMBERS, REMARK, SCORE, TIME, WARNING
from kuiper.spec.address import Address
from tests.support.commands import called
from tests.support.run_dirs import HEADER, config

pytestmark = pytest.mark.filterwarnings("ignore::kuiper.results.caveats.CaveatWarning")
EMPTY: dict[str, Any] = {}


def run(name: str, order: int = 2, *, mode: str = "simulate", job: dict = EMPTY, start: dict = EMPTY, step: dict = EMPTY,
        scores: dict = EMPTY, files: dict = EMPTY, perf: dict = EMPTY, cell: dict = EMPTY, **conf: Any) -> Path:
    """Record a finished job in the working directory. `files` holds the content of JSON files by name."""
    run_id = f"{name.rpartition('=')[2]}-{order}"
    folder, series = Path.cwd() / "logs" / name / run_id, name.rpartition("/")[0]
    (folder / "ps").mkdir(parents=True)
    settings = config(name[0], name, run_id, mode, **{"clock": "virtual" if mode == "simulate" else "wall", **conf})
    settings["job"] |= {"series": series, "cell": cell, **job}
    settings["processes"] = [{"name": "ps", "host": "localhost", "device": "cpu", "nodes": []}]
    (folder / "config.yaml").write_text(yaml.safe_dump(settings))
    with recording_inputs(settings, 0, folder / "ps"), Recorder(folder / "ps", "ps", HEADER) as recorder:
        recorder.metrics.event("start", **start)
        for at in (10, 20):
            recorder.step(at, clock=float(at), bytes_in=10, bytes_out=5, **step)
            recorder.evaluation(at, float(at), 1.0, top_1=4.0 * at, **scores)
    stored = folder / "ps/training_perf"
    stored.write_bytes(pickle.dumps(pickle.loads(stored.read_bytes()) | perf))
    for file, content in files.items():
        (folder / file).write_text(json.dumps(content))
    final = {"state": "SUCCEEDED", "reason": "", "evaluation": {"step": 20, "top_1": 80.0}, "diverged": None,
             **files.get("ps/caveats.json", {})}
    ledger.Job(folder, name, run_id, mode, float(order), 1.0, [ledger.PlacedProcess("ps", "localhost")],
               [ledger.HostRun(Address("localhost"), str(folder))], series, final=final, spec_hash=repr(conf), cell=cell).save()
    return folder


def pair(a: dict = EMPTY, **b: Any) -> Callable[[], object]:
    return lambda: (run("a", **a), run("b", **b))


def trace(text: str) -> dict[str, Any]:
    Path("devices.csv").write_text(text)
    return {"devices": {"_name_": "trace", "_target_": "kuiper.trace", "path": os.path.abspath("devices.csv"), "_files_": {"path": ["."]}}}


def weighting(value: str, **more: Any) -> dict[str, Any]:
    return {"start": {"settings": [{"key": "algorithm.weighting", "value": value, **more}]}}


def measured(algorithm: str = "fedavg", work: dict = EMPTY, start: dict = EMPTY, **conf: Any) -> dict[str, Any]:
    usual = {"nodes": 2, "held": 8, "samples": 160, "steps": 20, "optimizer": "SGD", "weighting": "samples"}
    conditions = {"split": "a", "scored": "a", "initial_model": "a", "utility": "loss of each sample", "round": usual | work, **start}
    choices = {group: registry.table(group)[name] for group, name in (("algorithm", algorithm), ("optimizer", "sgd"), ("model", "mlp"))}
    return {"start": {"conditions": conditions, **weighting("samples")["start"]}, "step": {"conditions": {}}, "aggregator": {"_name_": "average"},
            "steps": None, "rounds": 20, "batch_size": 8, "init_from": None, **choices, **conf}


OWN = {"_name_": "mine.own", "_target_": "mine.own", "_inline_": True}


def edit_code() -> None:
    Path("mine.py").write_text("x = 2")
    used = {"name": "mine.py", "path": os.path.abspath("mine.py"), "digest": "old", "statements": "old"}
    pair(files={f"ps/{RECORD}": {"snapshot": [], "outside": [used]}})()


def write_artifact(edit: str = "") -> None:
    pair()()
    Path("conf.yml").write_text("job_name: a")
    files = {str(path): artifact_manifest.digest(str(path), path) for path in Path().rglob("*") if path.is_file()}
    Path(artifact_manifest.FILE).write_text(json.dumps({"files": files}))
    Path("conf.yml").write_text("job_name: a" + edit)


def tune(by: str, key: str = "lr", start: dict = EMPTY) -> None:
    run("a")
    cells = {f"lr={lr}": {key: lr} for lr in "12"}
    for name, cell in cells.items():
        run(f"b/{name}", cell=cell, lr=int(cell[key]), scores={"validation_top_1": 50.0 - int(cell[key])}, start=start)
    Path("logs/b/study.json").write_text(json.dumps({"axes": {key: ["1", "2"]}, "cells": cells, "tune": {"over": key, "by": by}}))


def methods() -> None:
    run("a")
    cells = {f"method={name}": {"method": name} for name in "AB"}
    for (name, cell), model in zip(cells.items(), ("mlp", "softmax"), strict=True):
        run(f"b/{name}", cell=cell, **measured(model=registry.table("model")[model]))
    Path("logs/b/study.json").write_text(json.dumps({"axes": {"method": ["A", "B"]}, "cells": cells}))


CASES: dict[str, Callable[[], object]] = {
    **{label: pair(files={"ps/caveats.json": {"caveats": {label: "the reason"}}}) for label in LABELS},
    "different data": pair(dataset={"_name_": "iris"}),
    "different units": pair(rounds=20),
    "different modes": pair(mode="cluster", clock="virtual"),
    "different environments": pair({"files": {"environment.json": {"packages": {"torch": "1"}}}}, files={"environment.json": {"packages": {"torch": "2"}}}),
    "different code": pair({"files": {"code.json": {"files": {"kuiper/run.py": "1"}}}}, files={"code.json": {"files": {"kuiper/run.py": "2"}}}),
    "different inputs": lambda: (run("a", **trace("1")), run("b", **trace("2"))),
    "hidden difference": pair(weighting("samples"), **weighting("uniform", cause="aggregator")),
    "different samples": pair(measured(), **measured("fedprox", start={"split": "b"})),
    "different work": pair(measured(), **measured(work={"samples": 8, "steps": 1}, local_update=OWN)),
    "different optimizers": pair(measured(), **measured(work={"optimizer": "Adam"}, local_update=OWN)),
    "different weighting": pair(measured(), **measured("scaffold", {"weighting": "uniform"})),
    "different utilities": pair(measured(), **measured(start={"utility": "mean loss"}, train_step=OWN)),
    "one initial model": pair(measured(model=OWN), **measured(model=OWN, seed=2)),
    "unweighted": pair(weighting("samples"), **weighting("uniform", cause="aggregator", is_inherent=True)),
    "privacy": pair(central_dp={"_name_": "gaussian", "noise": 1.0, "randomness": "seed"}, step={"epsilon": 1.0, "noise_multiplier": 1.0}),
    "fork": pair(job={"parent": {"job_name": "a", "run_id": "a-2", "step": 5, "configuration": ""}}),
    "attack share": pair(perf={"attack_shares": {"worker": {"accepted": 1000, "nominal": 0.2, "share": 0.5}}}),
    "computation not counted": pair(train_step=OWN),
    "own conditions": methods,
    "free compression": pair(compressor={"_name_": "top_k", "_target_": "top_k"}),
    "disturbed": pair({"mode": "cluster"}, mode="cluster", job={"moves": 1}),
    "CPU fallback": pair(files={"ps/device.json": {"warning": "no GPU was found"}}),
    "code changed": edit_code,
    "data changed": lambda: (pair(**trace("1"))(), trace("2")),
    "artifact edited": partial(write_artifact, "b"),
    "earlier runs": lambda: (pair()(), run("b", 1, batch_size=7)),
    "identical": pair({"scores": {"digest": "same"}}, scores={"digest": "same"}),
    "tuning": partial(tune, "validation_top_1"),
    "tuned on test set": partial(tune, "top_1"),
    "unowned validation": partial(tune, "validation_top_1", start={"scoring": {"lacks_owners": True}}),
    "weak attack": partial(tune, "validation_top_1", "attack.z"),
    "tuning range": partial(tune, "validation_top_1"),
}
"""For each code, a function that records the jobs `a` and `b` so that they get this note."""


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    monkeypatch.setattr(figure, "for_screen", lambda *arguments: SimpleNamespace())  # Rendering is slow, and draws no note.
    monkeypatch.setattr(figure, "save", lambda *arguments: None)


def letters(text: str) -> str:
    """Drop everything that Markdown or LaTeX escapes."""
    return re.sub(r"\\text[a-z]+|[\W_]", "", text)


def codes(*names: str | Path) -> list[str]:
    return [note.code for note in notes_on(kuiper.load(*names), {*NUMBERS, CURVES})]


# The notes on budgets depend on `at`, see test_time_to_accuracy.py. Only scripts have different rounds, see test_script_runs.py.
# Those on the scored model depend on the metric, see test_client_metrics.py. Only tables rank times, see test_sharing.py.
@pytest.mark.parametrize("code", [code for code in KINDS if code not in ("other", "unequal times", "sparse evaluations", "different rounds", "scored model", "shared GPU")])
def test_every_output_has_the_notes_on_what_it_shows(code: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture) -> None:
    def command(*words: str) -> Any:
        assert called(monkeypatch, *words, *names) == 0, capsys.readouterr().err
        return capsys.readouterr()

    CASES[code]()
    names = ["b"] if Path("logs/b/study.json").exists() else ["a", "b"]
    with warnings.catch_warnings(record=True, action="always") as caught:
        runs = kuiper.load(*names)
    chosen, (affects, level) = choose(runs)[0], KINDS[code]
    note = next(note for note in notes_on(chosen, affects) if note.code == code)
    assert bool(note.runs) != bool(runs.tune) and set(note.runs) <= {run.folder for run in runs}
    assert vars(pickle.loads(pickle.dumps(note))) == vars(note)
    assert (note in chosen.notes) == bool(affects & NUMBERS)

    for value, x, shown in (("top_1", "step", {SCORE}), ("time_to_target", "time", {SCORE, TIME}), ("bytes", "bytes", {SCORE, BYTES})):
        table = kuiper.table(runs, value=value)
        assert table.notes.count(note) == bool(affects & shown), value
        if affects & shown:
            lines = tables.text(table, "latex").splitlines()
            typeset, comments = (letters("".join(line for line in lines if line.startswith("%") == kind)) for kind in (False, True))
            assert letters(note.fact) in (comments if level == ADVICE else typeset) and letters(note.advice) in comments
            assert not note.advice or letters(note.advice) not in typeset
            assert level == ADVICE or not re.search(r"\b([Ww]rite|[Ss]ubmit|[Uu]se|set \w+ to)\b", note.fact)
        kuiper.plot(runs, x=x)
        assert capsys.readouterr().err.count(str(note)) == bool(affects & {*shown, CURVES}), x

    said = command("plot", "--x", "bytes", "--json")  # Its table has the time to a target.
    assert said.err.count(str(note)) == 1
    assert any(str(note)[1:-1] in caution for caution in json.loads(said.out)["cautions"]) == bool(note.runs)
    said = command("report", "--table", "-o", "table.md")
    assert (letters(str(note)) in letters(said.out)) == (letters(str(note)) in letters(said.out + said.err)) == (SCORE in affects)

    report = compose(runs, "report")
    grids = {section.title: part for section in report.sections for part in section.parts if isinstance(part, Grid)}
    assert report.warnings.count(note) == (level != REMARK)
    for title, shown in (("Scores", {SCORE}), ("Time and data to a target", NUMBERS)):
        assert (note in grids[title].notes) == (bool(affects & shown) and level != ADVICE), title

    jobs = [job for name in names for job in ledger.find(name)]
    summary = "\n".join(study_summary(jobs, observe(jobs)))
    warns = level == WARNING and not runs.tune  # Only a table or plot makes the choice.
    assert (str(note) in [str(each.message) for each in caught]) == warns
    assert ((code if code in LABELS else str(note)) in summary) == (warns or code == "tuning range")


@pytest.mark.parametrize("record", [
    pair(), write_artifact, lambda: (pair()(), run("b", 1)), lambda: (pair(**trace("1"))(), trace("1")),
    lambda: (pair(**trace("1"))(), os.remove("devices.csv")),
    lambda: (trace("1"), pair({"dataset": (own := {"_name_": "own", "_target_": "mine.load", "root": os.getcwd()})}, dataset=own)(), trace("2")),
], ids=["plain", "intact artifact", "equal earlier run", "data saved again", "data elsewhere", "cache of a loader"])
def test_sound_runs_have_no_note(record: Callable[[], object]) -> None:
    record()
    assert codes("a", "b") == []


@pytest.mark.parametrize("is_copy", [False, True])
def test_modification_times_of_a_large_folder_count_only_where_the_run_read_it(is_copy: bool) -> None:
    Path("images").mkdir()
    for index in range(1001):
        Path(f"images/{index:04}.png").touch()
    run("a", dataset={"_name_": "folder", "_target_": "kuiper.folder", "root": os.path.abspath("images")}, job={"first_paths": {}} if is_copy else {})
    os.utime("images/1000.png", (1, 1))
    assert codes("a") == ([] if is_copy else ["data changed"])


def test_the_run_id_in_the_note_includes_the_earlier_run() -> None:
    CASES["earlier runs"]()
    [note] = map(str, kuiper.load("b").notes)
    assert "batch_size" in note and "b-1" in note
    assert len(kuiper.load("b", "b-1")) == 2 and codes("b", "b-1") == codes("b-2") == []


def test_a_new_run_in_an_edited_artifact_has_no_note_and_a_pickle_of_it_has() -> None:
    write_artifact("b")
    assert codes(run("c")) == [] and codes("logs/a/a-2/ps/training_perf") == ["artifact edited"]


@pytest.mark.parametrize("files", [None, 3, ["conf.yml"], {"logs/a/a-2/job.json": "", "../outside": ""}])
def test_an_invalid_manifest_is_not_followed(files: Any) -> None:
    run("a")
    Path(artifact_manifest.FILE).write_text(json.dumps({"files": files}))
    assert codes("a") == artifact_manifest.edited_files(Path.cwd(), Path.cwd() / "logs" / "a" / "a-1") == []


def test_json_has_the_sentence_of_a_caution(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture) -> None:
    CASES["different data"]()
    assert called(monkeypatch, "plot", "a", "b", "--x", "step", "--json") == 0
    assert json.loads(capsys.readouterr().out)["cautions"] == ["The runs have different data sets: their scores do not compare."]
