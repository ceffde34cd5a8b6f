"""An old import path gives the same module object as today's."""

import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest
import yaml

import kuiper
from kuiper.agent.protocol import COMMANDS
from kuiper.compat.names import MODULES, current_target
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.errors import SpecError


@pytest.mark.parametrize("old", MODULES)
def test_an_old_path_is_another_name_of_the_module(old):
    module = import_module(old)
    assert module is import_module(MODULES[old]) and module.__spec__.name == MODULES[old]


def dataset_target(folder, target):
    spec = {"job_name": "old", "mode": "simulate", "allow": ["moved_data"]}
    conf = {"algorithm": "all_reduce", "num_workers": 2, "steps": 1, "model": "softmax"}
    spec["job_conf"] = {**conf, "dataset": {"_target_": target}}
    (folder / "job.yml").write_text(yaml.safe_dump(spec))
    return compose(load(folder / "job.yml"))["conf"]["dataset"]["_target_"]


def test_a_spec_may_name_a_target_by_its_old_path(tmp_path):
    assert current_target(dataset_target(tmp_path, "kuiper.data.mnist.mnist")) == "kuiper.data.datasets.mnist.mnist"
    with pytest.raises(SpecError, match="defines no 'mnst'"):
        dataset_target(tmp_path, "kuiper.data.mnist.mnst")


def test_a_module_beside_the_spec_may_import_old_paths(tmp_path):
    lines = [f"import {old}" for old in MODULES]
    lines += ["from kuiper.data import cifar", "from kuiper.data.small import iris", "def make(): ..."]
    (tmp_path / "moved_data.py").write_text("\n".join(lines))
    assert dataset_target(tmp_path, "moved_data.make") == "moved_data.make"


def test_the_agent_runs_from_the_path_that_waiting_slurm_jobs_of_earlier_releases_name():
    old = Path(kuiper.__file__).parent / "cluster" / "remote"
    done = subprocess.run([sys.executable, "-I", old], capture_output=True, text=True)
    assert done.stderr == f"commands: {', '.join(COMMANDS)}\n"
