"""A stored race and a stored study with reused runs give the results of their release."""

from statistics import mean

import pytest

import kuiper
from tests.compat.make_runs import releases_with
from tests.compat.stored import VERSIONS, expected

pytestmark = pytest.mark.parametrize("version", VERSIONS[VERSIONS.index("0.5.0") :])


def final_losses(version, study):
    return {name: run["loss"][-1] for name, run in expected(version)["evaluations"].items() if name.startswith(f"{study}/")}


def test_a_study_has_the_runs_that_it_reused(version, home):
    first = "compared/method=Ours," if version in releases_with("compared") else "study/"
    released = [expected(version)["evaluations"][name]["loss"][-1] for name in (f"{first}seed=1", f"{first}seed=2", "reused/seed=3")]
    assert list(final_losses(version, "reused")) == ["reused/seed=3"]
    assert [run.loss[-1] for run in kuiper.load("reused")] == released


def test_a_race_has_both_seeds_of_its_winner(version, home):
    released, runs = final_losses(version, "race"), list(kuiper.load("race"))
    assert sorted(run.config["conf"]["seed"] for run in runs) == [1, 2] and len(released) < 6
    assert all(run.loss[-1] == released[run.config["job"]["job_name"]] for run in runs)
    assert mean(run.loss[-1] for run in runs) < mean(released.values())
