"""A folder of the logs names the job whose runs it holds."""

import json
import shutil
from pathlib import Path

import pytest

from kuiper.cluster.runs import ledger
from kuiper.errors import UnknownJob, UsageError
from tests.support.commands import called, ended


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    folder = tmp_path / "project"
    ended(folder, "single")
    for seed in (1, 2):
        ended(folder, f"grid/seed={seed}", series="grid")
    monkeypatch.chdir(folder)
    return folder


def ids(key):
    return [job.run_id for job in ledger.find(key)]


@pytest.mark.parametrize("folder, expected", [
    ("logs/single", ["id-single"]), ("./logs/single/", ["id-single"]), ("logs/single/id-single", ["id-single"]),
    ("logs/single/id-single/ps", ["id-single"]), ("logs/grid", ["id-1", "id-2"]), ("logs/grid/seed=2", ["id-2"]),
    ("logs/grid/seed=1/id-1/", ["id-1"]),
])
def test_a_folder_finds_its_runs(folder, expected, project):
    assert ids(folder) == ids(str(project / folder)) == expected


@pytest.mark.parametrize("subcommand", ["status", "wait", "stop"])
def test_a_command_takes_what_a_pattern_expands_to(subcommand, monkeypatch, capsys):
    assert called(monkeypatch, subcommand, *map(str, sorted(Path().glob("logs/grid/seed=*"))), "--json") == 0
    assert [job["run_id"] for job in json.loads(capsys.readouterr().out)] == ["id-1", "id-2"]


def test_a_cell_names_its_job_unless_two_studies_have_it(project):
    assert ids("seed=2") == ["id-2"]
    ended(project, "other/seed=2", series="other")
    with pytest.raises(UnknownJob):
        ledger.find("seed=2")


def test_a_name_wins_over_a_folder(project):
    (project / "single").symlink_to(project / "logs/grid/seed=1/id-1")
    assert ids("single") == ["id-single"] and ids("./single") == ["id-1"]


def test_a_folder_never_selects_the_job_of_another_project(project, tmp_path):
    shutil.copytree(project, tmp_path / "copy")
    with pytest.raises(UsageError) as error:
        ledger.find("../copy/logs/grid")
    assert str(tmp_path / "copy") in error.value.remedy


def test_a_quoted_pattern_is_told_apart_from_a_typo():
    with pytest.raises(UnknownJob) as error:
        ledger.find("grid/seed=*")
    assert "without quotes" in error.value.remedy


def test_status_alone_shows_the_active_jobs_of_this_project(project, tmp_path, monkeypatch, capsys):
    def shown():
        assert called(monkeypatch, "status", "--json") == 0
        return [job["job_name"] for job in json.loads(capsys.readouterr().out)]

    assert shown() == []
    ledger.register(tmp_path / "other" / "logs")
    being_submitted = [ended(project, "new"), ended(tmp_path / "other", "foreign"), *ledger.find("grid/seed=2")]
    ledger.update(being_submitted, final=None, submitter=ledger.myself())
    assert sorted(shown()) == ["grid/seed=1", "grid/seed=2", "new"]
    assert called(monkeypatch, "status") == 0 and "grid: 2 jobs" in capsys.readouterr().out
