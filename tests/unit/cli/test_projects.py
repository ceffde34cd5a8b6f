"""A job name means the job of the project in the working directory."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

from kuiper.cluster.commands.clean import OldRun
from kuiper.cluster.prepare.run_dirs import refuse_duplicates
from kuiper.cluster.runs import ledger
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.project import Project
from kuiper.cluster.runs.studies import StudyRecord
from kuiper.errors import ConflictError
from kuiper.spec.address import Address
from tests.support.commands import called, ended


@pytest.fixture(autouse=True)
def papers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("COLUMNS", "200")
    for name in "abc":
        (tmp_path / name).mkdir()
    monkeypatch.chdir(tmp_path / "a")


def run(paper: str, name: str, created: float, logs: str = "", **changes: object) -> Job:
    """Record a run of the spec in a paper's folder, with its log_path in that folder or in another."""
    top = Path.cwd().parent
    job = ended(top / (logs or paper), name)
    job = replace(job, run_id=f"{paper}{created:g}", created=created, **changes)
    job.run_dir = job.run_dir.rename(job.run_dir.with_name(job.run_id))
    job.paths.setup.write_text(json.dumps({"path": str(top / paper / "conf.yml")}))
    job.save()
    ledger.register(job.paths.log_path)
    return job


@pytest.mark.parametrize("logs", ["", "shared"])
@pytest.mark.parametrize("command", ["status", "stop"])
def test_a_name_means_this_projects_job(command: str, logs: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    run("a", "baseline", 1, logs)
    run("b", "baseline", 2, logs)
    assert called(monkeypatch, command, "baseline", "--json") == 0
    out, err = capsys.readouterr()
    assert [job["run_id"] for job in json.loads(out)] == ["a1"] and not err


def test_a_name_from_elsewhere_is_shown_with_its_project_and_stopped_only_if_unique(
        tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    run("b", "baseline", 1)
    assert called(monkeypatch, "stop", "baseline") == 0 and f"the job of {tmp_path / 'b'}" in capsys.readouterr().err
    run("c", "baseline", 2)
    for folder in (tmp_path / "a", tmp_path):
        monkeypatch.chdir(folder)
        assert called(monkeypatch, "status", "baseline") == 0 and f"the job of {tmp_path / 'c'}" in capsys.readouterr().err
        assert called(monkeypatch, "stop", "baseline") == 2
        assert f"b1 in {tmp_path / 'b'}, c2 in {tmp_path / 'c'}" in capsys.readouterr().err
    assert called(monkeypatch, "stop", "b1", "c2", "b1") == 0
    out, err = capsys.readouterr()
    assert [line.split()[1] for line in out.splitlines()] == ["b1", "c2"] and not err


def test_stop_does_nothing_if_one_name_is_unknown(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    job = run("a", "baseline", 1)
    assert called(monkeypatch, "stop", "baseline", "nobody") != 0
    assert not capsys.readouterr().out and not job.paths.stopped.exists()


def test_a_study_takes_no_cell_from_another_project(tmp_path: Path) -> None:
    for paper, seeds, created in (("a", [1], 1), ("b", [1, 2], 2)):
        for seed in seeds:
            run(paper, f"grid/seed={seed}", 10 * created + seed, series="grid")
        StudyRecord("grid", cells={"seed=1": {}, "seed=2": {}}).save(tmp_path / paper / "logs" / "grid")
    assert [job.run_id for job in ledger.find("grid")] == ["a11"]
    assert [job.run_id for job in ledger.find("grid", Project(tmp_path / "b", tmp_path / "b" / "logs"))] == ["b21", "b22"]


def test_list_shows_this_project_first(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    for created, paper in enumerate("abab"):
        run(paper, "job", created)
    assert called(monkeypatch, "list", "-q", "-n", "3") == 0 and capsys.readouterr().out.split() == ["a2", "a0", "b3"]
    assert called(monkeypatch, "list") == 0
    assert [line.rstrip().endswith("/b") for line in capsys.readouterr().out.splitlines()[1:]] == [False, False, False, True, False, True]


def test_a_running_job_blocks_its_name_in_its_folder_and_its_log_path(tmp_path: Path) -> None:
    run("a", "baseline", 1, final=None, submitter=ledger.myself())
    refuse_duplicates(["baseline"], project=Project(tmp_path / "b", tmp_path / "b" / "logs"))
    for folder, logs in ("ab", "ba"):
        with pytest.raises(ConflictError, match="a1"):
            refuse_duplicates(["baseline"], project=Project(tmp_path / folder, tmp_path / logs / "logs"))


@pytest.mark.parametrize("command", ["status", "stop"])
def test_a_subfolder_belongs_to_the_project_around_it(command: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    run("a", "baseline", 1)
    run("b", "baseline", 2)
    Path("figures").mkdir()
    monkeypatch.chdir("figures")
    assert called(monkeypatch, command, "baseline", "--json") == 0
    assert [job["run_id"] for job in json.loads(capsys.readouterr().out)] == ["a1"]


@pytest.mark.parametrize("is_own", [True, False])
def test_clean_names_only_the_hosts_that_it_removes_a_run_from(is_own: bool) -> None:
    found = None if is_own else {"submitter": "laptop:/paper", "spec": "", "other_hosts": []}
    job = run("a", "baseline", 1, found=found, host_runs=[ledger.HostRun(Address("node1"), "/runs/baseline/a1")])
    assert OldRun(job, "STOPPED", 10.0, 0).hosts == ["node1"] * is_own
