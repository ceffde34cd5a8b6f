"""The work folder of a training job on SSH hosts and under Slurm."""

import json
import shutil
from pathlib import Path

import pytest

from tests.cluster.jobs import few
from tests.cluster.lab import SSHD
from tests.support.jobs import manager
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


def test_a_local_job_moves_to_a_host_without_the_untracked_files_that_it_has_not_read(lab, tmp_path):
    keys = few(lab, 2).spec("job")
    spec = prepared(tmp_path / "project", READS, **keys)
    [job] = submitted(spec, "-o", "rounds=1", "-o", "checkpoint_interval=1")
    (tmp_path / "workers").write_text(f"{lab.hosts[1].known_as}\n")
    [moved] = json.loads(manager("resume", "job", "rounds=2", "--workers", str(tmp_path / "workers"), "--follow", "--json").stdout)
    assert digests(moved) == digests(submitted(spec, "-o", "job_name=whole")[0]) and moved["run_id"] == job["run_id"]
    assert list(Path(lab.hosts[1].home).rglob("users_2.json")) and not list(Path(lab.hosts[1].home).rglob("token.txt"))


def test_a_host_that_stays_in_a_move_keeps_what_the_job_wrote(lab, tmp_path):
    spec = prepared(tmp_path / "project", READS, **few(lab, 2).spec("job"), mode=None)
    with open(spec.with_name("mine.py"), "a") as file:
        file.write("with open('starts.txt', 'a') as file: file.write('started ')\n")
    submitted(spec, "-o", "rounds=1", "-o", "checkpoint_interval=1")
    output("resume", "job", "rounds=2", "-o", f"ps_ip={json.dumps(few(lab, 3).spec('job')['worker_ips'][-1])}", "--follow")
    before, after = (next(Path(lab.hosts[1].home).glob(f"kuiper/runs/job/*{end}/**/starts.txt")).read_text() for end in ("[!+]?", "+1"))
    assert after == 2 * before


def test_a_job_that_has_read_an_untracked_file_stays_here(lab, tmp_path):
    write_files(tmp_path / "project", {"private": "1", ".gitignore": "private"})
    submitted(prepared(tmp_path / "project", {"reads": ["private"]}, **few(lab, 2).spec("job")), "-o", "checkpoint_interval=1")
    (tmp_path / "workers").write_text(f"{lab.hosts[1].known_as}\n")
    assert "private" in output("resume", "job", "rounds=3", "--workers", tmp_path / "workers", code=3)


@pytest.mark.slurm
def test_the_tasks_of_a_slurm_job_share_the_copy(slurm, tmp_path):
    spec = prepared(tmp_path / "project", READS, mode=None, launcher={"slurm": {"workers": 2}})
    [job] = submitted(spec)
    assert read_sum(job) == 3
    assert digests(job) == digests(submitted(spec, "--simulate", "-o", "job_name=here")[0])
