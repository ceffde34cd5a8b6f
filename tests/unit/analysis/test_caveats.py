"""Caveats are shown wherever a result is, and leave the run in the means."""

import json
import re
import shutil
from pathlib import Path

import pytest

import kuiper
from kuiper.agent.look import report
from kuiper.analysis.report.content import compose
from kuiper.analysis.report.texts import markdown
from kuiper.cluster.runs.states import job_status, process_status
from kuiper.results import caveats
from kuiper.results.caveats import CaveatWarning, caveats_in
from tests.support import forked
from tests.support.commands import called
from tests.support.curves import load_curves
from tests.support.jobs import ROOT, manager, only, write_spec
from tests.support.run_dirs import write_run
from tests.support.simulating import simulate

REASON = "the plain loop does not repeat itself"
MISSING = {"dataset": "digits", "model": "softmax", "num_workers": 3, "num_byzantine": 2, "f": 0, "attack": "ipm", "rounds": 3,
           "algorithm": {"fedbuff": {"buffer": 1, "concurrency": 3, "local_steps": 1}}}
MISSED = "ipm altered 0 of the 2 accepted messages of Byzantine workers"
COUNTING = """
import itertools, torch

calls = itertools.count(1)

def step(model, batch):
    return next(calls) * torch.nn.functional.cross_entropy(model(batch[0]), batch[1])
"""


@pytest.fixture
def seeds(tmp_path: Path) -> list[Path]:
    """Three seeds, of which a worker of the last is unchecked."""
    runs = [write_run(tmp_path / f"s{seed}", final, seed=seed) for seed, final in enumerate([92.0, 94.0, 39.0])]
    (runs[2] / "worker_1").mkdir()
    (runs[2] / "worker_1/caveats.json").write_text(json.dumps({"caveats": {"unchecked": REASON}}))
    return runs


def test_the_manual_explains_every_caveat_in_one_table() -> None:
    section = (ROOT / "docs" / "record.md").read_text().partition("## Caveats")[2].partition("\n#")[0]
    labels = {value for name, value in vars(caveats).items() if name.isupper() and isinstance(value, str)} - {caveats.FILE}
    assert sorted(re.findall(r"(?m)^\| `([^`]+)` \| \S", section)) == sorted(caveats.LABELS) == sorted(labels)


@pytest.mark.parametrize("label", ["largest clients dropped", "clients mixed", "unchanged weights counted"])
def test_a_stored_caveat_is_shown_although_no_new_run_gets_it(label: str, tmp_path: Path) -> None:
    run = write_run(tmp_path, 90.0)
    (run / "ps/caveats.json").write_text(json.dumps({"caveats": {label: REASON}}))
    with pytest.warns(CaveatWarning, match=REASON):
        assert label in repr(kuiper.table(kuiper.load(run), rows=""))


def test_tables_curves_and_reports_mark_a_seed_and_keep_it(seeds: list[Path]) -> None:
    with pytest.warns(CaveatWarning, match=f"Unchecked in job: {REASON}"):
        runs = kuiper.load(*seeds)
    assert [row["caveats"] for row in runs.rows()] == ["", "", "unchecked"] and "unchecked in 1 of 3" in repr(runs)
    table, [curve] = kuiper.table(runs, rows=""), load_curves(seeds)
    assert [(row["mean"], row["caveats"]) for row in table.records()] == [(75, "unchecked in 1 of 3")]
    assert "(unchecked in 1 of 3)" in repr(table) and REASON in repr(table)
    assert REASON not in repr(kuiper.table(runs[:2], rows=""))
    assert (curve.values[-1], curve.title) == (75, "job (unchecked in 1 of 3)")
    made = compose(runs, "job")
    text = markdown(made, {picture.name: [Path("f.svg")] for picture in made.pictures})
    assert f"Unchecked in job: {REASON}." in map(str, made.warnings) and "succeeded, unchecked" in text and "75.00" in text


def test_the_caveat_of_a_worker_is_the_jobs_and_an_older_agent_reports_none(seeds: list[Path]) -> None:
    facts = report([str(seeds[2] / name) for name in ("ps", "worker_1")])["folders"].values()
    assert job_status([process_status("p", "h", each, "", 0.0) for each in facts], False).caveats == {"unchecked": REASON}
    older = [{key: value for key, value in each.items() if key != "caveats"} for each in facts]
    assert job_status([process_status("p", "h", each, "", 0.0) for each in older], False).caveats == {}


def test_the_job_record_has_the_caveats_of_workers_that_were_not_fetched(tmp_path: Path) -> None:
    run = write_run(tmp_path / "run", 90.0, record={"final": {"state": "SUCCEEDED", "caveats": {"unchecked": REASON}}})
    assert load_curves([run])[0].runs[0].caveats == {"unchecked": REASON}


def test_a_worker_whose_self_check_has_no_verdict_marks_the_run(tmp_path: Path) -> None:
    (tmp_path / "counting.py").write_text(COUNTING)
    conf = {"dataset": "digits", "model": "softmax", "algorithm": "parameter_server", "num_workers": 2, "steps": 1,
            "train_step": {"_target_": "counting.step"}}
    run = forked.follow(write_spec(tmp_path, "a", conf, 1, allow=["counting"]))
    assert "does not repeat" in caveats_in(run)["unchecked"] and not (run / "ps/caveats.json").exists()


def test_a_later_attempt_withdraws_a_caveat(tmp_path: Path) -> None:
    assert list(caveats_in(simulate(tmp_path, MISSING))) == ["attack missed"]
    assert caveats_in(simulate(tmp_path, MISSING | {"attack": "sign_flip"})) == {}


def test_every_command_shows_that_an_attack_missed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture) -> None:
    def said(*words: str) -> str:
        assert called(monkeypatch, *words) == 0
        return "".join(capsys.readouterr())

    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))  # `list --all` shows only the newest jobs.
    spec, expected = str(write_spec(tmp_path, "missing", MISSING, 0, mode="simulate")), {"attack missed": MISSED}
    done = manager("run", spec)
    assert "ipm will never act" in done.stderr and f"attack missed: {MISSED}" in done.stdout, done.stdout + done.stderr
    for words in ("status missing", "show missing -q", "plot missing -o a.svg", "report missing -o a.md"):
        assert MISSED in said(*words.split()), words
    for words in ("list --all", "wait missing", "report missing -o a.csv"):
        assert "attack missed" in said(*words.split()).lower(), words
    assert all("attack missed" in (tmp_path / name).read_text() for name in ("a.svg", "a.md", "a.csv"))
    job = only(manager("status", "missing", "--json"))
    assert (job["state"], job["caveats"]) == ("SUCCEEDED", expected)
    assert json.loads(said("show", "missing", "--json"))["runs"][0]["result"]["caveats"] == expected
    copy = shutil.copy(Path(job["run_dir"], "ps/training_perf"), tmp_path / "copy.pkl")
    with pytest.warns(CaveatWarning, match=MISSED):
        assert kuiper.load(copy)[0].caveats == expected


def test_wandb_gets_a_tag_and_a_summary(seeds: list[Path], monkeypatch: pytest.MonkeyPatch) -> None:
    from kuiper.record.trackers import wandb

    monkeypatch.setenv("WANDB_MODE", "offline")
    monkeypatch.setenv("WANDB_ERROR_REPORTING", "false")
    tracker = wandb.start(seeds[2] / "ps", load_curves(seeds[2:])[0].runs[0].config)
    try:
        tracker.log(10, {"test/clock": 1.0, "test/top_1": 20.0}, 0.0)
        assert "unchecked" in tracker._run.tags and tracker._run.summary["caveats"] == f"unchecked: {REASON}"
        (seeds[2] / "worker_1/caveats.json").unlink()
        tracker.log(20, {"test/clock": 2.0, "test/top_1": 39.0}, 0.0)
        assert "unchecked" not in tracker._run.tags and tracker._run.summary["caveats"] == ""
    finally:
        tracker.close(failed=False)


def test_wandb_gets_the_reference_where_a_caveat_quotes_a_variable(seeds: list[Path], monkeypatch: pytest.MonkeyPatch) -> None:
    from kuiper.record.trackers import wandb

    monkeypatch.setenv("WANDB_MODE", "offline")
    monkeypatch.setenv("WANDB_ERROR_REPORTING", "false")
    config = load_curves(seeds[2:])[0].runs[0].config
    config["conf"]["train_step"], config["job"]["references"] = {"note": REASON}, {"train_step.note": "${oc.env:NOTE}"}
    tracker = wandb.start(seeds[2] / "ps", config)
    try:
        tracker.log(10, {"test/clock": 1.0, "test/top_1": 20.0}, 0.0)
        assert tracker._run.summary["caveats"] == "unchecked: ${oc.env:NOTE}"
    finally:
        tracker.close(failed=False)
