"""Release 0.4.0 scored BatchNorm models of an own training step with blank statistics. Reading such a run warns."""

import warnings
from pathlib import Path
from typing import Any

import pytest
import torch
import yaml
from safetensors.torch import load_file, save_file

import kuiper
from kuiper import registry
from kuiper.cluster.prepare.compose import composed, spec_hash
from kuiper.cluster.runs import ledger
from kuiper.cluster.study.finding import Need
from kuiper.cluster.study.reuse import search
from kuiper.config.compose import dump
from kuiper.config.load import load
from kuiper.results.caveats import CaveatWarning, caveats_in

pytestmark = pytest.mark.parametrize("version", ["0.4.0"])
AFFECTED = ["batchnorm_train_step", "batchnorm_local_update"]


@pytest.fixture
def run_dir(home: Path) -> Path:
    [folder] = (home / "logs" / AFFECTED[0]).iterdir()
    return folder


def test_only_the_affected_runs_are_marked(command: Any) -> None:
    jobs = command("list --all")
    assert {"train_step", "local_update", "pytorch"} <= {job["job_name"] for job in jobs}
    assert {job["job_name"]: list(job["caveats"]) for job in jobs if job["caveats"]} == {name: ["wrong scores"] for name in AFFECTED}


@pytest.mark.parametrize("name", AFFECTED)
def test_every_reader_warns(name: str, home: Path, command: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(home / "specs")
    reason = f"blank BatchNorm statistics because of its {name.removeprefix('batchnorm_')}"
    with pytest.warns(CaveatWarning, match=reason):
        runs = kuiper.load(name)
    with pytest.warns(CaveatWarning, match=reason):
        runs.model(allow=["plain."])
    for line in (f"status {name}", f"show {name}", f"plot {name} -o a.svg", f"report {name} --format csv -o a.csv"):
        assert reason in str(command(line)), line


def test_an_unaffected_run_loads_without_a_warning(home: Path) -> None:
    with warnings.catch_warnings(action="error", category=CaveatWarning):
        assert not any(run.caveats for run in kuiper.load("train_step", "local_update", "pytorch"))


def test_it_is_not_reused_even_if_its_code_is_accepted(home: Path) -> None:
    def found(name: str) -> Any:
        [job] = ledger.find(name)
        wanted = composed(load(home / "specs" / f"{name}.yml", [f"engine={ledger.config_of(job)['conf']['engine']}"]), simulate=True)
        job.spec_hash = spec_hash(*wanted[0])  # the stored one is that of another home folder
        job.save()
        [one] = search(wanted, accept_code=True)
        return one

    assert found("finished").need is Need.DONE
    assert (found(AFFECTED[0]).need, found(AFFECTED[0]).wrong) == (Need.AGAIN, True)


def test_the_saved_model_decides(run_dir: Path) -> None:
    path = run_dir / "ps/model.safetensors"
    tensors = {name: each.clone() for name, each in load_file(path).items()}
    save_file(tensors | {"1.running_mean": torch.full((8,), 0.5)}, path)  # a frozen layer keeps its statistics
    assert not caveats_in(run_dir)
    save_file({name: each for name, each in tensors.items() if not name.startswith("1.")}, path)
    assert not caveats_in(run_dir)
    path.write_bytes(b"damaged" * 9)
    assert caveats_in(run_dir)["possibly wrong scores"].startswith("if the model has BatchNorm")


@pytest.mark.parametrize(("change", "expected"), [
    ({}, ["possibly wrong scores"]),
    ({"model": "resnet18"}, ["possibly wrong scores"]),
    ({"model": {"mlp": {"norm": "batch"}}}, ["wrong scores"]),
    ({"model": "mlp"}, []),
    ({"model": "softmax"}, []),
    ({"buffers": "aggregate"}, []),
    ({"train_step": None}, []),
])
def test_without_a_saved_model_the_configuration_decides(change: dict[str, Any], expected: list[str], run_dir: Path) -> None:
    (run_dir / "ps/model.safetensors").unlink()
    config = yaml.safe_load((run_dir / "config.yaml").read_text())
    config["conf"] |= {key: dict(registry.chosen(key, value)) if key == "model" else value for key, value in change.items()}
    (run_dir / "config.yaml").write_text(dump(config))
    assert list(caveats_in(run_dir)) == expected


def test_the_release_is_known_before_the_records_are_fetched(run_dir: Path) -> None:
    environment = run_dir / "environment.json"
    environment.write_text(environment.read_text().replace('"0.4.0"', '"0.5.0"'))
    assert not caveats_in(run_dir)
    environment.unlink()
    assert list(caveats_in(run_dir)) == ["wrong scores"]
