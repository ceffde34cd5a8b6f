"""The study of evals/gpu, in small and on the CPU."""

import subprocess
import time
from importlib.metadata import version
from pathlib import Path

import pytest
import torch
import yaml

from evals.gpu.hosts import Hosts, private_texts, read_spec
from evals.gpu.jobs import Jobs
from evals.gpu.session import Session
from kuiper.spec.job import Spec
from tests.support import fork_server
from tests.support import row_functions as rows

ROOT = Path(__file__).parents[3]


@pytest.mark.docs
def test_all_of_it_runs_on_a_cpu(tmp_path: Path) -> None:
    words = [fork_server.python(), "-m", "evals.gpu.run", "--device", "cpu", "--small", "--out", str(tmp_path / "results.md"),
             "--skip=pretrained", "--skip=batchnorm-reestimate"]  # tests/pretrained/test_ssh.py runs these two
    done = subprocess.run(words, cwd=ROOT, capture_output=True, text=True, timeout=600)
    results = (tmp_path / "results.md").read_text()
    assert done.returncode == 0, results + done.stderr
    assert "## Failed\n\n- nothing" in results and "s were left" not in results
    for check in ("mlp", "batchnorm-aggregate", "batched", "server-update", "step-time"):
        assert f"| {check} | passed |" in results
    assert "| nccl | skipped | NCCL needs two GPUs, and the workers have 0 |" in results
    assert "| 1 | worker | cpu |" in results


def test_the_code_for_gpus_computes_what_the_kernels_do(monkeypatch: pytest.MonkeyPatch) -> None:
    given = rows.random_rows(37)
    expected = [(name, make, make()(given)) for _, name, make in rows.calls()]
    monkeypatch.setattr(torch.Tensor, "is_cpu", False)
    assert [name for name, make, value in expected if not rows.difference(make()(given), value) <= rows.TOLERANCE] == []


def test_failures_are_collected_and_what_does_not_fit_is_skipped(tmp_path: Path) -> None:
    session = Session("cpu", small=False, deadline=time.monotonic() + 3600, out=tmp_path / "results.md")
    with session.part("a rule"):
        raise ValueError("is wrong\nand more")
    assert session.fits("short", 60) and not session.fits("long", 7200)
    [failure], [skipped] = session.failures, session.skipped
    assert failure.startswith(f"a rule: ValueError: is wrong ({Path(__file__).name}:") and skipped.startswith("long: 7200 s")
    assert failure in session.out.read_text()


def test_a_part_that_runs_into_the_deadline_ends() -> None:
    session = Session("cpu", small=False, deadline=time.monotonic())
    with session.part("a rule"):
        session.interrupt()
        time.sleep(600)
    assert "TimeoutError: it ran into the deadline" in session.failures[0]


def user_spec(folder: Path, **keys: object) -> Spec:
    job = {"job_name": "mine", "log_path": str(folder / "logs"), "job_conf": {"steps": 1}}
    (folder / "conf.yml").write_text(yaml.safe_dump(job | keys))
    return read_spec(folder / "conf.yml")


@pytest.fixture
def session(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Session:
    monkeypatch.setattr("evals.gpu.hosts.DATA", str(tmp_path / "data"))
    return Session("cuda", small=True, deadline=time.monotonic() + 600, out=tmp_path / "results.md")


@pytest.mark.parametrize(("workers", "found", "count", "expected"), [
    (["a:3", "b"], [("a", None, 0), ("a", None, 1), ("a", None, 0), ("b", "4,5", 1)], 3,
     [{"host": "a", "processes": 2}, {"host": "b", "processes": 1}]),
    ([{"host": "a", "gpus": [2, 2, 3], "port": 2222}], [("a", "2", 0), ("a", "2", 0), ("a", "3", 0)], 2,
     [{"host": "a", "processes": 2, "gpus": [2, 3], "port": 2222}]),
    (["a:2"], [("a", None, 0), ("a", None, 0)], 1, [{"host": "a", "processes": 1}]),
])
def test_nccl_gets_one_worker_for_each_gpu_that_the_first_job_had(session, tmp_path, workers, found, count, expected) -> None:
    hosts = Hosts(session, tmp_path, user_spec(tmp_path, ps_ip="a", worker_ips=workers))
    for number, (host, mask, index) in enumerate(found, 1):
        hosts.found[f"worker_{number}"] = {"hostname": host, "variables": {"CUDA_VISIBLE_DEVICES": mask}, "gpu": {"index": index}}
    assert hosts.one_worker_per_gpu() == (count, {"worker_ips": expected})


def test_the_table_has_no_names_or_secrets(session, tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("MINE", "hunter2")
    session.private = private_texts(user_spec(
        tmp_path, ps_ip="gpu1.lab.example", worker_ips=["gpu2"], secrets=["MINE"], auth={"ssh_user": "ann"},
        setup_commands=["export HF_TOKEN='hf_0123456789'"]))
    session.fail("mlp", "cannot reach ann@gpu1.lab.example (10.1.2.3, fd00::1:5) or gpu2: hunter2, hf_0123456789, "
                        "https://me:word@mirror/whl; torch 2.13.0")
    assert session.failures == ["mlp: cannot reach LOGIN@HOST (ADDRESS, ADDRESS) or HOST: $MINE, SETUP, https://mirror/whl; torch 2.13.0"]


@pytest.mark.skipif(torch.cuda.is_available(), reason="needs a host without a GPU")
def test_a_worker_that_falls_back_to_the_cpu_fails_the_first_check(session, tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("sys.executable", str(fork_server.python()))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    Jobs(session, Hosts(session, tmp_path, user_spec(tmp_path, ps_ip="localhost", worker_ips=["localhost"])), tmp_path).measure(())
    table = "\n".join(session.lines)
    assert f"| mlp | FAILED | RuntimeError: worker_1 ran on cpu, with torch {version('torch')}" in table
    assert table.count("| skipped | the first job failed |") == 7 and "| 1 | worker | cpu |" in table
