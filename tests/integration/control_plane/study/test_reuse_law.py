"""After any one edit, a study shows what a fresh run would. An edit that cannot change that reruns nothing."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from kuiper.work import folder as work_folder
from tests.support.jobs import events, write_spec
from tests.support.scripts import WAITS, curve, git, install_editable, output, project, submitted, write_files

pytestmark = pytest.mark.skipif(not shutil.which("git"), reason="needs git")
SETTINGS = """
import glob, os, sqlite3
from pathlib import Path
import helper
from tools import parts
try:
    import local_settings
except ImportError:
    local_settings = None

def value():
    total = helper.X + parts.X + getattr(local_settings, "X", 0) + int(open("base.txt").read())
    total += int(open("local.txt").read()) if os.path.exists("local.txt") else 0
    total += 2 * os.path.exists("flag") + 3 * (Path(__file__).parent / f"extra_{1 + 1}.json").exists()
    total += len(os.listdir("splits")) + len(glob.glob("tables/*.csv")) + int(os.environ.get("MU", 0))
    total += sqlite3.connect("scale.db").execute("pragma user_version").fetchone()[0]
    os.environ.get("HF_TOKEN"), os.environ.get("https_proxy"), f"{total}s"
    os.makedirs("save", exist_ok=True)
    for name in ("model.txt", f"save/{os.getpid()}.txt"):
        Path(name).write_text(str(os.getpid()))
    return total
"""
FILES = {"settings.py": SETTINGS, "helper.py": "X = 1", "tools/parts.py": "X = 1", "base.txt": "1", "flag": "", "splits/a.txt": "", "tables/a.csv": "",
         "figure.py": "X = 1", "README.md": "a", "model.txt": "by hand", "scale.db": ""}
STUDY = {"grid": {"seed": [1]}}
MAIN = "import settings\nprint('value', settings.value())"
OWN_STEP = "import settings\nVALUE = settings.value()\ndef evaluate(model, batches):\n    return {'value': VALUE}"


def by_hand():
    """Return the value of the project, from a copy, so that the project gets no outputs."""
    copy = shutil.copytree(".", Path.cwd().with_name("by hand"), ignore=shutil.ignore_patterns("logs", "__pycache__"))
    printed = subprocess.check_output([sys.executable, "-E", "-c", MAIN], cwd=copy)
    shutil.rmtree(copy)
    return int(printed.split()[1])


def writing(files):
    return lambda monkeypatch: write_files(Path(), files)


def setting(name):
    return lambda monkeypatch: monkeypatch.setenv(name, "4")


def running(command):
    return lambda monkeypatch: subprocess.run(["sh", "-ec", command, sys.executable], check=True, capture_output=True)


EDITS = {
    "a module": (writing({"helper.py": "X = 5"}), "helper.py"),
    "a file that was read": (writing({"base.txt": "5"}), "base.txt"),
    "a file that C has read": (running("""$0 -c 'import sqlite3; sqlite3.connect("scale.db").execute("pragma user_version=5")'"""), "scale.db"),
    "a file that was looked for": (writing({"local.txt": "5"}), "local.txt"),
    "a file with a computed name": (writing({"extra_2.json": ""}), "extra_2.json"),
    "a removed file": (running("rm flag"), "flag"),
    "a listed folder": (writing({"splits/b.txt": ""}), "splits/b.txt"),
    "a glob": (writing({"tables/more.csv": ""}), "tables/more.csv"),
    "a package that shadows a module": (writing({"helper/__init__.py": "X = 7"}), "helper/__init__.py"),
    "a package that shadows a submodule": (writing({"tools/parts/__init__.py": "X = 7"}), "tools/parts/__init__.py"),
    "an optional module": (writing({"local_settings.py": "X = 7"}), "local_settings.py"),
    "a variable": (setting("MU"), "$MU"),
    "another branch": (running("git checkout -qb other; echo 9 > base.txt; git -c user.name=a -c user.email=a@b commit -qam other"), "base.txt"),
}
NO_EDITS = {
    "a comment": writing({"helper.py": "# local.txt\nX = 1"}),
    "documents": writing({"README.md": "b", "notes/plan.md": "", "figure.png": ""}),
    "unrelated scripts": writing({"figure.py": "X = 2", "analyse.py": "import helper"}),
    "a clone": writing({f"other/{name}": "X = 9" for name in ("helper.py", "local.txt", "pkg/__init__.py", "pkg/base.txt", "pkg/more.csv")}),
    "a run by hand": running("$0 -B -c 'import sys; sys.path.insert(0, \"\"); import settings; settings.value()'"),
    "an unread variable": setting("NU"),
    "a secret": setting("HF_TOKEN"),
    "a proxy": setting("https_proxy"),
}


@pytest.fixture(params=["script", "training"])
def spec(request, tmp_path, monkeypatch):
    folder = tmp_path / "project"
    write_files(folder, FILES)
    monkeypatch.chdir(folder)
    subprocess.run([sys.executable, "-c", "import sqlite3; sqlite3.connect('scale.db').execute('pragma user_version=1')"], check=True)
    git(folder, ".")
    if request.param == "script":
        return project(folder, MAIN, {"scores": ["value {value}"]}, study=STUDY)
    write_files(folder, {"mine.py": OWN_STEP})
    conf = {"algorithm": "fedavg", "num_workers": 2, "dataset": "iris", "model": "softmax", "rounds": 1, "evaluate": {"_target_": "mine.evaluate"}}
    return write_spec(folder, "job", conf, 0, mode="simulate", allow=["mine"], study=STUDY)


def result(spec):
    [job] = submitted(spec)
    return job["run_id"], events(job["run_dir"], "evaluation")[-1]["value"]


@pytest.mark.quick("script-a module", "training-a module")
@pytest.mark.parametrize("name", EDITS)
def test_after_an_edit_the_study_shows_a_fresh_result_and_names_the_cause(spec, name, monkeypatch):
    edit, cause = EDITS[name]
    _, before = result(spec)
    edit(monkeypatch)
    if (spec.parent / "local.txt").exists():  # A script may not read it otherwise.
        git(spec.parent, "local.txt")
    assert cause in output("submit", spec)
    [job] = json.loads(output("wait", "job", "--json"))
    assert events(job["run_dir"], "evaluation")[-1]["value"] == by_hand() != before


@pytest.mark.quick("script")
def test_edits_that_cannot_change_the_result_rerun_nothing(spec, monkeypatch):
    if not work_folder._records_access(spec.parents[1] / "probe", spec):
        pytest.skip("this file system records no reads, so every file counts")
    first = result(spec)
    for name, edit in NO_EDITS.items():
        edit(monkeypatch)
        assert result(spec) == first and first[1] == by_hand(), name


LIBRARY = {"lablib/__init__.py": "import pathlib, labtools\nX = labtools.X + int(pathlib.Path(__file__).with_name('x.json').read_text())",
           "lablib/x.json": "10", "labtools.py": "X = 1", "unrelated.py": "X = 1"}
ROUTES = {
    "an editable library": ("../lib", "pth", ".venv/bin/python main.py"),
    "an editable library in a folder of packages": ("../my-packages/lib", "pth", ".venv/bin/python main.py"),
    "an editable library with a flat layout, and a new PYTHONPATH": ("../lib", "finder", "PYTHONPATH=. .venv/bin/python main.py"),
    "a library on PYTHONPATH": ("../lib", "variable", "python main.py"),
    "a library on a new PYTHONPATH": ("../lib", "", "export PYTHONPATH=LIBRARY\npython main.py"),
    "an editable project, and a new PYTHONPATH": ("src", "pth", "PYTHONPATH=. .venv/bin/python main.py"),
    "an editable project, and an isolated Python": ("src", "pth", ".venv/bin/python -I main.py"),
}


@pytest.mark.parametrize("route", ROUTES)
def test_after_an_edit_of_a_library_a_script_shows_a_fresh_result(tmp_path, monkeypatch, route):
    place, how, command = ROUTES[route]
    folder = tmp_path / "project"
    library = (folder / place).resolve()
    spec = project(folder, "import lablib\nprint('value', lablib.X)", {"command": "bash run.sh", "scores": ["value {value}"]}, study=STUDY)
    write_files(folder, {"run.sh": command.replace("LIBRARY", str(library))})
    write_files(library, LIBRARY)
    if how == "variable":
        monkeypatch.setenv("PYTHONPATH", str(library), prepend=os.pathsep)
    elif how:
        install_editable(folder / ".venv", library, ["lablib", "labtools"] * (how == "finder"))
    first = result(spec)
    write_files(library, {"unrelated.py": "X = 2", "labtools.py": "X = 1  # a comment"})
    assert result(spec) == first and first[1] == 11
    for edit, value in ({"labtools.py": "X = 5"}, 15), ({"lablib/x.json": "20"}, 25):
        write_files(library, edit)
        assert result(spec)[1] == value


def test_a_library_that_is_edited_while_a_script_runs_reruns_it(tmp_path, monkeypatch):
    write_files(tmp_path, {"lib/lablib.py": "X = 1"})
    monkeypatch.setenv("PYTHONPATH", str(tmp_path / "lib"), prepend=os.pathsep)
    source = "import lablib\nprint('value', lablib.X)\nopen(lablib.__file__, 'w').write('X = 20')"
    spec = project(tmp_path / "project", source, {"scores": ["value {value}"]}, study=STUDY)
    assert [result(spec)[1], result(spec)[1]] == [1, 20]


@pytest.mark.parametrize("command", ["python main.py $RANK", "bash run.sh"])
def test_a_variable_of_torchrun_is_a_setting_of_a_single_process(tmp_path, monkeypatch, command):
    spec = project(tmp_path, "import sys; print('value', sys.argv[1])", {"command": command, "scores": ["value {value}"]}, study=STUDY)
    write_files(tmp_path, {"run.sh": "python main.py $RANK"})
    for rank in (4, 16):
        monkeypatch.setenv("RANK", str(rank))
        assert result(spec)[1] == rank


def test_an_edit_while_jobs_are_queued_reruns_all_of_them(tmp_path):
    source = WAITS + f"wait_for({str(tmp_path / '.go')!r})\nimport helper\nprint('value', helper.X)"
    write_files(tmp_path, {"helper.py": "X = 1"})
    spec = project(tmp_path, source, {"scores": ["value {value}"]}, study={"grid": {"seed": [1, 2]}, "parallel": 1})
    output("submit", spec)
    write_files(tmp_path, {"helper.py": "X = 2", ".go": ""})
    assert [curve(job, "value") for job in json.loads(output("wait", "job", "--json"))] == [{1: 1}] * 2
    assert [curve(job, "value") for job in submitted(spec)] == [{1: 2}] * 2


@pytest.mark.quick("edit2-True")
@pytest.mark.parametrize(("edit", "reruns"), [({}, False), ({"data/new.txt": ""}, True), ({"data/samples.txt": "2"}, True)])
def test_the_files_that_a_study_writes_into_data_are_no_edit(tmp_path, edit, reruns):
    source = "import sys\nopen(f'data/split_{sys.argv[2]}', 'w').write('a')\nprint('value', open('data/samples.txt').read())"
    write_files(tmp_path, {"data/samples.txt": "1"})
    script = {"scores": ["value {value}"], "flags": {"seed": "${seed}"}}
    spec = project(tmp_path, source, script, data=["data"], study={"grid": {"seed": [1, 2]}, "parallel": 1})
    first = {job["run_id"] for job in submitted(spec)}
    write_files(tmp_path, edit)
    assert len(first | {job["run_id"] for job in submitted(spec)}) == (4 if reruns else 2)
