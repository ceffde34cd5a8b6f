"""A finished race and a finished successive halving keep their choice until they are submitted again.

searches/home.tar.xz holds what 0.11.0 wrote for `submit --follow` of the two specs in it, without the code snapshot.
"""

import shutil

import pytest

import kuiper
from tests.support.jobs import manager

pytestmark = pytest.mark.parametrize("version", ["../searches"])


def rates(name):
    return {run.config["conf"]["optimizer"]["lr"] for run in kuiper.load(name)}


@pytest.mark.parametrize(("name", "rate", "accuracy"), [("race", 0.03, 8.75), ("halving", 0.3, 85.19)])
def test_a_stored_search_has_the_choice_and_the_score_that_its_release_printed(name, rate, accuracy, command):
    before = command(f"status {name}")
    command(f"wait {name}")
    command(f"report {name} -o report.md")
    [entry] = kuiper.table(kuiper.load(name), worst_over="attack" if name == "race" else None).cells.values()
    assert (rates(name), round(entry.mean, 2)) == ({rate}, accuracy)
    assert [job["state"] for job in command(f"status {name}")] == [job["state"] for job in before]


def test_the_next_submit_ignores_the_attack_that_chose_by_noise(home):
    assert any("Submit the study again" in str(note) for note in kuiper.load("race").notes)
    for run_dir in home.glob("logs/race/*/*"):
        if not (run_dir / "ps/training_perf").exists():  # A held run needs the code snapshot.
            shutil.rmtree(run_dir)
    done = manager("submit", "race.yml", "--follow")
    assert done.returncode == 0, done.stdout + done.stderr
    assert rates("race") == {1.0}
    assert kuiper.table(kuiper.load("race"), "attack", "").cells["sign_flip", ""].mean == pytest.approx(93.43, abs=0.2)
