"""The specs of configs/: each composes as it is, and docs/spec.md lists it. No shipped spec draws a warning."""

import re
from importlib.util import find_spec
from pathlib import Path

import pytest

from kuiper import registry
from kuiper.cli.init import init
from kuiper.cli.shipped import shipped_specs
from kuiper.config.bounds import attackers
from kuiper.config.compose import compose
from kuiper.config.load import load
from tests.support.datasets import touch_datasets
from tests.support.warned import warnings_of_check

ROOT = Path(__file__).parents[3]
SPECS = sorted(path.name for path in ROOT.glob("configs/*.yml"))


@pytest.mark.parametrize("name", SPECS)
def test_it_composes_as_processes_and_as_a_simulation(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    touch_datasets(tmp_path)
    monkeypatch.setenv("KUIPER_DATA", str(tmp_path))
    spec = load(ROOT / "configs" / name)
    config, simulated = compose(spec), compose(spec, simulate=True)
    assert len(simulated["processes"]) == 1 <= len(config["processes"])
    assert registry.servers(config["conf"]) == sum(each["role"] == "server" for each in config["processes"])


@pytest.mark.parametrize("name", shipped_specs())
def test_check_gives_no_warning(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    if name in ("flora", "stackoverflow") and not find_spec("peft"):
        pytest.skip("needs the pretrained extra")
    monkeypatch.setattr("kuiper.cluster.prepare.compose.preflight", lambda spec, config: None)  # It needs their data and libraries.
    path = shipped_specs()[name]
    assert not warnings_of_check(path, *["num_workers=1000"] * (path.name == "conf.yml"))  # Oort's files count clients on disk.


@pytest.mark.parametrize("options", [{}, {"local": 2}, {"source": "simulation"}], ids=str)
def test_check_gives_no_warning_for_a_template(options: dict, tmp_path: Path) -> None:
    init(tmp_path / "conf.yml", **options)
    assert not warnings_of_check(tmp_path / "conf.yml")


ATTACKED = [path for folder in ("configs", "examples", "evals") for path in sorted((ROOT / folder).rglob("*.yml")) if "num_byzantine" in path.read_text()]


@pytest.mark.parametrize("path", ATTACKED, ids=lambda path: f"{path.parent.name}/{path.name}")
def test_no_attack_is_without_effect(path: Path) -> None:
    keys = "attack", "algorithm", "num_", "byzantine"
    jobs = {repr([item for item in job.job_conf.items() if item[0].startswith(keys)]): job for job in load(path, simulate=True).each()}
    for job in jobs.values():
        assert not list(attackers.warnings(compose(job, True, "run")["conf"]))


def test_the_docs_list_all_and_no_other() -> None:
    section = (ROOT / "docs" / "spec.md").read_text().partition("## Shipped specs")[2]
    first = "\n".join(line.split(" | ")[0] for line in section.splitlines() if line.startswith("| "))
    assert sorted(re.findall(r"`(\w+\.yml)`", first)) == SPECS
