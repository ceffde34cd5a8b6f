"""No command destroys or changes a result that a job or study still shows."""

import json
import shutil
from pathlib import Path

import pytest
import yaml

import kuiper
from kuiper.analysis.loading import load_chosen
from tests.support.jobs import manager, share_code
from tests.support.scripts import curve, output, submitted

CONF = {"algorithm": "fedavg", "num_workers": 4, "dataset": "iris", "model": "softmax", "rounds": 3}
SCRIPT = {"command": "python main.py", "flags": {"lr": 1}, "scores": ["acc {top_1}"]}
STUDY = {"grid": {"seed": [1]}}


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / ".state"))
    share_code(tmp_path / "logs")
    Path("main.py").write_text("import sys\nprint('acc', 50 + int(sys.argv[2]), 'best', 70)")


def write(file, job_conf, **keys):
    Path(file).write_text(yaml.safe_dump({"job_name": Path(file).stem, "job_conf": job_conf, **keys}))
    return Path(file)


def ids(jobs):
    return {job["run_id"] for job in jobs}


def removable():
    return ids(json.loads(output("clean", "--older-than", "0s", "--dry-run", "--json"))["runs"])


def shown(word):
    return json.loads(output("status", word, "--json"))


def test_clean_removes_only_the_runs_that_were_repeated_and_are_not_in_use():
    tuned = {"grid": {"script.flags.lr": [1, 2]}}
    first = submitted(write("study.yml", {"script": SCRIPT}, study=tuned))
    submitted(write("other.yml", {"script": SCRIPT}, study=STUDY))  # It reuses the run with lr 1.
    submitted(write("study.yml", {"script": SCRIPT}, study={"grid": {"script.flags.lr": [3]}}))
    old = submitted(write("single.yml", {"script": SCRIPT}))
    submitted(Path("single.yml"))
    submitted(write("copy.yml", {"script": SCRIPT}, job_name="single"))
    words = "study", "other", "single.yml", "copy.yml"
    before, unused = list(map(shown, words)), ids(old)
    assert removable() == unused
    said = output("clean", "--older-than", "0s", "--yes", "--quiet")
    assert all(run_id in said for run_id in unused)
    assert {path.parent.name for path in Path("logs").rglob("job.json")} == ids(job for jobs in (first, *before) for job in jobs)
    assert [ids(shown(word)) for word in words] == list(map(ids, before))


def test_clean_keeps_the_runs_of_code_to_which_the_project_has_returned():
    spec, program = write("s.yml", {"script": SCRIPT}, study=STUDY), Path("main.py").read_text()
    first = submitted(spec)
    Path("main.py").write_text(program.replace("50", "60"))
    assert ids(submitted(spec)) != ids(first)
    Path("main.py").write_text(program)
    submitted(spec, "-o", "seed=3")
    assert not removable() & ids(first)


@pytest.mark.parametrize(("options", "omitted"), [
    ("-o method=B", 2), ("-o seed=3", 4), ("--set seed=2,3", 2), ("-o script.flags.lr=7", 0),
])
def test_options_lose_no_result_of_the_file(options, omitted):
    methods = {"A": {}, "B": {"script.flags.other": 1}}
    spec = write("s.yml", {"script": SCRIPT}, study={"methods": methods, "grid": {"seed": [1, 2]}})
    whole = submitted(spec)
    submitted(spec, *options.split())
    assert removable() == set()
    said = f"leaves out {omitted} of" if omitted else "other settings (script"
    assert said in output("report", "s.yml", "--table", "-o", "t.md")
    assert not omitted or said in output("collect", "s.yml", "--artifact", "a.zip")
    submitted(spec)
    assert ids(shown("s")) == ids(whole)


def test_a_report_on_a_file_tells_of_edited_settings_but_not_of_labels():
    def notes():
        return [str(note) for note in load_chosen(["s.yml"]).notes if note.code == "code changed"]

    submitted(write("s.yml", {"script": SCRIPT}, study=STUDY, labels={"seed": "Draw"}))
    write("s.yml", {"script": SCRIPT}, study=STUDY, labels={"seed": "Trial"})
    assert not notes()
    spec = write("s.yml", {"script": SCRIPT | {"flags": {"lr": 2}}}, study=STUDY, labels={"seed": "Trial"})
    [note] = notes()
    assert "s.yml" in note and note in output("report", "s.yml", "--table", "-o", "t.md")
    said = output("collect", "s.yml", "--artifact", "a.zip")
    assert "older text in s.yml" in said and "--accept-code" not in said
    submitted(spec)
    assert not notes()


def tuned_beside_pilot(pilot):
    """Submit a pilot at lr 2, and a study that reuses it. The score is 50 + lr, so that value wins."""
    conf = {"script": SCRIPT | {"flags": {"lr": 2}}}
    block = {"methods": {"A": {}, "B": {"script.flags.other": 1}}, "grid": {"seed": [1]}}
    tuned = {"grid": {"script.flags.lr": [1, 2], "seed": [1]}, "tune": {"over": "script.flags.lr", "by": "top_1"}}
    submitted(write("pilot.yml", conf, study=block | {"methods": pilot}))
    submitted(write("tuned.yml", conf, study=block | tuned))


def entries(*names):
    table = kuiper.table(load_chosen(names))
    return {row: entry.mean or entry.remark for (row, _), entry in table.cells.items()}, " ".join(map(str, table.notes))


def test_a_method_whose_runs_are_gone_is_not_tuned():
    tuned_beside_pilot({"A": {}})
    shutil.rmtree("logs/pilot")
    found, notes = entries("tuned")
    assert found == {"A": "not tuned", "B": 52} and "B: lr 2" in notes and "A: lr" not in notes


def test_a_run_that_two_studies_share_is_in_both():
    tuned_beside_pilot({"First": {}, "Other": {"script.flags.other": 2}})
    for names in (["pilot", "tuned"], ["tuned", "pilot"]):
        found, notes = entries(*names)
        assert found == dict.fromkeys(["First", "Other", "A", "B"], 52)
        assert "A, B: lr 2" in notes and "each method" not in notes
        drawn = json.loads(manager("plot", *names, "--json").stdout)
        assert len(drawn) == 4


def test_clean_keeps_the_parent_of_a_fork_that_is_in_use():
    spec = write("job.yml", CONF | {"checkpoint_interval": 2}, mode="simulate")
    [parent] = submitted(spec)
    output("fork", parent["run_id"], "-o", "rounds=4", "--follow")
    submitted(spec)
    assert removable() == set()
    output("clean", "job-fork", "--yes")
    assert removable() == {parent["run_id"]}


def test_a_new_length_does_not_change_another_study():
    [run] = submitted(write("b.yml", CONF, mode="simulate", recover=True, study=STUDY))
    submitted(write("longer.yml", CONF, mode="simulate", recover=True, study=STUDY))
    before = curve(run)
    for word in ("longer", "b", run["run_id"]):
        said = output("resume", word, "rounds=8", code=5)
        assert all(part in said for part in ("b.yml", "longer.yml", run["run_id"], "rounds=8"))
    [new] = submitted(Path("longer.yml"), "rounds=8")
    assert max(curve(new)) == 8 and list(map(curve, shown("b"))) == [before]
    output("resume", "b", "rounds=8", "--follow")  # The run is no longer shared.
    assert curve(run)[8] == curve(new)[8]


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("other", [{}, {"job_name": "a"}], ids=["other name", "same name"])
def test_an_edit_of_scores_does_not_change_another_study(other):
    submitted(write("a.yml", {"script": SCRIPT}, study=STUDY))
    submitted(write("b.yml", {"script": SCRIPT}, study=STUDY, **other))
    assert ids(shown("a.yml")) == ids(shown("b.yml"))
    submitted(write("a.yml", {"script": SCRIPT | {"scores": ["best {top_1}"]}}, study=STUDY))
    assert [curve(*shown(word)) for word in ("a.yml", "b.yml")] == [{1: 70}, {1: 51}]


@pytest.mark.parametrize(("command", "name", "file"), [
    ("report job", "report.html", "report.html"),
    ("report job --table", "table.tex", "table.tex"),
    ("report job --format md", "report.md", "report-figures/*.svg"),
    ("plot job", "accuracy.png", "accuracy.png"),
])
def test_an_output_replaces_the_users_file_only_if_it_is_named(command, name, file):
    submitted(write("job.yml", {"script": SCRIPT}, study=STUDY))
    output(*command.split())
    output(*command.split())
    path = next(Path().glob(file))
    path.write_text("my own work")
    said = output(*command.split(), code=5)
    assert str(path) in said and f"-o {name}" in said and path.read_text() == "my own work"
    output(*command.split(), "-o", name)
    assert path.read_bytes() != b"my own work"
    output(*command.split())
