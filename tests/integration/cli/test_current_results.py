"""No command destroys or changes a result that a job or study still shows."""

import json
from pathlib import Path

import pytest
import yaml

from tests.support.jobs import share_code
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


def test_clean_removes_only_the_runs_that_no_latest_submit_uses():
    tuned = {"grid": {"script.flags.lr": [1, 2]}}
    first = submitted(write("study.yml", {"script": SCRIPT}, study=tuned))
    submitted(write("other.yml", {"script": SCRIPT}, study=STUDY))  # It reuses the run with lr 1.
    submitted(write("study.yml", {"script": SCRIPT}, study={"grid": {"script.flags.lr": [3]}}))
    old = submitted(write("single.yml", {"script": SCRIPT}))
    submitted(Path("single.yml"))
    submitted(write("copy.yml", {"script": SCRIPT}, job_name="single"))
    words = "study", "other", "single.yml", "copy.yml"
    before, unused = list(map(shown, words)), ids([first[1], *old])
    assert removable() == unused
    said = output("clean", "--older-than", "0s", "--yes", "--quiet")
    assert all(run_id in said for run_id in unused)
    assert {path.parent.name for path in Path("logs").rglob("job.json")} == ids(job for jobs in before for job in jobs)
    assert [ids(shown(word)) for word in words] == list(map(ids, before))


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
