"""Script runs and work folders, as 0.11.0 and later releases stored them."""

import shutil
import zipfile
from pathlib import Path

import pytest

import kuiper
from tests.compat.make_runs import releases_with
from tests.compat.stored import RELEASES, expected

each_release = pytest.mark.parametrize("version", releases_with("script"))


def released_losses(version):
    return [expected(version)["evaluations"][f"script/seed={seed}"]["loss"] for seed in (1, 2)]


@each_release
def test_a_script_study_has_its_scores_and_the_files_that_it_wrote(version, home):
    runs = kuiper.load("script")
    assert [list(run.loss) for run in runs] == released_losses(version)
    assert [[path.read_text() for path in run.folder.rglob("done.txt")] for run in runs] == [["done"]] * 2


@each_release
def test_retry_runs_the_stored_copy_of_a_script(version, home, command):
    (home / "specs/settings.json").write_text('{"decay": 0.9}')
    before = {run.folder for run in kuiper.load("script")}
    command("retry script")
    command("wait script")
    runs = kuiper.load("script")
    assert before.isdisjoint(run.folder for run in runs) and [list(run.loss) for run in runs] == released_losses(version)


@each_release
def test_the_script_of_an_artifact_opens_and_runs_again(version, home, command, monkeypatch):
    with zipfile.ZipFile(RELEASES / version / "artifact.zip") as archive:
        archive.extractall(home / "unpacked")
    monkeypatch.chdir(next((home / "unpacked").rglob("kuiper-artifact.json")).parent)
    monkeypatch.setenv("XDG_STATE_HOME", str(home / "other_state"))
    if version != "0.11.0":  # Later artifacts leave out a file that git does not track, and ask for it.
        assert "settings.json    (for the script)" in Path("README.md").read_text() and not Path("settings.json").exists()
        shutil.copy(home / "specs/settings.json", ".")
    before = kuiper.load("script")
    command("retry script --allow script")
    command("wait script")
    after = kuiper.load("script")
    assert [list(run.loss) for run in before] == [list(run.loss) for run in after] == released_losses(version)
    assert before[0].folder != after[0].folder


@each_release
def test_a_run_with_state_in_its_work_folder_is_trained_longer(version, home, command):
    command("resume state_in_files -o rounds=12")
    command("wait state_in_files")
    [run] = kuiper.load("state_in_files")
    command("submit specs/state_in_files.yml -o rounds=12 -o job_name=straight")
    command("wait straight")
    assert list(run.loss) == pytest.approx(list(kuiper.load("straight")[0].loss), rel=1e-5) and "state lost" not in run.caveats
    assert list(run.loss)[:5] == expected(version)["evaluations"]["state_in_files"]["loss"]


@pytest.mark.parametrize("version", releases_with("compared"))
def test_a_script_that_is_a_method_shares_a_table_with_a_training_job(version, home):
    runs, released = kuiper.load("compared"), expected(version)["evaluations"]
    assert runs.axes == {"method": ["Ours", "Theirs"], "seed": ["1", "2"]}
    cells = kuiper.table(runs, "method", "", value="loss").cells
    for method, name in ("Ours", "compared/method=Ours,"), ("Theirs", "script/"):  # The study has reused the runs of `script`.
        losses = [released[f"{name}seed={seed}"]["loss"][-1] for seed in (1, 2)]
        assert cells[method, ""].mean == pytest.approx(sum(losses) / 2)
