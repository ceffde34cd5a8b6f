"""Studies whose jobs are simulations on the hosts of the workers."""

import sys
from pathlib import Path

import pytest

from kuiper.spec.address import Address
from tests.cluster.jobs import few, spec, submit, there
from tests.cluster.lab import Lab
from tests.support import forked
from tests.support.balance import prepared, share_out
from tests.support.families import COMMON, FAMILIES
from tests.support.inputs import CONF, needs, write_data
from tests.support.jobs import manager, trajectory, wait_over, write_spec

pytestmark = pytest.mark.usefixtures("forked_jobs")


def test_simulations_are_shared_out_over_hosts_with_the_same_bits(lab: Lab, tmp_path: Path) -> None:
    conf = {**COMMON, **FAMILIES["parameter_server"], "seed": [1, 2, 3]}
    path = spec(few(lab), tmp_path, "spread", conf, study={"on_workers": True})
    jobs = submit(path)
    assert manager("wait", "spread").returncode == 0 and manager("collect", "spread").returncode == 0
    ran_on = [{host.address for host in lab.hosts[:3] if (there(host, job, "ps") / "exit.json").exists()} for job in jobs]
    assert all(len(hosts) == 1 for hosts in ran_on) and len(set.union(*ran_on)) == 2
    alone = forked.follow(write_spec(tmp_path, "alone", {**conf, "seed": 3}, 0), simulate=True)
    assert trajectory(jobs[2]["run_dir"]) == trajectory(alone)
    again = manager("submit", str(path))
    assert again.returncode == 0 and "every run has already succeeded" in again.stdout, again.stderr


def test_a_quick_host_takes_what_waits_at_a_slow_one_over_ssh(lab: Lab, tmp_path: Path) -> None:
    login = {"user": lab.user, "key": str(lab.key), "python": sys.executable}
    slow, quick = (Address(host.address, base=f"{host.home}/kuiper", port=host.port, **login) for host in lab.hosts[:2])
    share_out(tmp_path, prepared(tmp_path, slow, quick))


def test_a_job_runs_again_when_the_data_on_one_of_its_hosts_changes(lab: Lab, tmp_path: Path) -> None:
    for host in lab.hosts[:2]:
        write_data(Path(host.home, "stale.npz"), 100)
    conf = {**CONF, "dataset": {"npz": {"path": "~/stale.npz"}}, "seed": [1]}
    path = spec(few(lab, 2), tmp_path, "stale", conf, setup_commands=["echo welcome"])
    submit(path)
    assert wait_over("stale") == 0 and needs(path) == [("done", "")]
    write_data(Path(lab.hosts[1].home, "stale.npz"), 0)
    assert needs(path) == [("again", f"stale.npz on {lab.hosts[1].address} (changed)")]
