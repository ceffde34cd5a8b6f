"""A new user's first job on hosts that have only python3 and sshd. This is the one test that installs the real torch."""

import json
from collections.abc import Callable, Iterator
from importlib import metadata
from pathlib import Path

import numpy as np
import pytest
import yaml

from kuiper.agent import processes
from kuiper.agent.builds import pip_settings
from kuiper.record.perf import load_perf, scores_by_name
from tests.cluster.jobs import cmdline
from tests.cluster.lab import SSHD, Lab
from tests.support.faults import wait_for
from tests.support.jobs import PYTHON, manager, only

pytestmark = pytest.mark.skipif(SSHD is None, reason="needs sshd")
SETTINGS = pip_settings()
MINE = """
import os

import numpy as np
import torch
from torch.utils.data import TensorDataset


class Net(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(4, 2)

    def forward(self, x):
        return self.layer(x)


def load(root):
    parts = (np.load(os.path.expanduser(f"{root}/{part}.npz")) for part in ("train", "test"))
    return tuple(TensorDataset(torch.from_numpy(part["x"]), torch.from_numpy(part["y"])) for part in parts)
"""


@pytest.fixture
def hosts(tmp_path: Path, trust: Callable[[Lab], None], monkeypatch: pytest.MonkeyPatch) -> Iterator[Lab]:
    """Three hosts with empty homes, of which only an open master connection reaches the last, and a submitter whose home is `laptop`."""
    lab = Lab.up(tmp_path / "lab", 3)
    (tmp_path / "laptop" / ".ssh").mkdir(parents=True)
    lab.share_kernels()
    for host in lab.hosts:  # they reach the package indexes as this machine does
        Path(host.home, ".pip").mkdir()
        settings = (f"{name} = {' '.join(value.split())}\n" for name, value in SETTINGS.items())
        Path(host.home, ".pip", "pip.conf").write_text("[global]\n" + "".join(settings))
    monkeypatch.setenv("HOME", str(tmp_path / "laptop"))
    trust(lab)
    lab.master_only(lab.hosts[-1], tmp_path / "laptop")
    yield lab
    manager("stop", "first", "--grace", "0")
    lab.down()


@pytest.mark.timeout(1200)
def test_one_submit_trains_the_users_model_on_the_users_data(
    hosts: Lab, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    laptop = tmp_path / "laptop"
    (laptop / "points").mkdir()
    monkeypatch.setenv(PYTHON, "/Users/ann/kuiper/.venv/bin/python")  # a path that the hosts do not have
    release, _, build = metadata.version("torch").partition("+")  # The hosts have the sources that gave this one.
    if build not in ("cpu", ""):
        pytest.skip("needs the CPU build of torch, or PyPI's")
    for seed, part in enumerate(("train", "test")):
        x = np.random.default_rng(seed).normal(size=(400, 4)).astype("float32")
        np.savez(laptop / "points" / part, x=x, y=(x[:, 0] > x[:, 1]).astype("int64"))
    (laptop / "mine.py").write_text(MINE)
    conf = {
        "algorithm": "parameter_server", "aggregator": "average", "num_workers": 2, "steps": 1_000_000,
        "eval_interval": 100, "join_timeout": 600, "model": {"_target_": "mine.Net"},
        "dataset": {"_target_": "mine.load", "root": "~/points"},
    }
    shared = hosts.folder / "shared"  # one file system for exp_path, so that torch is installed once
    spec = hosts.spec("first", environment="auto" if build else {"torch": "default"}, data=["~/points"], allow=["mine"], exp_path=str(shared), job_conf=conf)
    (laptop / "conf.yml").write_text(yaml.safe_dump(spec))

    done = manager("submit", str(laptop / "conf.yml"), "--json", timeout=900)
    assert done.returncode == 0, done.stderr
    job = only(done)
    there = shared / "runs" / "first" / job["run_id"]
    metrics = there / "ps" / "metrics.jsonl"
    wait_for(lambda: metrics.exists() and metrics.read_text().count('"evaluation"') > 3, 600)
    assert manager("stop", "first").returncode == 0
    assert not processes.marked(KUIPER_RUN=job["run_id"])
    assert not [cmdline(pid) for pid in processes.pids() if str(shared) in cmdline(pid)]

    assert manager("collect", "first").returncode == 0
    scores = scores_by_name(load_perf(Path(job["run_dir"], "ps", "training_perf")))
    assert scores[max(scores)]["top_1"] > 90
    [environment] = shared.glob("code/env-*")
    ran = json.loads((there / "environment.json").read_text())
    assert ran["executable"] == str(environment / "bin" / "python") and ran["packages"]["typer"] is None
    assert ran["packages"]["numpy"] == metadata.version("numpy")
    assert ran["packages"]["torch"] == release + "+cpu" * bool(build)
    assert all(Path(host.home, "points", "train.npz").is_file() for host in hosts.hosts)
