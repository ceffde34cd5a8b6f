"""A job that release 0.1.0 started over ssh is resumed after the submitter's checkout has been upgraded."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from tests.cluster.lab import Lab
from tests.compat import stored
from tests.support.faults import wait_for
from tests.support.jobs import manager, wait_over
from tests.support.releases import assert_released_result


@pytest.mark.parametrize("worker_is_local", [False, True])
def test_resume_reaches_the_released_result(worker_is_local: bool, lab: Lab, tmp_path: Path) -> None:
    home, paused = tmp_path / "old", tmp_path / "paused"
    stored.unpack("0.1.0", home)
    path = home / "specs" / "gossip.yml"
    spec = yaml.safe_load(path.read_text()) | lab.spec("gossip", log_path=str(tmp_path / "logs"))
    spec["worker_ips"] = ["localhost:1"] if worker_is_local else spec["worker_ips"][:1]
    spec["setup_commands"] = [f"test -e {paused} || export PAUSED={paused}"]
    path.write_text(yaml.safe_dump(spec))
    env = os.environ | {"PYTHONPATH": str(home / "checkout")}
    subprocess.run([sys.executable, "-m", "kuiper.cli", "submit", str(path)], cwd=tmp_path, env=env, check=True)
    wait_for(paused.exists)
    assert manager("stop", "gossip").returncode == 0
    shutil.rmtree(home / "checkout")

    resumed = manager("resume", "gossip")
    assert resumed.returncode == 0, resumed.stderr
    assert ("it uses the current code" in resumed.stderr) == worker_is_local
    assert wait_over("gossip") == manager("collect", "gossip").returncode == 0
    [run_dir] = (tmp_path / "logs" / "gossip").iterdir()
    assert '"event": "resumed"' in (run_dir / "ps" / "metrics.jsonl").read_text()
    assert_released_result("0.1.0", run_dir)
