"""What `launcher.slurm.pack` accepts, and the script of its allocations."""

from pathlib import Path
from typing import Any

import pytest

from kuiper.cluster.commands.plan import plan
from kuiper.config.load import load
from kuiper.errors import SpecError
from tests.support.jobs import write_spec

CONF = {"dataset": "iris", "model": "softmax", "algorithm": "parameter_server", "num_workers": 2, "steps": 1}
STUDY = {"on_workers": True, "grid": {"seed": [1, 2]}}


@pytest.mark.parametrize(("keys", "message"), [
    ({}, "only the simulations of a study"),
    ({"study": {"grid": {"seed": [1, 2]}}}, "only the simulations of a study"),
    ({"study": {**STUDY, "parallel": 2}}, "is 2, and launcher.slurm.pack is set"),
    ({"study": {**STUDY, "grid": {"threads": [1, 2]}}}, "different numbers of cores"),
])
def test_jobs_that_cannot_be_packed_are_refused(keys: dict[str, Any], message: str, tmp_path: Path) -> None:
    with pytest.raises(SpecError, match=message):
        load(write_spec(tmp_path, "grid", CONF, 0, ps_ip=[], launcher={"slurm": {"pack": 4}}, **keys))


@pytest.mark.parametrize(("options", "threads", "cores", "at_once"), [
    ({}, 2, 2, 1), ({"cpus": 8}, 1, 8, 8), ({"cpus": 7}, 2, 7, 3), ({"cpus": 8, "gpus": 1}, 1, 8, 1),
])
def test_an_allocation_runs_as_many_simulations_as_fit(
    options: dict[str, int], threads: int, cores: int, at_once: int, tmp_path: Path
) -> None:
    launcher = {"slurm": {"pack": 4, **options}}
    path = write_spec(tmp_path, "grid", {**CONF, "threads": threads}, 0, ps_ip=[], launcher=launcher, study=STUDY)
    [script] = {script for job in plan(load(path), True) for host in job["hosts"] for script in host["scripts"]}
    assert f"--cpus-per-task={cores}\n" in script and f"/grid/.pack {at_once} >>" in script
