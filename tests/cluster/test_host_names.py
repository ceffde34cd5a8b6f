"""Jobs on hosts that are given by name, where each host resolves its own name to 127.0.1.1."""

import json
import subprocess
from pathlib import Path

import pytest

from tests.cluster.jobs import spec
from tests.cluster.lab import Lab
from tests.cluster.namespaces import NamespaceHost
from tests.support import fork_server, forked
from tests.support.jobs import trajectory, write_spec

pytestmark = pytest.mark.usefixtures("forked_jobs")
CONF = {"dataset": "iris", "model": "softmax", "num_workers": 2, "steps": 4, "eval_interval": 2, "batch_size": 8,
        "engine": "sequential", "join_timeout": 60}
PEERS = {"ps_ip": "node1", "worker_ips": ["node1:1", "node2:1"]}
COLLECTIVE = {"transport": "collective"}
JOBS = {
    "all_reduce": ({"algorithm": "all_reduce"}, PEERS),
    "all_reduce-collective": ({"algorithm": "all_reduce", **COLLECTIVE}, PEERS),
    "gossip": ({"algorithm": "d_psgd", "topology": "complete"}, PEERS),
    "parameter_server-collective": ({"algorithm": "parameter_server", "aggregator": "average", **COLLECTIVE}, PEERS),
    "two_servers": ({"algorithm": "byzsgd", "aggregator": "average", "num_servers": 2}, {"ps_ip": ["node1", "node1"], "worker_ips": ["node2:1"]}),
}


def manager_on(host: NamespaceHost, *words: str) -> str:
    """Run a subcommand on a host of the lab, which knows the names of the others; return its output."""
    command = host.inside(["env", f"--chdir={Path.cwd()}", str(fork_server.python()), "manager.py", *words])
    done = subprocess.run(command, capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_a_host_resolves_its_own_name_to_loopback_and_other_names_to_addresses(network: Lab) -> None:
    first, second = network.hosts[:2]
    found = subprocess.run(first.inside(["sh", "-c", "getent hosts $(hostname) node2"]), capture_output=True, text=True)
    assert found.stdout.split() == ["127.0.1.1", "node1", second.address, "node2"]


@pytest.mark.parametrize("name", JOBS)
def test_a_job_with_two_processes_on_the_first_host_equals_a_local_one(name: str, network: Lab, tmp_path: Path) -> None:
    conf, hosts = JOBS[name]
    login, path = network.hosts[-1], str(spec(network, tmp_path, "named", CONF | conf, **hosts))
    manager_on(login, "trust", path, "--yes")
    [job] = json.loads(manager_on(login, "submit", path, "--json"))
    manager_on(login, "wait", "named")
    manager_on(login, "collect", "named")
    servers = {"ps_ip": ["localhost"] * 2} if name == "two_servers" else {}
    local = forked.follow(write_spec(tmp_path, "local", CONF | conf, 2, **servers))
    assert trajectory(job["run_dir"]) == trajectory(local)
