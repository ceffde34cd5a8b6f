"""`submit` warns if `device: auto` would use the CPU of a host that has GPUs. nvidia-smi and torch are stand-ins."""

from __future__ import annotations

import os
import subprocess
import sys
import venv
from pathlib import Path
from typing import Any

import pytest
import yaml

from kuiper.cluster.prepare.findings import device_findings
from kuiper.cluster.submit import submit
from kuiper.config.load import load

CONF = {"algorithm": "parameter_server", "model": "softmax", "dataset": "synthetic", "num_workers": 2, "steps": 1}


@pytest.fixture(autouse=True)
def _own_machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", f"{tmp_path}{os.pathsep}{os.environ['PATH']}")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)


def driver(folder: Path, version: str) -> None:
    (folder / "nvidia-smi").write_text(f"#!/bin/sh\necho '{version}, 8.0'\n")
    (folder / "nvidia-smi").chmod(0o755)


def activate_torch(folder: Path, cuda: str | None) -> str:
    """Return a setup command that activates an environment whose torch cannot be imported and has no +cpu or +cu."""
    venv.create(folder / "env", with_pip=False)
    site = next(folder.glob("env/lib/python*/site-packages"))
    (site / "torch-2.13.0.dist-info").mkdir()
    (site / "torch").mkdir()
    (site / "torch/__init__.py").write_text("raise SystemExit('imported')")
    (site / "torch/version.py").write_text(f"cuda: Optional[str] = {cuda!r}\nhip: Optional[str] = None\n")
    return f". {folder}/env/bin/activate"


def write(folder: Path, device: str = "auto", **keys: Any) -> Path:
    spec = {"job_name": "x", "log_path": str(folder / "logs"), "job_conf": {**CONF, "device": device}, **keys}
    (folder / "conf.yml").write_text(yaml.safe_dump(spec))
    return folder / "conf.yml"


def warnings(path: Path) -> list[str]:
    lines: list[str] = []
    spec = load(path)
    submit(spec, spec.mode == "simulate", lambda line, host="": lines.append(line), start=False)
    return [line for line in lines if "will use the CPU" in line]


@pytest.mark.sampled
@pytest.mark.parametrize("placement", [{"mode": "simulate"}, {"ps_ip": "localhost", "worker_ips": ["localhost:1"]}])
@pytest.mark.parametrize(("version", "cuda", "cause", "remedy"), [
    ("580.65.06", None, "torch 2.13.0 is built without CUDA", "make install TORCH=cu130"),
    ("550.54.15", "13.0", "for CUDA 13.0 needs NVIDIA driver 580 or newer, and the host has 550.54.15", "TORCH=cu128"),
    ("418.67", "12.6", "needs NVIDIA driver 525 or newer", "update the driver"),
    ("550.54.15", "12.6", "", ""),
])
def test_a_build_that_does_not_suit_the_driver(
    version: str, cuda: str | None, cause: str, remedy: str, placement: dict[str, Any], tmp_path: Path
) -> None:
    """The oldest drivers are from NVIDIA's table of minor version compatibility."""
    driver(tmp_path, version)
    found = warnings(write(tmp_path, setup_commands=[activate_torch(tmp_path, cuda)], **placement))
    assert len(found) == bool(cause) and all(cause in line and remedy in line for line in found), found


@pytest.mark.sampled
@pytest.mark.parametrize("device", ["auto", "cpu"])
def test_a_mask_that_hides_all_gpus(device: str, tmp_path: Path) -> None:
    driver(tmp_path, "580.65.06")
    setup = [activate_torch(tmp_path, "13.0"), "export CUDA_VISIBLE_DEVICES=-1"]
    found = warnings(write(tmp_path, device, mode="simulate", setup_commands=setup))
    assert ["CUDA_VISIBLE_DEVICES=-1 hides all GPUs" in line for line in found] == [True] * (device == "auto")


def test_the_submitter_does_not_import_torch(tmp_path: Path) -> None:
    driver(tmp_path, "418.67")  # too old for any build
    code = ("import sys; from kuiper.cluster.submit import submit; from kuiper.config.load import load\n"
            "submit(load(sys.argv[1]), True, print, start=False); assert 'torch' not in sys.modules")
    done = subprocess.run([sys.executable, "-c", code, write(tmp_path, mode="simulate")], capture_output=True, text=True)
    assert done.returncode == 0 and "warning: localhost: `device: auto` will use the CPU" in done.stdout, done


@pytest.mark.parametrize(("slurm", "cuda", "warns"), [
    ({"gpus": 1}, "", True), ({"extra": ["--gres=gpu:1"]}, "", True), ({"gpus": 1}, "13.0", False), ({"cpus": 1}, "", False),
])
def test_under_a_scheduler_the_request_counts_and_not_the_login_node(
    slurm: dict[str, Any], cuda: str, warns: bool, tmp_path: Path
) -> None:
    facts = {"torch": "2.13.0", "cuda": cuda, "gpus": 0, "nvidia": {"driver": "470.82", "capabilities": []}}
    spec = load(write(tmp_path, launcher={"slurm": slurm}))
    assert [one.verdict for one in device_findings(spec, "localhost", facts)] == ["warning"] * warns


@pytest.mark.parametrize(("facts", "cause"), [
    ({"nvidia": None, "cuda": ""}, ""),
    ({"nvidia": {"driver": "580.65", "capabilities": []}}, "finds no GPU with NVIDIA driver 580.65"),
    ({"nvidia": {"driver": "550.54", "capabilities": [8.0]}, "gpus": 1, "memory": [(1, 1)]}, ""),
], ids=["no driver", "no card", "doctor has seen torch use an older driver"])
def test_other_hosts(facts: dict[str, Any], cause: str, tmp_path: Path) -> None:
    spec = load(write(tmp_path, mode="simulate"))
    found = list(device_findings(spec, "localhost", {"torch": "2.13.0", "cuda": "13.0", "gpus": 0, **facts}))
    assert len(found) == bool(cause) and all(cause in one.detail for one in found)
