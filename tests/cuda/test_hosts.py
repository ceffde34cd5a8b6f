"""Real processes on the two cards: over SSH, and in the checks that users run on their own GPUs."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from tests.cluster.conftest import cluster, forked_jobs, lab, trust  # noqa: F401 - fixtures
from tests.cuda.jobs import devices_of, losses, run_on
from tests.support import fork_server
from tests.support.jobs import ROOT, follow
from tests.support.pages import blocks
from tests.support.scripts import WAITS, curve, project, submitted
from tests.support.stand_in_cuda import CARDS, MIB


@pytest.mark.in_ci
def test_the_readme_job_runs_on_three_ssh_hosts(lab, forked_jobs, tmp_path):  # noqa: F811
    spec = yaml.safe_load(next(text for _, text in blocks("README.md") if text.startswith("# conf.yml\n")))
    cards = [f"export {name}='{os.environ[name]}'" for name in (CARDS, MIB, "KUIPER_TEST_DEVICE_ROOT")]
    cards.append('export PATH="$KUIPER_TEST_DEVICE_ROOT/bin:$PATH"')
    spec |= lab.spec("demo", setup_commands=cards, job_conf=spec["job_conf"] | {"rounds": 3, "clock": "virtual"})
    del spec["worker_ips"][2:]
    for host in spec["ps_ip"] + spec["worker_ips"]:
        host["python"] = str(fork_server.python())
    (path := tmp_path / "conf.yml").write_text(yaml.safe_dump(spec))

    run_dir = Path(follow(path)["run_dir"])

    assert devices_of(run_dir) == {"cuda: Stand-in GPU"}
    assert losses(run_dir) == pytest.approx(losses(run_on("cpu", tmp_path / "cpu", spec=path)), rel=1e-4)


@pytest.mark.full_run
def test_the_gpu_checks_pass(tmp_path):
    words = [fork_server.python(), "-m", "evals.gpu.run", "--small", "--out", tmp_path / "results.md", "--skip=nccl"]
    done = subprocess.run(words, cwd=ROOT, capture_output=True, text=True)
    results = (tmp_path / "results.md").read_text()
    assert done.returncode == 0, results + done.stderr
    assert "Stand-in GPU" in results and "## Failed\n\n- nothing" in results
    for check in ("mlp", "batchnorm-aggregate", "batchnorm-reestimate", "batched", "server-update", "step-time"):
        assert f"| {check} | passed |" in results


def test_each_script_of_a_study_gets_a_card_of_its_own(tmp_path):
    source = WAITS + f"""
import torch
open({str(tmp_path)!r} + "/.card" + os.environ["CUDA_VISIBLE_DEVICES"], "x")
wait_for({str(tmp_path / ".card0")!r}), wait_for({str(tmp_path / ".card1")!r})
print("cards", torch.cuda.device_count(), "sum", torch.ones(3, device="cuda").sum().item())
"""
    jobs = submitted(project(tmp_path, source, {"command": f"{sys.executable} main.py", "scores": ["cards {cards} sum {total}"]}, {"primary_metric": "cards"}, study={"grid": {"seed": [1, 2]}}))
    assert [(curve(job, "cards"), curve(job, "total")) for job in jobs] == [({1: 1}, {1: 3})] * 2
