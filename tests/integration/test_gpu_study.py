"""The study of evals/gpu, in small and on the CPU."""

from __future__ import annotations

import os
import subprocess
import time
from importlib.util import find_spec
from pathlib import Path

import pytest
import torch

from evals.gpu import rows
from evals.gpu.session import Session
from tests.support import fork_server

ROOT = Path(__file__).parents[2]


@pytest.mark.docs
@pytest.mark.long
def test_all_of_it_runs_on_a_cpu(tmp_path: Path) -> None:
    words = [fork_server.python(), "-m", "evals.gpu.run", "--device", "cpu", "--small", "--out", str(tmp_path / "results.md")]
    done = subprocess.run(words, cwd=ROOT, capture_output=True, text=True, timeout=600)
    results = (tmp_path / "results.md").read_text()
    assert done.returncode == 0, results + done.stderr
    assert "## Failed\n\n- nothing" in results and "## Skipped for lack of time\n\n- nothing" in results
    for row in ("| rule | multi_krum |", "| attack | alie, own batches |", "| preact_resnet18 | bfloat16 |", "on cpu, cpu, cpu:"):
        assert row in results
    for said in ("Gram products (at", "of the copy's bandwidth", "| plain, channels_last |", "1,300 of 2,600 clients", "NCCL needs"):
        assert said in results
    assert ("| trimmed_mean | TrMean |" if find_spec("byzfl") else "ByzFL is not installed") in results


def test_the_code_for_gpus_computes_what_the_kernels_do(monkeypatch: pytest.MonkeyPatch) -> None:
    given = rows.random_rows(37, "cpu")
    expected = [(name, make, make()(given)) for _, name, make in rows.calls()]
    monkeypatch.setattr(torch.Tensor, "is_cpu", False)
    assert [name for name, make, value in expected if not rows.difference(make()(given), value) <= rows.TOLERANCE] == []


def test_failures_are_collected_and_what_does_not_fit_is_skipped(tmp_path: Path) -> None:
    session = Session("cpu", small=False, deadline=time.monotonic() + 5, out=tmp_path / "results.md")
    with session.part("a rule"):
        raise ValueError("is wrong\nand more")
    assert session.fits("short", 0.1) and not session.fits("long", 60)
    [failure], [skipped] = session.failures, session.skipped
    assert failure.startswith(f"a rule: ValueError: is wrong ({os.path.abspath(__file__)}:") and skipped.startswith("long: 60 s")
    assert failure in session.out.read_text()


def test_a_part_that_runs_into_the_deadline_ends() -> None:
    session = Session("cpu", small=False, deadline=time.monotonic())
    with session.part("a rule"):
        session.interrupt()
        time.sleep(600)
    assert "TimeoutError: it ran into the deadline" in session.failures[0]
