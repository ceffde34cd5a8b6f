"""A run on other hosts is replayed here, forked and trained longer."""

from pathlib import Path

import pytest

from tests.cluster.jobs import SHORT, few, recorded, spec
from tests.cluster.lab import Lab
from tests.support.jobs import follow, manager, only

pytestmark = pytest.mark.usefixtures("forked_jobs")


def test_checkpoints_come_from_the_hosts_and_go_back_to_them(lab: Lab, tmp_path: Path) -> None:
    lab = few(lab, 2)
    conf = {**SHORT, "dataset": "iris", "num_workers": 2, "f": 0, "steps": 5, "checkpoint_interval": 2, "worker_momentum": 0.5}
    parent = follow(spec(lab, tmp_path, "away", conf))

    replayed = manager("run", "away", "--from-step", "3")
    assert "from step 2" in replayed.stderr and replayed.stdout.startswith("all 2 digests equal"), replayed.stderr
    forked = manager("fork", "away", "--from-step", "2", "-o", "steps=6", "--follow", "--json")
    assert forked.returncode == 0, forked.stdout + forked.stderr
    assert manager("resume", "away", "-o", "steps=6", "--follow").returncode == 0
    longer, fork = ([(each["step"], each["digest"]) for each in recorded(lab.hosts[0], job, "evaluation")] for job in (parent, only(forked)))
    assert longer == fork and [step for step, _ in longer] == [0, 2, 4, 6]
