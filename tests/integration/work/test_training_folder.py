"""A submitted job with the user's code works in its own copy of the spec's folder."""

import json
import os
import shutil
import signal
import stat
import zipfile
from pathlib import Path

import pytest

from kuiper.cluster.prepare.code import snapshot_of
from kuiper.config.load import load
from kuiper.results.caveats import FILE_MISSED
from tests.support.faults import wait_for
from tests.support.jobs import events, manager, only, wait_over
from tests.support.own_folder import STORED, digests, read_sum, repository, written
from tests.support.scripts import git, output, submitted, write_files

needs_git = pytest.mark.skipif(not shutil.which("git"), reason="needs git")
SEEDS = {"grid": {"seed": [1, 2]}}
GATED = {"rounds": 4, "schedule": {"_target_": "mine.gated"}, "checkpoint_interval": 1}


def in_place(spec):
    """Run a job in the project itself, as `python main.py` would."""
    return only(manager("run", str(spec), "--json", "-o", "job_name=in_place", "-o", "study=null"))


def run_ids(jobs):
    return [job["run_id"] for job in jobs]


def files_of(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file() and {"logs", "state"}.isdisjoint(path.parts)}


@pytest.mark.parametrize(("code", "path"), [(".", None), (".", "."), ("src", "src")], ids=["beside", "on_path", "subfolder_on_path"])
def test_jobs_find_a_stored_split_and_keep_what_they_write_apart(tmp_path, monkeypatch, code, path):
    monkeypatch.chdir(tmp_path)
    if path:
        monkeypatch.setenv("PYTHONPATH", path)
        monkeypatch.syspath_prepend(tmp_path / path)
    spec = repository(tmp_path, {"saves": True}, {"self_check": False}, code, study=SEEDS | {"parallel": 1})
    before = files_of(tmp_path)
    jobs = submitted(spec)
    for job in jobs:
        assert written(job) == {"project/save/model.txt": "trained", os.path.normpath(f"project/{code}/beside.out"): "written"}
    assert files_of(tmp_path) == before
    assert not list((tmp_path / "logs" / ".code").resolve().rglob("beside.out"))
    assert digests(jobs[0]) == digests(in_place(spec))


def test_a_module_outside_the_project_writes_beside_its_own_copy(tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(tmp_path / "lib"))
    monkeypatch.syspath_prepend(tmp_path / "lib")
    spec = repository(tmp_path / "project", {"saves": True}, {"self_check": False}, "../lib", study=SEEDS | {"parallel": 1})
    assert [written(job)["lib/beside.out"] for job in submitted(spec)] == ["written"] * 2


def test_a_run_depends_on_the_files_that_it_read(tmp_path):
    spec = repository(tmp_path, study=SEEDS)
    first = submitted(spec)
    write_files(tmp_path, {"plot.png": "new", "splits/users_3.json": "[]"})
    assert run_ids(submitted(spec)) == run_ids(first)
    write_files(tmp_path, {"plot.png": "newer"})
    assert "changed" not in output("report", first[0]["run_dir"], "--table")
    write_files(tmp_path, {"splits/users_2.json": json.dumps(STORED[::-1])})
    assert "users_2.json" in output("report", first[0]["run_dir"], "--table")
    assert "users_2.json" in output("plan", spec)


def test_a_run_that_drew_its_own_split_runs_again_once_the_project_has_one(tmp_path):
    spec = repository(tmp_path, study={"grid": {"seed": [1]}})
    (tmp_path / "splits" / "users_2.json").rename(tmp_path / "published.txt")
    [drawn] = submitted(spec)
    assert list(written(drawn)) == ["project/splits/users_2.json"] and run_ids(submitted(spec)) == [drawn["run_id"]]
    (tmp_path / "published.txt").rename(tmp_path / "splits" / "users_2.json")
    assert "users_2.json" in output("plan", spec)


def test_a_run_depends_on_the_folders_that_it_listed_and_the_files_that_it_looked_for(tmp_path):
    write_files(tmp_path, {"shards/a.txt": "1"})
    spec = repository(tmp_path, {"lists": "shards", "tries": ["optional:n"]}, study={"grid": {"seed": [1]}})
    [first] = submitted(spec)
    write_files(tmp_path, {"plot.png": "", "optional/other": "", "splits/users_3.json": "[]"})
    assert run_ids(submitted(spec)) == [first["run_id"]] and not first["caveats"]
    write_files(tmp_path, {"shards/b.txt": "2"})
    assert read_sum(submitted(spec)[0]) == 3
    write_files(tmp_path, {"optional/n": "4"})
    assert read_sum(submitted(spec)[0]) == 7


@pytest.mark.parametrize(("arguments", "entry"), [({"tries": ["large:n.txt"]}, "large"), ({"tries": ["..:above:n.txt"]}, "../above"), ({"lists": "large"}, "large")])
def test_code_that_does_without_a_file_of_the_project_gets_a_caveat_whose_remedy_works(tmp_path, arguments, entry):
    write_files(tmp_path, {"above/n.txt": "2", "project/large/n.txt": "2"})
    with open(tmp_path / "project" / "large" / "model.pt", "wb") as file:
        file.truncate(60 << 20)
    spec = repository(tmp_path / "project", arguments, study={"grid": {"seed": [1]}})
    [job] = submitted(spec)
    assert read_sum(job) == 0 and f"data: [{entry}]" in job["caveats"][FILE_MISSED]
    [job] = submitted(spec, "-o", f"data=[{entry}]")
    assert read_sum(job) == 2 and not job["caveats"]


def test_data_is_linked_and_counts_if_the_job_read_it(tmp_path):
    folder = tmp_path / "project"
    write_files(tmp_path, {"project/data/n": "1", "shared/m": "2", "project/unread/k": "0"})
    keys = {"study": {"grid": {"seed": [1]}}, "data": ["data", "../shared", "unread"]}
    spec = repository(folder, {"reads": ["data:n", "..:shared:m"]}, **keys)
    output("check", spec, "--build")
    [job] = submitted(spec)
    assert read_sum(job) == 3 and not written(job) and (folder / "data" / "n").exists()
    if "noatime" not in Path("/proc/mounts").read_text():
        write_files(folder, {"unread/k": "10"})
        assert run_ids(submitted(spec)) == [job["run_id"]]
    write_files(tmp_path, {"shared/m": "4"})
    assert read_sum(submitted(spec)[0]) == 5


def test_a_run_that_continued_on_edited_data_is_not_reused(tmp_path):
    write_files(tmp_path, {"data/n": "1"})
    spec = repository(tmp_path, {"reads": ["data:n"]}, {"rounds": 2, "checkpoint_interval": 1}, data=["data"], study={"grid": {"seed": [1]}})
    [job] = submitted(spec)
    before = json.loads(Path(job["run_dir"], "ps/inputs.json").read_text())["data.data"]
    write_files(tmp_path, {"data/more": "2"})
    output("resume", "job", "-o", "rounds=3", "--follow")
    assert json.loads(Path(job["run_dir"], "ps/inputs.json").read_text())["data.data"] == before
    assert "data (changed)" in output("plan", spec, "-o", "rounds=3")


def test_a_path_outside_the_copy_fails_with_the_line_that_shares_it(tmp_path):
    write_files(tmp_path, {"shared/m": "2"})
    spec = repository(tmp_path / "project", {"reads": ["..:shared:m"]})
    assert "data: [../shared]" in " ".join(output("check", spec, "--build", code=3).split())


def test_files_of_setup_commands_are_in_the_working_directory(tmp_path):
    write_files(tmp_path, {"scratch/m": "2", "project/n": "7"})
    setup = ["echo 1 > n", f"ln -sfn {tmp_path / 'scratch'} linked", "mkdir -p save made", "echo 4 > made/k"]
    arguments = {"reads": ["n", "linked:m", "made:k"], "saves": True}
    spec = repository(tmp_path / "project", arguments, {"self_check": False}, setup_commands=setup, study=SEEDS | {"parallel": 1})
    (spec.parent / "save").rmdir()
    jobs = submitted(spec)
    assert [read_sum(job) for job in jobs] == [7, 7]
    assert set(written(jobs[1])) == {"project/save/model.txt", "project/beside.out"}


def test_setup_commands_may_choose_another_working_directory(tmp_path):
    write_files(tmp_path, {"other/n": "3"})
    [job] = submitted(repository(tmp_path / "project", {"reads": ["n"]}, setup_commands=[f"cd {tmp_path / 'other'}"]))
    assert read_sum(job) == 3


@pytest.mark.parametrize("how", ["stopped", "killed", "moved"])
def test_the_next_attempt_finds_what_the_job_wrote(tmp_path, monkeypatch, how):
    folder, gate = tmp_path / "project", tmp_path / "gate"
    monkeypatch.setenv("GATE", str(gate))
    write_files(folder, {"data/n": "1"})
    spec = repository(folder, {"reads": ["data:n"]}, GATED | {"self_check": False}, data=["data"], study={"grid": {"seed": [1]}}, log_path=None)
    monkeypatch.chdir(folder)
    gate.touch()
    job = only(manager("submit", str(spec), "--json"))
    progress = Path(job["run_dir"], "work", "project", "rounds.txt")
    wait_for(lambda: progress.exists() and progress.read_text())
    if how == "stopped":
        output("stop", "job", "--grace", "0.2")
    else:
        os.kill(only(manager("status", "job", "--json"))["processes"][0]["pid"], signal.SIGKILL)
    wait_over("job")
    first = progress.read_text()
    gate.unlink()
    write_files(folder, {"plot.png": "new"})
    if how == "moved":
        monkeypatch.chdir(folder.rename(tmp_path / "renamed"))
    [resumed] = submitted("conf.yml")
    assert resumed["run_id"] == job["run_id"] and read_sum(resumed) == 1
    assert list(written(resumed)) == ["project/rounds.txt"]
    assert written(resumed)["project/rounds.txt"].startswith(first) and written(resumed)["project/rounds.txt"] != first


def test_a_fork_says_that_it_lacks_the_files_that_its_parent_made_and_read(tmp_path):
    spec = repository(tmp_path)
    (tmp_path / "splits" / "users_2.json").unlink()
    submitted(spec)
    assert "splits/users_2.json" in output("fork", "job", "rounds=3", "--follow")


def test_real_processes_share_one_copy(tmp_path):
    spec = repository(tmp_path, mode=None, ps_ip="localhost", worker_ips=["localhost:2"])
    [job] = submitted(spec)
    wait_over(job["run_id"])
    assert digests(job) == digests(submitted(spec, "--simulate")[0])
    assert not Path(job["run_dir"], "work").exists()


def test_a_job_without_own_code_has_no_work_folder(tmp_path):
    conf = {"dataset": "digits", "partition": "iid", "metrics": {}}
    [job] = submitted(repository(tmp_path, job_conf=conf, allow=None))
    assert not list(Path(job["run_dir"]).glob("**/written.json"))
    assert not any(name.startswith("spec/") for name in json.loads(Path(job["run_dir"], "code.json").read_text())["files"])


def test_a_job_in_the_home_folder_gets_only_its_code(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    write_files(tmp_path, {"Documents/letter.txt": "dear"})
    assert [name for name in snapshot_of(load(repository(tmp_path), simulate=True)).contents if name.startswith("spec/")] == ["spec/mine.py"]


def test_a_large_folder_is_left_out_and_named(tmp_path):
    write_files(tmp_path, {f"inputs/images/{index}": "" for index in range(1001)} | {"inputs/n": "2"})
    spec = repository(tmp_path, {"reads": ["inputs:n"]})
    assert "inputs/images" in output("check", spec)
    assert read_sum(submitted(spec)[0]) == 2
    assert "inputs/images" not in output("check", spec, "-o", "data=[inputs/images]")


@needs_git
def test_an_artifact_holds_the_tracked_files_that_were_read_and_no_secret(tmp_path, monkeypatch):
    folder = tmp_path / "project"
    write_files(folder, {"token": "3", "unread": "marker"})
    (folder / "token").chmod(0o600)
    spec = repository(folder, {"reads": ["token"]}, study={"grid": {"seed": [1], "dataset.reads": [[], ["token"]]}})
    git(folder, "mine.py", "splits", "unread")
    monkeypatch.chdir(folder)
    jobs = submitted(spec)
    code = json.loads(Path(jobs[0]["run_dir"], "code.json").read_text())["digest"]
    assert stat.S_IMODE((folder / "logs" / ".code" / code / "spec" / "token").stat().st_mode) == 0o400
    assert "token" in output("collect", "job", "--artifact", tmp_path / "paper.zip")
    with zipfile.ZipFile(tmp_path / "paper.zip") as archive:
        names = {Path(name).name for name in archive.namelist()}
        archive.extractall(tmp_path / "reader")
    assert "users_2.json" in names and not {"token", "unread"} & names

    monkeypatch.chdir(next((tmp_path / "reader").rglob("kuiper-artifact.json")).parent)
    assert "cannot be expected" not in output("run", jobs[0]["run_id"], "--from-step", "0", "--allow", "mine")
    [again] = submitted(next(Path().glob("*.yml")), "--allow", "mine", "-o", "study=null", "-o", "dataset.reads=[]", "-o", "job_name=again")
    assert digests(again) == digests(jobs[0]) and events(again["run_dir"], "end")


def test_a_file_that_a_module_misses_at_its_import_gives_the_caveat(tmp_path):
    spec = repository(tmp_path, ignore=[".settings"])
    write_files(tmp_path, {".settings": "1", "mine.py": (tmp_path / "mine.py").read_text() + "\nimport os; os.path.exists('.sett' + 'ings')\n"})
    assert "data: [.settings]" in submitted(spec)[0]["caveats"][FILE_MISSED]


@pytest.mark.parametrize("path", ["..:settings:n.txt", "settings:n.txt"])
def test_a_spec_below_the_code_says_which_file_of_the_project_its_job_lacks(tmp_path, monkeypatch, path):
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    monkeypatch.syspath_prepend(tmp_path)
    spec = repository(tmp_path / "configs", {"tries": [path]}, code="..")
    write_files(tmp_path, {"settings/n.txt": "2"})
    [job] = submitted(spec, "-o", "data=[../splits]")
    assert read_sum(job) == 0 and "data: [../settings]" in job["caveats"][FILE_MISSED]
    assert not written(job)  # It has found the stored split beside its module.
