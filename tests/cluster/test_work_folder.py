"""The work folder of a training job on SSH hosts and under Slurm."""

import shutil
from pathlib import Path

import pytest

from tests.cluster.jobs import few
from tests.cluster.lab import SSHD
from tests.support.own_folder import digests, read_sum, repository, written
from tests.support.scripts import git, output, submitted, write_files

pytestmark = [pytest.mark.skipif(SSHD is None, reason="needs sshd"), pytest.mark.skipif(not shutil.which("git"), reason="needs git")]
READS = {"reads": ["data:n", "made"]}
SETUP = ["echo 2 > made"]


def prepared(folder, arguments, **keys):
    write_files(folder, {"data/n": "1", "token.txt": "secret-marker"})
    keys["setup_commands"] = [*keys.get("setup_commands", ()), *SETUP]
    spec = repository(folder, arguments, {"self_check": False}, data=["data"], **keys)
    git(folder, "mine.py", "splits")
    return spec


def test_hosts_get_tracked_files_and_data_but_no_secret(lab, tmp_path):
    spec = prepared(tmp_path / "project", READS, **few(lab, 2).spec("job"), mode=None)
    assert "token.txt" in output("check", spec)
    [job] = submitted(spec)
    assert read_sum(job) == 3
    assert digests(job) == digests(submitted(spec, "--simulate", "-o", "job_name=here")[0])
    assert not [path for host in lab.hosts for path in Path(host.home).rglob("token.txt")]


def test_what_a_job_wrote_on_a_host_is_collected(lab, tmp_path):
    keys = few(lab, 2).spec("job")
    study = {"grid": {"seed": [1, 2]}, "on_workers": True}
    jobs = submitted(prepared(tmp_path / "project", READS | {"saves": True}, **keys, study=study))
    output("collect", "job")
    assert [written(job) for job in jobs] == [{"project/save/model.txt": "trained", "project/beside.out": "written"}] * 2


@pytest.mark.slurm
def test_the_tasks_of_a_slurm_job_share_the_copy(slurm, tmp_path):
    spec = prepared(tmp_path / "project", READS, mode=None, launcher={"slurm": {"workers": 2}})
    [job] = submitted(spec)
    assert read_sum(job) == 3
    assert digests(job) == digests(submitted(spec, "--simulate", "-o", "job_name=here")[0])
