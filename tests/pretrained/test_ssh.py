"""An adapter that is trained over ssh equals the simulation's, and loads after `collect`."""

from pathlib import Path

import torch

import kuiper
from evals.gpu import run
from kuiper.analysis.saved_model import load
from tests.cluster.conftest import cluster, lab, trust  # noqa: F401 (fixtures)
from tests.cluster.jobs import few, spec
from tests.pretrained.jobs import JOB, text_table, write_spec
from tests.support.jobs import follow, manager
from tests.support.simulating import simulate


def test_an_adapter_comes_back_from_another_host(lab, models: Path, tmp_path: Path) -> None:  # noqa: F811
    job = JOB | {"model": {"pretrained": {"name": str(models / "gpt2"), "lora": {"dropout": 0.1}}},
                 "dataset": text_table(tmp_path), "join_timeout": 300}
    run_dir = follow(spec(few(lab, 2), tmp_path, "remote", job))["run_dir"]
    assert manager("collect", "remote").returncode == 0
    remote, simulated = (
        {name: value for name, value in each.state_dict().items() if "original_module" not in name}  # the unused head
        for each in (kuiper.load(run_dir).model(), load(simulate(spec=write_spec(tmp_path, **job)))))
    torch.testing.assert_close(remote, simulated)
    assert all(value.any() for name, value in remote.items() if "lora_B" in name)


def test_the_gpu_checks_take_the_hosts_of_a_spec(lab, tmp_path: Path, monkeypatch) -> None:  # noqa: F811
    monkeypatch.setattr("evals.gpu.hosts.DATA", str(tmp_path / "data"))
    path, out = spec(few(lab, 2), tmp_path, "remote", JOB), tmp_path / "results.md"
    checks = "mlp", "batchnorm-reestimate", "pretrained"
    skipped = [f"--skip={part}" for part in run.OPTIONAL if part not in checks]
    assert run.main([str(path), "--device=cpu", "--small", f"--out={out}", *skipped]) == 0, out.read_text()
    assert all(f"| {check} | passed |" in out.read_text() for check in checks)
