"""`submit` warns if `device: auto` would use the CPU of a host that has GPUs. nvidia-smi and torch are stand-ins."""

import os
import subprocess
import sys
import venv
from pathlib import Path
from typing import Any

import pytest
import yaml

from kuiper.agent import survey
from kuiper.cluster.prepare.findings import device_findings, host_findings
from kuiper.cluster.submit import submit
from kuiper.config.load import load
from tests.support.cards import Smi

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


def warnings(path: Path, about: str = "will use the CPU") -> list[str]:
    lines: list[str] = []
    spec = load(path)
    submit(spec, spec.mode == "simulate", lambda line, host="": lines.append(str(line)), start=False)
    return [line for line in lines if about in line]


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
    ({"nvidia": {"driver": "550.54", "capabilities": [8.0]}, "gpus": 1, "architectures": ["sm_80"]}, ""),
    ({"nvidia": {"driver": "580.65", "capabilities": [7.0]}, "gpus": 1}, "no kernels for compute capability 7.0"),
    ({"nvidia": {"driver": "580.65", "capabilities": [12.0]}, "gpus": 1, "cuda": "12.6"}, "no kernels for compute capability 12.0"),
    ({"nvidia": {"driver": "580.65", "capabilities": [6.1, 8.0]}, "gpus": 2}, ""),
    ({"nvidia": {"driver": "580.65", "capabilities": [7.0]}, "gpus": 1, "cuda": "12.8"}, ""),
    ({"nvidia": {"driver": "580.65", "capabilities": [7.0]}, "gpus": 1, "cuda": "12.8", "architectures": ["sm_75"]}, "no kernels"),
], ids=["no driver", "no card", "doctor has seen torch use an older driver", "V100", "Blackwell", "an old card beside a new one",
        "older releases for CUDA 12.8 support Volta", "doctor has seen the architectures"])
def test_other_hosts(facts: dict[str, Any], cause: str, tmp_path: Path) -> None:
    spec = load(write(tmp_path, mode="simulate"))
    found = list(device_findings(spec, "localhost", {"torch": "2.13.0", "cuda": "13.0", "gpus": 0, **facts}))
    assert len(found) == bool(cause) and all(cause in one.detail for one in found)


@pytest.mark.parametrize("device", ["auto", "cuda", "cpu"])
def test_submit_says_that_the_check_is_off_if_nvidia_smi_fails(device: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    smi = Smi(tmp_path / "bin")
    smi.fail()
    monkeypatch.setenv("PATH", smi.path)
    assert len(warnings(write(tmp_path, device, mode="simulate"), "without checking that a GPU is free")) == (device != "cpu")


FULL_CARD = """
from types import SimpleNamespace as Module

def mem_get_info(index):
    raise RuntimeError("CUDA error: out of memory")

__version__, backends = "2.13.0", Module(cpu=Module(get_cpu_capability=lambda: "AVX2"))
cuda = Module(is_available=lambda: True, device_count=lambda: 1, get_arch_list=lambda: ["sm_80"], mem_get_info=mem_get_info)
"""


@pytest.mark.parametrize(("source", "seconds", "verdict", "said"), [
    (FULL_CARD, 60, "ok", "2.13.0 AVX2"),
    ("import signal; signal.pause()", 0.1, "warning", "is installed, but importing"),
    ("raise ImportError('libcudnn.so.9')", 60, "wrong", "cannot import torch: ImportError: libcudnn.so.9"),
], ids=["a full card", "a slow import", "a broken torch"])
def test_doctor_blames_only_a_torch_that_cannot_be_imported(
    source: str, seconds: float, verdict: str, said: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "torch.py").write_text(source)
    (tmp_path / "kuiper.py").touch()
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    monkeypatch.setattr(survey, "IMPORT_SECONDS", seconds)
    facts = survey.probe(sys.executable, str(tmp_path), "thorough") | {"suitable": "", "skew": 0.0, "asked": 0.0}
    [found] = [one for one in host_findings(load(write(tmp_path, mode="simulate")), "localhost", facts) if one.subject == "torch"]
    assert found.verdict == verdict and said in found.detail
