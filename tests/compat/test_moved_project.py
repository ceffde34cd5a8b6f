"""The runs of earlier releases give the same tables, and continue, after their project has moved."""

import json
import os
import shutil
from pathlib import Path
from typing import Any

import pytest

import kuiper
from tests.compat.stored import VERSIONS, expected
from tests.support.releases import assert_released_result


def move(home: Path) -> Path:
    entries, new = list(home.iterdir()), home / "elsewhere"
    new.mkdir()
    for path in entries:
        path.rename(new / path.name)
    os.chdir(new)
    return new


@pytest.mark.parametrize("version", VERSIONS)
def test_tables_are_the_same_after_a_move(home: Path) -> None:
    before = [str(kuiper.table(kuiper.load(name))) for name in ("study", "finished")]
    move(home)
    assert [str(kuiper.table(kuiper.load(name))) for name in ("study", "finished")] == before


@pytest.mark.parametrize("version", ["0.4.0"])
def test_a_reused_run_with_an_absolute_path_is_that_of_the_copy(home: Path) -> None:
    [run], record = home.glob("logs/study/seed=1/*"), home / "logs/study/study.json"
    record.write_text(json.dumps(json.loads(record.read_text()) | {"reused": {"seed=1": str(run)}}))
    shutil.copytree(home / "logs/study", home / "copy/logs/study")
    os.chdir(home / "copy")
    assert kuiper.load("study")[0].folder == home / "copy" / run.relative_to(home)
    shutil.rmtree("logs/study/seed=1")
    assert [run.folder.parent.name for run in kuiper.load("study")] == ["seed=2"]


@pytest.mark.parametrize("version", VERSIONS)
def test_resume_after_a_move_reaches_the_released_result(version: str, home: Path, command: Any) -> None:
    new = move(home)
    command("resume federated")
    command("wait federated")
    [run_dir] = new.glob("logs/federated/*")
    assert_released_result(version, run_dir)
    assert not (home / "logs").exists()


@pytest.mark.parametrize("version", VERSIONS[VERSIONS.index("0.6.0") :])
def test_a_project_that_the_release_moved_has_its_runs_from_both_places(version, home):
    os.chdir(home / "project")
    released, runs = expected(version)["project"], kuiper.load("seeds")
    assert [list(run.loss) for run in runs] == [released[f"seeds/seed={seed}"]["loss"] for seed in (1, 2, 3)]
    assert all(run.folder.is_relative_to(home / "project") for run in runs)
    [stopped] = kuiper.load("carried")
    assert list(stopped.loss) == released["carried"]["loss"][:3]


@pytest.mark.parametrize("version", VERSIONS[VERSIONS.index("0.6.0") :])
def test_a_run_that_the_release_moved_is_resumed_after_another_move(version, home, command):
    os.chdir((home / "project").rename(home / "third_place"))
    command("resume carried")
    command("wait carried")
    [run_dir] = home.glob("third_place/logs/carried/*")
    assert_released_result(version, run_dir)
    assert not (home / "project").exists() and not (home / "draft").exists()
