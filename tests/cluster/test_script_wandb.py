"""A script's own `wandb.init` on another host."""

import re
import sys

import pytest

from tests.cluster.jobs import few
from tests.cluster.lab import SSHD
from tests.support.scripts import output, project, submitted, write_files

pytestmark = pytest.mark.skipif(SSHD is None, reason="needs sshd")
SOURCE = """
import os, wandb
assert os.environ["WANDB_MODE"] == "offline"
with wandb.init(project="paper") as run:
    print("run", run.id, "in", run.group, "as", run.name)
"""


def test_it_follows_wandb_offline_and_collect_names_its_run(lab, tmp_path, monkeypatch):
    monkeypatch.delenv("WANDB_MODE", raising=False)
    monkeypatch.setenv("WANDB_RUN_GROUP", "mine")
    write_files(tmp_path / "project", {"wandb/settings": "[default]\nmode = offline\n"})
    keys = few(lab, 2).spec("job") | {"ps_ip": [], "study": {"grid": {"seed": [1]}, "on_workers": True}}
    [job] = submitted(project(tmp_path / "project", SOURCE, {"command": f"{sys.executable} main.py", "scores": []}, **keys))
    [folder] = re.findall(r"wandb sync (.*)", output("collect", "job"))
    assert f"run {folder.rpartition('-')[2]} in mine as seed=1" in output("logs", job["run_id"])
    assert list((tmp_path / folder).glob("run-*.wandb"))
