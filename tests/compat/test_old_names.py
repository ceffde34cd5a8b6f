"""The names and group files of release 0.1.0 mean what they meant."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest
import yaml

import kuiper
from kuiper.runtime.process import Process
from tests.compat import program_0_1
from tests.compat.stored import RELEASES
from tests.support.releases import SIMULATED, assert_released_result

pytestmark = pytest.mark.parametrize("version", ["0.1.0"])


def test_a_program_computes_what_it_did_with_the_release(version: str, home: Path) -> None:
    released = json.loads((RELEASES / version / "program.json").read_text())
    assert program_0_1.results() == {name: pytest.approx(values) for name, values in released.items()}


@pytest.mark.parametrize("name", [*SIMULATED, "gossip"])
def test_a_users_copy_of_released_group_files_trains_alike(version: str, name: str, home: Path) -> None:
    path = home / "specs" / f"{name}.yml"
    spec = yaml.safe_load(path.read_text())
    for group in spec["job_conf"].keys() & {"algorithm", "aggregator", "attack", "devices", "model", "dataset"}:
        choice = spec["job_conf"][group]
        [(chosen, parameters)] = choice.items() if isinstance(choice, dict) else [(choice, {})]
        (folder := home / "specs" / "groups" / group).mkdir()
        shutil.copy(home / "checkout/kuiper/config/groups" / group / f"{chosen}.yaml", folder / "mine.yaml")
        spec["job_conf"][group] = {"mine": parameters}
    if spec["job_conf"].get("partition") == "dirichlet":
        spec["job_conf"]["partition"] = {"dirichlet": {"rounding": "up"}}  # Up to 0.3.0, this biased rounding was the default.
    path.write_text(yaml.safe_dump(spec))
    [config] = kuiper.check(path, simulate=True)
    (home / "run" / "ps").mkdir(parents=True)
    process = Process(config, home / "run", 0)
    with process.recorder:
        process.run()
    assert_released_result(version, home / "run")
