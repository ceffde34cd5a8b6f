"""The project with the habits of research code has the result of `kuiper run` on SSH hosts and on Slurm."""

import pytest

from tests.cluster.jobs import few
from tests.cluster.sites import Slurm
from tests.support.jobs import PYTHON, manager
from tests.support.routes import first_run, result, result_of_run, write_project
from tests.support.slow_rounds import FAMILIES, KEYS, assert_stop_keeps_the_round


def assert_result_of_run(monkeypatch, **keys):
    monkeypatch.delenv(PYTHON, raising=False)
    expected = result_of_run()
    write_project(**keys)
    run_dir = first_run("submit conf.yml --follow")
    assert manager("collect", "research").returncode == 0
    assert result(run_dir) == expected


@pytest.mark.parametrize("launcher", ["ssh", pytest.param("slurm", marks=pytest.mark.slurm)])
def test_a_stop_keeps_slow_rounds_and_a_large_model(site, tmp_path):
    conf = FAMILIES["federated"] | {"num_workers": 4}
    assert_stop_keeps_the_round(site.spec(tmp_path, "job", conf, **KEYS), conf)


@pytest.mark.slurm
@pytest.mark.parametrize("options", [[], ["--signal=USR1", "--batch"]], ids=["scancel", "time_limit"])
def test_an_end_by_slurm_keeps_them_too(options, slurm, forked_jobs, tmp_path):
    conf = FAMILIES["gossip"]
    spec = Slurm(slurm).spec(tmp_path, "job", conf, 2, **KEYS)
    assert_stop_keeps_the_round(spec, conf, interrupt=lambda job: slurm.run("scancel", *options, slurm.job(job["run_id"], "%i")))


@pytest.mark.in_ci
def test_on_three_ssh_hosts(lab, tmp_path, monkeypatch):
    assert_result_of_run(monkeypatch, **few(lab).spec("research", log_path=str(tmp_path / "logs")))


@pytest.mark.slurm
@pytest.mark.in_ci
def test_on_slurm(slurm, monkeypatch):
    assert_result_of_run(monkeypatch, launcher={"slurm": {"partition": "all", "workers": 2}})
