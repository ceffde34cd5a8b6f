"""Hosts that are rebooted, and disks that fill up or are read-only: real boots and mounts, as root."""

import contextlib
import os
from pathlib import Path

import pytest

from tests.cluster.jobs import LONG, few, spec, status, step, submit, there, trains
from tests.cluster.lab import Lab
from tests.cluster.namespaces import NamespaceHost
from tests.support.faults import wait_for
from tests.support.jobs import manager

pytestmark = pytest.mark.usefixtures("forked_jobs")
CONF = {**LONG, "num_workers": 4, "checkpoint_interval": 5, "silence": 5}


def fill(host: NamespaceHost, folder: Path) -> Path:
    """Leave no room on the file system of a folder of a host; returns what takes it up."""
    ballast = host.path(folder / "ballast")
    with open(ballast, "ab", buffering=0) as file, contextlib.suppress(OSError):
        while True:
            file.write(b"x" * 4096)
    return ballast


def test_hosts_that_are_rebooted(network: Lab, tmp_path: Path) -> None:
    """A worker's: the job goes on without it. The server's: it is lost, ends everywhere, and is resumed."""
    server, other, rebooted = network.hosts[:3]
    job = submit(spec(few(network), tmp_path, "boots", CONF))
    wait_for(lambda: step(server, job) > 5)
    rebooted.reboot()
    worker = status("boots")["processes"][2]
    assert (worker["state"], worker["reason"]) == ("LOST", "the host was rebooted")
    trains(server, job)  # once it has been silent for long enough

    server.reboot()
    seen = status("boots")
    assert seen["state"] == "LOST" and "ps: the host was rebooted" in seen["reason"]
    wait_for(lambda: not other.processes)
    assert "the server is gone" in status("boots")["processes"][1]["reason"]
    resumed = manager("resume", "boots")
    assert resumed.returncode == 0, resumed.stderr
    trains(server, job)
    assert {process["state"] for process in status("boots")["processes"]} == {"RUNNING"}
    assert manager("stop", "boots").returncode == 0


def test_disks_that_fill_up(network: Lab, tmp_path: Path) -> None:
    """A worker's: the job goes on without it. The server's: the job ends, says why, and is resumed."""
    server, _, full = network.hosts[:3]
    folders = {host: Path(host.home, "kuiper") for host in (server, full)}
    for host, folder in folders.items():
        host.mount(str(folder), "size=32m")
    job = submit(spec(few(network), tmp_path, "full", CONF))
    wait_for(lambda: step(server, job) > 5)
    fill(full, folders[full])
    wait_for((there(full, job, "worker_2") / "exit.json").exists)
    worker = status("full")["processes"][2]
    assert worker["state"] == "FAILED" and "No space left on device" in worker["reason"]
    trains(server, job)
    ballast = fill(server, folders[server])
    wait_for(lambda: not any(host.processes for host in network.hosts))
    seen = status("full")
    assert seen["state"] == "FAILED" and "No space left on device" in seen["reason"]

    refused = manager("submit", str(spec(few(network), tmp_path, "more", CONF)))
    assert refused.returncode == 4 and all(host.address in refused.stderr for host in (server, full))
    assert "Traceback" not in refused.stderr and not (tmp_path / "logs" / "more").exists()
    os.unlink(ballast)
    full.mount(str(folders[full]), "remount,ro")
    refused = manager("submit", str(spec(few(network), tmp_path, "more", CONF)))
    assert refused.returncode == 4 and f"{full.address}: " in refused.stderr and "ead-only" in refused.stderr
    full.mount(str(folders[full]), "remount,rw")
    os.unlink(full.path(folders[full] / "ballast"))
    resumed = manager("resume", "full")
    assert resumed.returncode == 0, resumed.stderr
    trains(server, job)
    assert manager("stop", "full").returncode == 0
