"""A search whose runs pause and continue on other hosts."""

from pathlib import Path

import pytest

from kuiper.cluster.runs import ledger
from tests.cluster.jobs import SHORT
from tests.cluster.sites import Site
from tests.support import forked
from tests.support.jobs import manager, trajectory, write_spec


@pytest.mark.parametrize("launcher", ["ssh", "slurm"])
def test_a_search_ends_with_the_bits_of_an_ordinary_run(site: Site, launcher: str, tmp_path: Path) -> None:
    conf = {**SHORT, "steps": 4, "validation": 0.2, "schedule": "cosine"}
    search = {"space": {"optimizer.lr": [1e-6, 0.1]}, "race": True, "by": "validation_loss"}
    spec = site.spec(tmp_path, "s", conf, study={"search": search}, **({"workers": 1} if launcher == "slurm" else {}))
    done = manager("submit", str(spec), "--follow")
    assert done.returncode == 0 and "optimizer.lr 0.1: test accuracy" in done.stdout, done.stdout + done.stderr
    assert "2 runs trained for 8 steps" in done.stdout and manager("collect", "s").returncode == 0
    [winner] = (tmp_path / "logs" / "s" / "lr=0.1").iterdir()
    alone = forked.follow(write_spec(tmp_path, "alone", {**conf, "optimizer.lr": 0.1}, 0), simulate=True)
    assert trajectory(winner) == trajectory(alone)


@pytest.mark.parametrize("launcher", ["ssh", "slurm"])
def test_a_race_starts_only_the_runs_that_it_needs(site: Site, launcher: str, tmp_path: Path) -> None:
    search = {"space": {"optimizer.lr": [1e-6, 0.1]}, "race": True, "by": "validation_loss"}
    conf = {**SHORT, "steps": 4, "validation": 0.2, "seed": [1, 2]}
    study, more = {"search": search, "on_workers": True}, {"workers": 1} if launcher == "slurm" else {}
    done = manager("submit", str(site.spec(tmp_path, "s", conf, mode="simulate", study=study, **more)), "--follow")
    assert done.returncode == 0 and "optimizer.lr 0.1: test accuracy" in done.stdout, done.stdout + done.stderr
    assert "3 jobs: 3 SUCCEEDED" in done.stdout and "3 of 4 runs trained for 12 steps" in done.stdout
    if launcher == "slurm":
        assert len(list(tmp_path.glob("logs/s/*/*/slurm.log"))) == 3
    else:
        assert "localhost" not in {process.host for job in ledger.find("s") for process in job.processes}
