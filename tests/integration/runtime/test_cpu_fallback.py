"""`device: auto` on the CPU where a GPU was expected: the cause, and where the user sees it."""

import io
from pathlib import Path

import pytest
import torch
from rich.console import Console

from kuiper.agent import survey
from kuiper.analysis.loading import load
from kuiper.analysis.report.content import compose
from kuiper.cli.status import _views
from kuiper.cluster.runs.ledger import find
from kuiper.cluster.runs.watch import observe
from kuiper.errors import SpecError
from kuiper.learner.device import device_of, fallback_warning
from tests.support.jobs import manager, only, write_spec

CONF = {"dataset": "iris", "model": "softmax", "algorithm": "all_reduce", "num_workers": 1, "steps": 2}
TOO_OLD = "The NVIDIA driver on your system is too old (found version 12040)"

pytestmark = pytest.mark.skipif(survey.has_driver(), reason="needs a machine without a GPU")


@pytest.mark.parametrize(("cuda", "mask", "cause", "remedy"), [
    (None, None, "is built without CUDA", "make install"),
    ("13.0", "", "CUDA_VISIBLE_DEVICES= hides all GPUs", "correct that variable"),
    ("13.0", "0", f"for CUDA 13.0 finds no GPU ({TOO_OLD});", "update the driver"),
])
def test_the_cause_is_named_on_a_host_with_a_driver(cuda: str | None, mask: str | None, cause: str, remedy: str, tmp_path: Path,
                                                    monkeypatch: pytest.MonkeyPatch) -> None:
    def init() -> None:
        raise RuntimeError(f"{TOO_OLD}. Please update your GPU driver.")

    monkeypatch.setattr(torch.version, "cuda", cuda)
    monkeypatch.setattr(torch.cuda, "init", init)
    if mask is not None:
        monkeypatch.setenv("CUDA_VISIBLE_DEVICES", mask)
    assert fallback_warning() == ""
    monkeypatch.setattr(survey, "DRIVER", str(tmp_path))
    assert cause in fallback_warning() and remedy in fallback_warning()


def test_a_driver_that_only_nvidia_smi_reports_counts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "nvidia-smi").write_text("#!/bin/sh\necho '570.86.15, 8.0'\n")
    (tmp_path / "nvidia-smi").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    monkeypatch.setattr(torch.version, "cuda", None)
    assert "is built without CUDA" in fallback_warning()


@pytest.mark.parametrize("device", ["auto", "cpu"])
def test_follow_status_and_the_report_warn_if_slurm_has_given_gpus(device: str, tmp_path: Path) -> None:
    spec = write_spec(tmp_path, "fallback", CONF | {"device": device}, 1, setup_commands=["export SLURM_JOB_GPUS=0"])
    followed, warns = manager("submit", str(spec), "--follow"), device == "auto"
    assert followed.returncode == 0 and (followed.stdout + followed.stderr).count("fell back to the CPU") == warns, followed.stderr

    job, shown = only(manager("status", "fallback", "--json")), manager("status", "fallback").stdout
    assert [(one["device"], bool(one["device_warning"])) for one in job["processes"]] == [("cpu", warns)] * 2
    warning = job["processes"][0]["device_warning"]
    assert "device of ps, worker_1: cpu\n" in shown
    narrow, jobs = Console(width=80, file=io.StringIO(), force_terminal=True, color_system=None), find("fallback")
    narrow.print(_views(jobs, observe(jobs, detailed=True)))
    lines = narrow.file.getvalue().splitlines()
    assert max(map(len, lines)) <= 80 and ["worker_1", "localhost", "SUCCEEDED", "2"] in [line.split()[:4] for line in lines]
    assert " ".join(shown.split()).count(f"warning on localhost: {warning}") == warns
    assert list(map(str, compose(load(job["run_dir"]), "report").warnings)) == [f"CPU fallback in 1 of 1 runs: {warning}."] * warns

    for path in Path(job["run_dir"]).glob("*/device.json"):  # as release 0.3.0 stored it
        path.unlink()
    assert [one["device"] for one in only(manager("status", "fallback", "--json"))["processes"]] == [None] * 2
    assert "device of" not in manager("status", "fallback").stdout


def test_following_a_study_warns_once(tmp_path: Path) -> None:
    spec = write_spec(tmp_path, "several", CONF, 0, setup_commands=["export SLURM_JOB_GPUS=0"], study={"grid": {"seed": [1, 2]}})
    followed = manager("submit", str(spec), "--simulate", "--follow")
    assert followed.returncode == 0 and followed.stderr.count("warning on localhost: device: auto fell") == 1, followed.stderr
    assert "CPU" not in followed.stdout


@pytest.mark.parametrize(("capability", "built", "runs"), [
    ((7, 0), "sm_75 sm_80 sm_86 sm_90 sm_100 sm_120 compute_120", False),
    ((12, 0), "sm_50 sm_60 sm_70 sm_75 sm_80 sm_86 sm_90", False),
    ((8, 9), "sm_75 sm_86 sm_90a", True),
    ((12, 0), "sm_90 compute_90", True),
    ((9, 4), "gfx90a gfx942", True),
], ids=["V100", "Blackwell", "a later minor version", "PTX", "ROCm"])
def test_a_build_without_kernels_for_the_gpu(capability: tuple[int, int], built: str, runs: bool, tmp_path: Path,
                                             monkeypatch: pytest.MonkeyPatch) -> None:
    """torch finds such a GPU, and fails at the first kernel."""
    answers = {"is_available": True, "device_count": 1, "set_device": None, "get_device_capability": capability, "get_arch_list": built.split()}
    for name, answer in answers.items():
        monkeypatch.setattr(torch.cuda, name, lambda *_, answer=answer: answer)
    monkeypatch.setattr(survey, "DRIVER", str(tmp_path))
    assert device_of([{"host": "node", "device": "auto"}], 0) == ("cuda" if runs else "cpu")
    if not runs:
        assert f"has no kernels for compute capability {capability[0]}.0" in fallback_warning()
        with pytest.raises(SpecError, match="has no kernels"):
            device_of([{"host": "node", "device": "cuda"}], 0)
