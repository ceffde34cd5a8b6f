"""Hosts set themselves up: real ssh, pip and uv, against an index of small wheels."""

# ruff: noqa: F811 - the fixtures are imported

import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import venv
from importlib import metadata
from pathlib import Path
from typing import Any

import pytest

from kuiper.agent import processes
from tests.cluster.bare_site import SMALL, Site, bare, index, site  # noqa: F401 - fixtures
from tests.cluster.jobs import cmdline, held, submit
from tests.cluster.lab import SSHD
from tests.cluster.slurm_lab import SlurmLab
from tests.cluster.sshd import LabHost
from tests.cluster.wheelhouse import TORCH, UV, publish, publish_libraries
from tests.support.commands import clean_everything
from tests.support.faults import kill_together, wait_for
from tests.support.jobs import PYTHON, ROOT, follow, manager

pytestmark = pytest.mark.skipif(UV is None or SSHD is None, reason="needs uv and sshd")


def set_up(spec: str) -> list[dict[str, Any]]:
    done = manager("setup", spec, "--json")
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def installed(host: dict[str, Any]) -> dict[str, str]:
    """Name and version of each package in the environment of a host."""
    paths = [str(path) for path in Path(host["environment"]).glob("lib/*/site-packages")]
    return {found.name: found.version for found in metadata.distributions(path=paths)}


def kept(host: LabHost) -> list[str]:
    return sorted(path.name for path in Path(host.home).glob("kuiper/code/*"))


def gpu(folder: Path, answer: str) -> None:
    (folder / "nvidia-smi").write_text(f"#!/bin/sh\necho '{answer}'\n")
    (folder / "nvidia-smi").chmod(0o755)


def findings(spec: str) -> dict[tuple[str, str], str]:
    return {(one["subject"], one["verdict"]): one["detail"] for one in json.loads(manager("doctor", spec, "--json").stdout)}


def test_each_host_gets_our_versions_its_build_of_torch_and_the_requirements(site: Site) -> None:
    server, volta, hopper = site.hosts
    site.give_uv(volta, hopper)
    gpu(Path(volta.home, "bin"), "580.95.05, 7.0")
    gpu(Path(hopper.home, "bin"), "580.95.05, 9.0")
    script = {"tool-2.data/scripts/tool": "#!python\nimport sys; print(sys.prefix)\n"}
    publish(site.index.folder / "simple", "tool", "2", script)
    publish(site.index.folder / "simple", "tool", "3")
    (site.folder / "requirements.txt").write_text("tool<3  # the last good one\n")
    spec = site.spec(3, requirements="requirements.txt")
    assert ("environment", "warning") in (before := findings(spec)) and not any("wrong" in key for key in before)
    assert not site.index.requests

    hosts = set_up(spec)
    assert [host["torch"] for host in hosts] == [f"{TORCH}+{build}" for build in ("cpu", "cu126", "cu130")]
    assert ["nvidia-stub-cu126" in installed(host) for host in hosts] == [False, True, False]
    assert ["pip" in installed(host) for host in hosts] == [True, False, False]  # uv's environments have none
    for host, lab_host in zip(hosts, site.hosts, strict=True):
        assert (installed(host)["numpy"], installed(host)["tool"]) == (metadata.version("numpy"), "2")
        assert kept(lab_host) == [Path(host["environment"]).name]
    for host in hosts[:2]:
        script = ["sh", "-c", f". {host['environment']}/bin/activate; tool"]
        Path(host["environment"], "bin/tool").chmod(0o755)
        assert subprocess.check_output(script, text=True).strip() == host["environment"]

    site.index.requests.clear()
    assert set_up(spec) == hosts and not site.index.requests
    site.give_uv(server)
    [other] = set_up(site.spec(1, requirements=["tool==3"]))
    assert installed(other)["tool"] == "3" and installed(hosts[0])["tool"] == "2"


def test_a_host_without_internet_or_ensurepip_gets_uv_and_wheels_from_here(site: Site, tmp_path: Path) -> None:
    venv.create(tmp_path / "debian", symlinks=True)
    [packages] = tmp_path.glob("debian/lib/*/site-packages")
    (packages / "lacks.pth").write_text("import sys; sys.modules['ensurepip'] = None\n")
    python = str(tmp_path / "debian/bin/python")
    gpu(Path(site.hosts[0].home, "bin"), "550.54.15, 8.0")
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        site.export(site.hosts[0], http_proxy=f"http://127.0.0.1:{closed.getsockname()[1]}", no_proxy="")
        refused = manager("setup", site.spec(1, python))
        assert refused.returncode == 4 and "lacks the module ensurepip" in refused.stderr, refused.stderr
        assert "python3-venv" in refused.stderr and not list(Path(site.hosts[0].home).glob("kuiper/code/*/bin"))

        publish(site.index.folder / "simple", "uv", "1", {"uv-1.data/scripts/uv": Path(UV).read_bytes()})
        [host] = set_up(site.spec(1, python))
    assert installed(host)["torch"] == f"{TORCH}+cu126" and "nvidia-stub-cu126" in installed(host)
    assert installed(host)["numpy"] == metadata.version("numpy")
    assert {agent for _, agent in site.index.requests} == {"pip"} and len(kept(site.hosts[0])) == 1


def test_a_python_that_is_too_old_is_replaced_through_uv_or_named(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """uv finds an interpreter where it keeps those that it has downloaded."""
    old = {minor: next(Path.home().glob(f".pyenv/versions/3.{minor}.*/bin/python3"), None) for minor in (6, 8)}
    if not all(old.values()):
        pytest.skip("needs Python 3.6 and 3.8 from pyenv")
    host = site.hosts[0]
    tools = Path(host.home, "bin")
    for name in ("sh", "bash", "timeout", "head", "mkdir", "rm", "mv", "chmod", "stat", "cat", "touch"):
        (tools / name).symlink_to(shutil.which(name))
    site.export(host, PATH=str(tools))
    refused = manager("setup", site.spec(1, str(old[8]), {"download": "host"}))
    assert refused.returncode == 4 and "Python is 3.8, and the job needs" in refused.stderr, refused.stderr
    assert "or install uv" in refused.stderr

    site.give_uv(host)
    version = ".".join(map(str, sys.version_info[:3]))
    managed = Path(host.home, f".local/share/uv/python/cpython-{version}-linux-{os.uname().machine}-gnu")
    (managed / "bin").mkdir(parents=True)
    (managed / f"bin/python3.{sys.version_info.minor}").symlink_to(os.path.realpath(sys.executable))
    assert set_up(site.spec(1, str(old[8])))[0]["python"] == version

    (tools / "python3").symlink_to(old[6])  # too old even for the survey
    Path(host.home, ".bashrc").write_text("source ~/site.sh\n")
    monkeypatch.setenv(PYTHON, "/nowhere/python")
    assert set_up(site.spec(1))[0]["python"].startswith(f"3.{sys.version_info.minor}.")


def test_hosts_that_share_a_folder_build_once_and_interruptions_leave_nothing(site: Site, tmp_path: Path) -> None:
    site.give_uv()
    spec, code = site.spec(3, exp_path=str(tmp_path / "shared")), tmp_path / "shared" / "code"

    def installers() -> list[int]:
        return [pid for pid in processes.pids() if str(code) in cmdline(pid)]

    def held_up() -> subprocess.Popen[str]:
        site.index.waiting.clear()
        command = subprocess.Popen([sys.executable, ROOT / "manager.py", "setup", spec], stderr=subprocess.PIPE, text=True,
                                   preexec_fn=processes.default_signals)
        assert site.index.waiting.wait(120)
        return command

    site.index.open.clear()
    with held_up() as command:
        assert len(list(code.glob(".env-*/venv"))) == 1
        command.send_signal(signal.SIGINT)
        assert "Traceback" not in command.communicate()[1]
    assert not installers() and [path.suffix for path in code.iterdir()] == [".lock"]

    with held_up() as command:  # a power cut here and there
        command.kill()
    kill_together(installers())
    wait_for(lambda: not installers())
    assert list(code.glob(".env-*/venv")) and not list(code.glob("env-*"))

    with held_up() as command:  # only the connection is lost: the next command waits for that build
        command.kill()
    again = subprocess.Popen([sys.executable, ROOT / "manager.py", "setup", spec], stderr=subprocess.PIPE, text=True)
    with again:
        assert any("waiting for another installation" in line for line in again.stderr)
        site.index.open.set()
        assert again.communicate() and again.returncode == 0
    assert len(list(code.glob("env-*"))) == 1 and not list(code.glob(".env-*/venv"))


def test_errors_name_the_package_and_leave_no_environment(site: Site) -> None:
    site.give_uv()
    refused = manager("setup", site.spec(1, requirements=["no-such-thing"]))
    assert refused.returncode == 4 and "no-such-thing" in refused.stderr, refused.stderr
    refused = manager("setup", site.spec(1, options={"torch": "cu118", "download": "host"}))
    assert refused.returncode == 4 and f"no source has torch {TORCH} as cu118" in refused.stderr, refused.stderr
    assert "pip install 'torch<2.8' torchvision" in refused.stderr
    assert not list(Path(site.hosts[0].home).glob("kuiper/code/*/bin"))


def test_submit_refuses_a_host_that_lacks_what_the_job_imports(site: Site, tmp_path: Path) -> None:
    site.give_uv()
    [host] = set_up(site.spec(1))
    shutil.rmtree(next(Path(host["environment"]).glob("lib/*/site-packages/yaml")))
    (tmp_path / "mine.py").write_text("import torch\nimport layers\ndef net():\n    import absent\n")
    (tmp_path / "layers.py").write_text("import os\nfrom einstein.sums import fold\n")
    conf = {**SMALL, "model": {"_target_": "mine.net"}}
    refused = manager("submit", site.spec(1, host["executable"], None, allow=["mine"], job_conf=conf))
    assert refused.returncode == 4 and "cannot import einstein (layers.py:2), yaml\n" in refused.stderr, refused.stderr
    assert "`environment: auto`" in refused.stderr and "PyYAML" in refused.stderr and not (tmp_path / "logs/job").exists()


def test_resume_retry_and_clean_know_the_environment(site: Site, tmp_path: Path) -> None:
    """The spec has no `environment`: submit takes what setup has built."""
    publish_libraries(site.index.folder, working=True)
    site.give_uv()
    host, limit = site.hosts[0], held(tmp_path)
    limit.write_text("4")
    conf = {**SMALL, "steps": 8, "schedule": "held", "checkpoint_interval": 2}
    spec = site.spec(1, options=None, allow=["held"], job_conf=conf)
    [built] = set_up(spec)
    job = submit(Path(spec))
    wait_for(lambda: list(Path(host.home).glob("kuiper/runs/job/*/ps/checkpoint/*")), 150)
    assert manager("stop", "job", "--grace", "0").returncode == 0

    shutil.rmtree(built["environment"])
    for verb in ("resume", "retry"):
        refused = manager(verb, "job")
        assert refused.returncode == 3 and f"is gone from {built['environment']}" in refused.stderr, refused.stderr
    assert set_up(spec) == [built]
    limit.write_text("99")
    assert manager("resume", "job", "--follow").returncode == 0
    ran = json.loads(Path(host.home, "kuiper/runs/job", job["run_id"], "environment.json").read_text())
    assert ran["executable"] == built["executable"]

    limit.write_text("1")
    assert manager("retry", "job").returncode == 0
    assert manager("clean", "--older-than", "0s", "--yes").returncode == 0
    assert Path(built["executable"]).exists()
    assert manager("stop", "job", "--grace", "0").returncode == 0
    clean_everything()
    assert not kept(host)


@pytest.mark.usefixtures("forked_jobs")
def test_a_study_runs_again_when_its_data_has_changed_here(site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The table lies beside the spec, below a home that the hosts do not have."""
    monkeypatch.setenv("HOME", str(tmp_path))
    table = tmp_path / "tables" / "t.csv"
    table.parent.mkdir()
    table.write_text("x,label\n" + "".join(f"{row},{row % 2}\n" for row in range(40)))
    conf = {**SMALL, "dataset": {"table": {"train": "tables/t.csv", "test": "tables/t.csv"}}}
    spec = site.spec(2, options=None, data=["tables"], job_conf=conf, study={"grid": {"seed": [1, 2]}, "on_workers": True},
                     setup_commands=[])
    copy = Path(site.hosts[1].home, "tables/t.csv")
    assert manager("plan", spec, "--ask").returncode == 0 and not copy.exists()
    for runs, row in ((2, ""), (2, ""), (4, "41,1\n")):
        table.write_text(table.read_text() + row)
        done = manager("submit", spec, "--follow")
        assert done.returncode == 0, done.stderr
        assert len(list(tmp_path.glob("logs/job/*/*/job.json"))) == runs and copy.read_text() == table.read_text()


@pytest.mark.slurm
@pytest.mark.parametrize("login", ["here", "ssh"])
def test_a_login_node_builds_for_the_compute_nodes(login: str, site: Site, slurm: SlurmLab, tmp_path: Path) -> None:
    publish_libraries(site.index.folder, working=True)
    site.give_uv()
    host = site.hosts[0]
    site.export(host, PATH=f"{host.home}/bin:{host.home}/.local/bin:/usr/bin:/bin")
    Path(host.home, f"bin/python3.{sys.version_info.minor}").symlink_to(os.path.realpath(sys.executable))
    Path(host.home, ".bashrc").write_text(f"export SLURM_CONF={slurm.conf}\n")
    only_on_nodes = 'test -n "$SLURM_JOB_ID" && echo "550.54.15, 8.0"'
    Path(host.home, "bin/nvidia-smi").write_text(f"#!/bin/sh\n{only_on_nodes}\n")
    Path(host.home, "bin/nvidia-smi").chmod(0o755)
    options = {"workers": 1, **({"login": {"host": host.address, "port": host.port}} if login == "ssh" else {})}
    more = {"ps_ip": [], "worker_ips": [], "launcher": {"slurm": options}, "setup_commands": [f"source {host.home}/site.sh"]}
    assert set_up(site.spec(1, **more, job_conf={**SMALL, "device": "cuda"}))[0]["torch"] == f"{TORCH}+cu126"
    job = follow(Path(site.spec(1, **more)))
    runs = Path(host.home, "kuiper/runs") if login == "ssh" else tmp_path / "logs"
    ran = json.loads((runs / "job" / job["run_id"] / "environment.json").read_text())
    assert "code/env-" in ran["executable"] and ran["packages"]["torch"] == f"{TORCH}+cpu"
