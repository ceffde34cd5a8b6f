"""The cluster section of the tutorial, run over SSH with the lab's hosts in place of the examples'."""

from __future__ import annotations

import json
import re
import shlex
from pathlib import Path

import pytest
import yaml

from kuiper.record import load_perf
from tests.cluster.lab import Lab
from tests.support.jobs import manager
from tests.support.pages import SPEC_NAME, split_at_hosts

pytestmark = pytest.mark.usefixtures("forked_jobs")


def follow_on_hosts(page: str, lab: Lab) -> dict[str, str]:
    """Run the page's cluster commands with its last spec; return the state of each job."""
    local, remote = split_at_hosts(page)
    for _, text in local:
        if file := re.match(r"# (\w+\.(py|yml))\n", text):
            Path(file[1]).write_text(text)
    name, text = [(named[1], text) for _, text in local if (named := SPEC_NAME.match(text))][-1]
    spec, hosts = yaml.safe_load(text), lab.spec("unused")
    spec |= {"ps_ip": hosts["ps_ip"], "worker_ips": hosts["worker_ips"][: len(spec["worker_ips"])], "auth": hosts["auth"]}
    Path(name).write_text(yaml.safe_dump(spec))
    Path("state/kuiper/known_hosts").unlink()  # the page's own `trust` must accept the keys
    for _, commands in remote:
        for line in commands.splitlines():
            python, script, *arguments = shlex.split(line, comments=True)
            assert (python, script) == ("python", "manager.py")
            done = manager(*arguments)
            assert done.returncode == 0, f"{line}\n{done.stdout}{done.stderr}"
    return {job["job_name"]: job["state"] for job in json.loads(manager("list", "--json").stdout)}


def test_the_tutorial_trains_on_three_hosts_and_stops_a_job(lab: Lab) -> None:
    assert follow_on_hosts("docs/tutorial.md", lab) == {"three-hosts": "SUCCEEDED", "three-hosts-long": "STOPPED"}
    [path] = Path("logs/three-hosts").glob("*/ps/training_perf")
    assert load_perf(path)["perf"][150]["top_1: "] > 90
    assert Path("three-hosts.png").is_file()
