"""The jobs that are comparable in their memory, and the peaks that `plan` shows."""

import json
from pathlib import Path
from typing import Any

import pytest

from kuiper.cluster.commands.plan import plan
from kuiper.config.load import load
from tests.support.jobs import manager, write_spec
from tests.support.scripts import project
from tests.support.series import says

CONF = {"dataset": "iris", "model": "mlp", "algorithm": "parameter_server", "num_workers": 2, "steps": 2}


def keys(path: Path) -> set[str]:
    return {job["memory"]["key"] for job in plan(load(path, simulate=True), simulate=True, is_brief=True)}


@pytest.mark.parametrize(("grid", "kinds"), [
    ({"seed": [1, 2], "optimizer.lr": [0.1, 1e-5, 1]}, 1), ({"batch_size": [4, 8]}, 2), ({"model": ["mlp", "softmax"]}, 2),
], ids=["seeds and reals", "integers", "choices"])
def test_jobs_are_comparable_if_they_differ_only_in_the_seed_and_in_real_numbers(grid: Any, kinds: int, tmp_path: Path) -> None:
    assert len(keys(write_spec(tmp_path, "job", CONF, 0, mode="simulate", study={"grid": grid}))) == kinds


@pytest.mark.parametrize(("flag", "values", "kinds"), [
    ("seed", [1, 2], 1), ("lr", [0.1, 1e-5], 1), ("rounds", [1, 2], 2), ("model", ["opt-1.3b", "opt-6.7b"], 2),
])
def test_the_same_holds_for_the_flags_of_a_script(flag: str, values: list[Any], kinds: int, tmp_path: Path) -> None:
    study = {"grid": {f"script.flags.{flag}": values}}
    assert len(keys(project(tmp_path, "import sys\nprint(sys.argv)", {"scores": []}, study=study))) == kinds


def test_an_edit_of_the_code_makes_jobs_incomparable_and_one_of_the_study_does_not(tmp_path: Path) -> None:
    def of(source: str, seed: int) -> set[str]:
        return keys(project(tmp_path, source, {"command": "python main.py ${seed}", "scores": []}, study={"grid": {"seed": [seed]}}))

    assert of("WIDTH = 1", 1) == of("WIDTH = 1", 2) != of("WIDTH = 1000", 2)


@pytest.mark.usefixtures("cold")
def test_plan_measures_the_peak_of_a_new_job_and_shows_that_of_an_earlier_run(tmp_path: Path) -> None:
    path = str(write_spec(tmp_path, "job", CONF | {"model": {"mlp": {"hidden": [5000, 5000]}}}, 0, mode="simulate"))
    assert says("plan", path)[0]["memory"] == {"gpu": None, "host": None, "source": None}
    measured = says("plan", path, "--measure")[0]["memory"]
    [job] = says("submit", path, "--follow")
    peak = json.loads(Path(job["run_dir"], "ps/memory.json").read_text())["host"]
    assert says("plan", path, "-o", "seed=5")[0]["memory"] == {"gpu": None, "host": peak, "source": "earlier runs"}
    assert measured["source"] == "steps simulated here" and peak > 300 and 0.7 < measured["host"] / peak < 2
    assert "on the host, by earlier runs" in manager("plan", path).stdout
