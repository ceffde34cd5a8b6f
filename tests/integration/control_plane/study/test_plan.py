"""The plan of a study: which jobs are done, why others run again, and what they will take."""

import re
from pathlib import Path
from typing import Any

import pytest

import kuiper
from kuiper.cli import estimate
from kuiper.cluster.prepare.compose import composed
from kuiper.cluster.study.reuse import search
from kuiper.config.load import load
from kuiper.runtime import trial_run
from kuiper.runtime.trial import trial
from tests.support.jobs import events, manager, own_choice, trajectory, write_spec
from tests.support.series import says

CONF = {"dataset": "iris", "model": "softmax", "algorithm": "parameter_server", "num_workers": 2, "steps": 6}
RULE = "TABLE = 'table.txt'\ndef mine(rows_nd, f):\n    return rows_nd.mean(0)\n"


@pytest.mark.parametrize("change", ["", "limits.grace", "fails.py", "input"])
def test_submit_continues_an_interrupted_job_unless_something_has_changed(change: str, tmp_path: Path) -> None:
    broken, table = tmp_path / "broken", tmp_path / "input"
    source = f"import os\ndef fails(step, steps, table):\n    assert step != 5 or not os.path.exists({str(broken)[:-1]!r} + 'n')\n    return 1.0\n"
    own_choice(tmp_path, "schedule", "fails", source)
    with (tmp_path / "groups/schedule/fails.yaml").open("a") as file:
        file.write(f"table: {table}\n")
    broken.touch()
    table.write_text("1")
    conf = {**CONF, "steps": 8, "schedule": "fails", "checkpoint_interval": 4}
    path = str(write_spec(tmp_path, "rules", conf, 0, mode="simulate", allow=["fails"], study={"grid": {"seed": [1]}}))
    assert manager("submit", path, "--follow").returncode == 100
    assert says("plan", path)[0]["because"].endswith("continues from its checkpoint")
    [first] = (tmp_path / "logs" / "rules" / "seed=1").iterdir()
    broken.unlink()
    if change in ("fails.py", "input"):
        (tmp_path / change).write_text(source + "EDITED = True\n")
    done = manager("submit", path, "--follow", *(["-o", "limits.grace=7"] if change == "limits.grace" else ["--set", "seed=1,2"]))
    assert done.returncode == 0, done.stderr
    if change:
        assert re.search(f"seed=1 starts from the beginning, since .*{change.partition('.')[0]}.* {first.name}", done.stderr), done.stderr
        assert len(list(first.parent.iterdir())) == 2
        return
    assert list(first.parent.iterdir()) == [first] and [event["step"] for event in events(first, "resumed")] == [4]
    assert "continues from its checkpoints" in done.stderr and len(says("status", "rules")) == 2
    assert "rules/seed=1 continue;" in done.stderr
    [again] = says("retry", first.name, "--follow")
    assert not events(again["run_dir"], "resumed") and trajectory(again["run_dir"]) == trajectory(first)


@pytest.mark.parametrize("mistake", ["checkpoint_interval=7", "limits.grace=7"])
def test_a_mistaken_submit_does_not_hide_an_interrupted_run(mistake: str, tmp_path: Path) -> None:
    (broken := tmp_path / "broken").touch()
    own_choice(tmp_path, "schedule", "fails", f"import os\ndef fails(step, steps):\n"
               f"    assert step != 5 or not os.path.exists({str(broken)[:-1]!r} + 'n')\n    return 1.0\n")
    conf = {**CONF, "steps": 8, "schedule": "fails", "checkpoint_interval": 4}
    path = str(write_spec(tmp_path, "rules", conf, 0, mode="simulate", allow=["fails"], study={"grid": {"seed": [1]}}))
    assert manager("submit", path, "--follow").returncode == 100
    [first] = (tmp_path / "logs" / "rules" / "seed=1").iterdir()
    assert manager("submit", path, "--follow", "-o", mistake).returncode == 100
    broken.unlink()
    for _ in range(2):  # The second submit has nothing to do.
        says("submit", path, "--follow")
        for name in ("rules", "rules/seed=1"):
            assert [(job["run_id"], job["state"]) for job in says("status", name)] == [(first.name, "SUCCEEDED")]
    assert [event["step"] for event in events(first, "resumed")] == [4]


def test_an_interrupted_job_continues_while_its_configuration_runs_under_another_name(tmp_path: Path) -> None:
    (broken := tmp_path / "broken").touch()
    gate = tmp_path / "gate"
    own_choice(tmp_path, "schedule", "fails", f"import os, time\ndef fails(step, steps):\n"
               f"    while step == 5 and os.path.exists({str(gate)[:-1]!r} + 'e'):\n        time.sleep(0.05)\n"
               f"    assert step != 5 or not os.path.exists({str(broken)[:-1]!r} + 'n')\n    return 1.0\n")
    conf = {**CONF, "steps": 8, "schedule": "fails", "checkpoint_interval": 4}
    path = str(write_spec(tmp_path, "rules", conf, 0, mode="simulate", allow=["fails"], study={"grid": {"seed": [1]}}))
    assert manager("submit", path, "--follow").returncode == 100
    broken.rename(gate)
    try:
        says("submit", path, "-o", "job_name=other")
        [job] = says("submit", path)
    finally:
        gate.unlink()
    assert [manager("wait", name).returncode for name in ("other", "rules")] == [0, 0]
    assert [event["step"] for event in events(job["run_dir"], "resumed")] == [4]


@pytest.mark.parametrize("event", ["move", "script", "purge", "late import", "metadata"])
def test_an_interrupted_job_continues_after_what_cannot_change_its_result(event: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (project := tmp_path / "project").mkdir()
    (broken := tmp_path / "broken").touch()
    own_choice(project, "schedule", "fails", f"import os\ndef fails(step, steps):\n    if step == 5:\n"
               f"        assert not os.path.exists({str(broken)!r})\n        import first_helper\n    return 1.0\n")
    (project / "first_helper.py").write_text("import second_helper\n")
    (project / "second_helper.py").touch()
    conf = {**CONF, "steps": 8, "schedule": "fails", "checkpoint_interval": 4}
    name = write_spec(project, "rules", conf, 0, mode="simulate", allow=["fails"], log_path="logs", study={"grid": {"seed": [1]}}).name
    monkeypatch.chdir(project)
    assert manager("submit", name, "--follow").returncode == 100
    broken.unlink()
    if event == "move":
        monkeypatch.chdir(project.rename(tmp_path / "moved"))
    elif event == "metadata":  # An earlier release gave a parameter of a built-in choice another bound.
        [stored] = project.glob("logs/rules/*/2*/config.yaml")
        stored.write_text(stored.read_text().replace("momentum: [1.0e-06,", "momentum: [1.0e-07,"))
        assert "1.0e-07" in stored.read_text()
    else:
        (project / ("second_helper.py" if event == "late import" else "figures.py")).write_text("EDITED = True\n")
    for purged in ("spec/fails.py", "kuiper/run.py", "files.json") if event == "purge" else ():
        next(project.glob(f"logs/.code/*/{purged}")).unlink()
    [job] = says(*(["resume", "rules"] if event == "purge" else ["submit", name]), "--follow")
    assert [one["step"] for one in events(job["run_dir"], "resumed")] == ([] if event == "late import" else [4])


@pytest.mark.usefixtures("cold")
def test_a_study_whose_grid_and_code_change(tmp_path: Path) -> None:
    own_choice(tmp_path, "aggregator", "mine", RULE)
    with (tmp_path / "groups" / "aggregator" / "mine.yaml").open("a") as file:
        file.write("_needs_: {f: 0, plus: 1}\n")
    (tmp_path / "table.txt").write_text("1")
    grid = {"aggregator": ["average", "mine"], "seed": [1]}
    path = str(write_spec(tmp_path, "rules", CONF, 0, mode="simulate", allow=["mine"], study={"grid": grid}))

    def needs(*options: str) -> list[tuple[str, str]]:
        return [(job["need"], job["because"]) for job in says("plan", path, *options)]

    first = says("submit", path, "--follow")
    grown = says("plan", path, "--set", "seed=1,2")
    assert [(job["need"], job["estimate"] is None) for job in grown] == [("done", True), ("new", False)] * 2
    [run] = kuiper.load(first[0]["run_dir"])
    assert (grown[1]["estimate"]["bytes"], grown[1]["estimate"]["source"]) == (run.moved[-1], "earlier runs")
    assert needs("-o", "optimizer.lr=0.007", "--accept-code") == [("again", "optimizer.lr")] * 2

    (tmp_path / "table.txt").write_text("2")
    assert needs() == [("done", ""), ("again", "spec/table.txt (changed)")]
    (tmp_path / "table.txt").write_text("1")
    (tmp_path / "mine.py").write_text(f"{RULE}EDITED = True\n")  # only one of the jobs has used it
    text = manager("plan", path, "-q").stdout
    assert "2 jobs: 1 done, 1 again" in text and re.search(r"aggregator=mine\S* +again +spec/mine.py \(changed\)", text)
    assert re.search(r"to run: about .* and [\d.]+ kB between nodes", text)
    assert needs("--accept-code") == [("done", "")] * 2

    smaller = (path, "--accept-code", "--set", "aggregator=mine")
    left = f"no longer in the grid, such as {first[0]['job_name'].partition('/')[2]}: their runs are kept"
    assert left in manager("plan", *smaller, "-q").stdout
    done = manager("submit", *smaller, "-q")
    assert done.stdout.split() == [first[1]["run_id"]] and left in done.stderr
    assert [str(run.folder) for run in kuiper.load("rules")] == [first[1]["run_dir"]]
    assert needs() == [("done", ""), ("again", "spec/mine.py (changed)")]  # the job that left counts when it is back


@pytest.mark.parametrize("conf", [{"steps": None, "epochs": 3}, {"algorithm": "d_psgd", "num_workers": 4}])
def test_two_steps_tell_the_bytes_of_all(conf: dict[str, Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    tried = []
    monkeypatch.setattr(trial_run, "SECONDS", 0.0)
    monkeypatch.setattr("gc.freeze", lambda: None)
    monkeypatch.setattr(estimate, "build_once", lambda spec, config, parts: tried.append(spec) or trial(config, steps=True)["job"])
    conf = {key: value for key, value in (CONF | conf).items() if value} | {"batch_size": 8}
    jobs = composed(load(write_spec(tmp_path, "two", conf | {"seed": [1, 2]}, 2)))
    found, configs = search(jobs), [config for _, config in jobs]
    assert estimate.estimates(found, configs, measure=False) == [None, None]
    one, other = estimate.estimates(found, configs, measure=True)
    [job] = says("submit", str(write_spec(tmp_path, "whole", conf, 0)), "--simulate", "--follow")
    [run] = kuiper.load(job["run_dir"])
    assert len(tried) == 1 and one == other and one.bytes == run.moved[-1] > 0 and one.seconds > 0


def test_accept_code_prefers_a_run_of_the_current_code_to_a_newer_one(tmp_path: Path) -> None:
    conf = CONF | {"aggregator": {"_target_": "mine.mine"}}
    path = str(write_spec(tmp_path, "rules", conf, 0, mode="simulate", allow=["mine"], study={"grid": {"seed": [1]}}))

    def submitted(version: int, flag: str) -> str:
        (tmp_path / "mine.py").write_text(f"{RULE}VERSION = {version}\n")
        return says("submit", path, flag)[0]["run_id"]

    older, newer = submitted(1, "--follow"), submitted(2, "--follow")
    assert submitted(3, "--accept-code") == newer != older
    assert submitted(1, "--accept-code") == says("status", "rules")[0]["run_id"] == older
