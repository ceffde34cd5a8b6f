"""What is wrong with a host: `doctor` says it before, `submit` says it too, and nothing is left there."""

import contextlib
import json
import os
import re
import shutil
import subprocess
import sys
import venv
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from kuiper.agent import processes
from kuiper.cluster.commands.doctor import HERE
from tests.cluster.jobs import few, idle
from tests.cluster.lab import Lab, LabHost
from tests.support.jobs import manager, only

CONF = {"dataset": "digits", "model": "softmax", "algorithm": "parameter_server", "num_workers": 4, "steps": 1_000_000}
NO_QUOTA_LEFT = """
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>
static int is_full(int fd) {
    char link[64], path[4096];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t length = readlink(link, path, sizeof path - 1);
    const char *full = getenv("FULL");
    errno = EDQUOT;
    path[length > 0 ? length : 0] = 0;
    return length > 0 && full && strncmp(path, full, strlen(full)) == 0;
}
ssize_t write(int fd, const void *data, size_t size) {
    ssize_t (*real)(int, const void *, size_t) = dlsym(RTLD_NEXT, "write");
    return is_full(fd) ? -1 : real(fd, data, size);
}
size_t fwrite_unlocked(const void *data, size_t size, size_t count, FILE *file) {
    size_t (*real)(const void *, size_t, size_t, FILE *) = dlsym(RTLD_NEXT, "fwrite_unlocked");
    return is_full(fileno(file)) ? 0 : real(data, size, count, file);
}
"""
SFTP = "/usr/lib/openssh:/usr/libexec/openssh:/usr/lib/ssh:/usr/libexec"


def entries(lab: Lab, odd: LabHost, **changes: Any) -> list[dict[str, Any]]:
    """worker_ips, with changes to the entry of one host."""
    workers: list[dict[str, Any]] = lab.spec("bad")["worker_ips"]  # type: ignore[assignment]
    return [{**one, **changes} if one["host"] == odd.address else one for one in workers]


def interpreter(host: LabHost, patch: str = "", torch: str = "") -> str:
    """A venv on that host with our packages, and a patch that its processes begin with, or another torch."""
    folder = Path(host.home, "venv")
    venv.create(folder, with_pip=False)
    site = next(folder.glob("lib/python*/site-packages"))
    ours = [path for path in sys.path if path.endswith("site-packages")]
    (site / "ours.pth").write_text("\n".join([*ours, *filter(None, [patch])]))
    if torch:
        (site / "torch").mkdir()
        (site / "torch" / "__init__.py").write_text(
            f"class cuda:\n    is_available = lambda: False\n    get_arch_list = list\n__version__ = {torch!r}\n"
            "class backends:\n    class cpu:\n        get_cpu_capability = lambda: 'AVX2'\n")
        (site / f"torch-{torch}.dist-info").mkdir()
        (site / f"torch-{torch}.dist-info" / "METADATA").write_text(f"Name: torch\nVersion: {torch}\n")
    return str(folder / "bin" / "python")


@contextlib.contextmanager
def disk(host: LabHost, options: str) -> Iterator[None]:
    """A file system of its own at kuiper's place on that host."""
    folder = Path(host.home, "kuiper")
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir()
    words = ["mount", "-t", "tmpfs", "-o", options, "tmpfs", str(folder)]
    mounted = subprocess.run(words, capture_output=True, text=True)
    if mounted.returncode:
        pytest.skip(f"needs root, who may mount a tmpfs: {mounted.stderr.strip()}")
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", str(folder)], check=True)


@pytest.fixture
def own_home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """~/.ssh of nobody else."""
    (tmp_path / "me" / ".ssh").mkdir(parents=True)
    monkeypatch.setenv("HOME", str(tmp_path / "me"))
    return tmp_path / "me" / ".ssh"


def write(lab: Lab, folder: Path, **changes: Any) -> Path:
    """A spec whose job is called as the test's folder is."""
    path = folder / "bad.yml"
    given = {"log_path": str(folder / "logs"), "job_conf": CONF, **changes}
    path.write_text(yaml.safe_dump(lab.spec(folder.name, **given)))
    return path


def doctor_says(path: Path, wrong: dict[str, str]) -> None:
    """`doctor` names the hosts, {address: pattern}, and no other, each with a remedy."""
    doctor = manager("doctor", str(path), "--json")
    assert doctor.returncode == 4, doctor.stdout + doctor.stderr
    found = [one for one in json.loads(doctor.stdout) if one["verdict"] == "wrong"]
    assert {one["host"] for one in found} == set(wrong) and all(one["remedy"] for one in found), found
    for address, pattern in wrong.items():
        details = [one["detail"] for one in found if one["host"] == address]
        assert any(re.search(pattern, detail, re.DOTALL) for detail in details), found


def submit_says(path: Path, wrong: dict[str, str], code: int = 4) -> None:
    """So does `submit`."""
    done = manager("submit", str(path))
    assert done.returncode == code and "Traceback" not in done.stderr, done.stderr
    said = done.stderr[done.stderr.index("error: "):]
    assert "\n  -> " in said
    for address, pattern in wrong.items():
        assert address in said and re.search(pattern, said, re.DOTALL), said


def nothing_left(lab: Lab, folder: Path) -> None:
    """No process, no file of the run on a host; here at most a run that says why it failed."""
    runs = list(folder.glob("logs/[!.]*/*"))  # .code has the copy of the code
    for host in lab.hosts:
        on_it = Path(host.home, "kuiper", "runs", folder.name)
        assert not on_it.exists() or runs, list(on_it.iterdir())
    for run in runs:
        assert not processes.marked(KUIPER_RUN=run.name)
        seen = only(manager("status", run.name, "--json"))
        assert seen["state"] == "FAILED" and seen["reason"]


def test_bad_disks_another_torch_and_a_file_for_log_path(lab: Lab, tmp_path: Path) -> None:
    """What else can be wrong: unit/control_plane/prepare/test_host_findings, keys: test_hosts."""
    _, full, read_only, odd = lab.hosts
    disks = {full.address: r"kuiper has \d+ kB free, less than",
             read_only.address: "kuiper cannot be written to: Read-only file system"}
    torch = {odd.address: "is 1.13.0, on other hosts 2"}
    logs = tmp_path / "logs"
    logs.write_text("")
    path = write(lab, tmp_path, worker_ips=entries(lab, odd, python=interpreter(odd, torch="1.13.0")))
    try:
        with disk(full, "size=512k"), disk(read_only, "size=4m,ro"):
            doctor_says(path, disks | torch | {HERE: "logs is not a folder"})
            submit_says(path, {"": "logs is not a folder"}, 3)
            logs.unlink()
            submit_says(path, disks)
        submit_says(path, torch)
        nothing_left(lab, tmp_path)
    finally:
        shutil.rmtree(Path(odd.home, "venv"))


def test_a_refused_login(lab: Lab, tmp_path: Path, own_home: Path) -> None:
    lab = few(lab, 2)
    path = write(lab, tmp_path, auth={"ssh_user": "nobody-here", "ssh_private_key": str(lab.key)})
    refused = {host.address: "does not let nobody-here in" for host in lab.hosts}
    doctor_says(path, refused)
    submit_says(path, refused)
    nothing_left(lab, tmp_path)


def test_ports_that_are_blocked(lab: Lab, tmp_path: Path) -> None:
    """Connections of one host time out, as behind a firewall. No environment, data or code is installed anywhere."""
    lab = few(lab, 3)
    server, _, blocked = lab.hosts
    for host in lab.hosts:
        shutil.rmtree(Path(host.home, "kuiper"), ignore_errors=True)
    firewall = "import socket; socket.create_connection = lambda *_: exec('raise TimeoutError(\"timed out\")')"
    try:
        path = write(lab, tmp_path, worker_ips=entries(lab, blocked, python=interpreter(blocked, firewall)),
                     environment="auto")
        wrong = {blocked.address: rf"does not reach {server.address} at port \d+: timed out"}
        doctor_says(path, wrong)
        submit_says(path, wrong)
    finally:
        shutil.rmtree(Path(blocked.home, "venv"))
    assert not [path for host in lab.hosts for path in Path(host.home, "kuiper").rglob("*") if path.is_file()]
    assert not (tmp_path / "logs").exists()


def test_a_disk_that_fills_up_while_files_are_sent(lab: Lab, tmp_path: Path) -> None:
    host = lab.hosts[1]
    with disk(host, "size=8m,nr_inodes=600"):
        for number in range(590):  # the code needs more than what is left
            Path(host.home, "kuiper", str(number)).touch()
        submit_says(write(few(lab, 2), tmp_path),
                    {host.address: f"{host.address}: cannot unpack.*No space left on device"})
        nothing_left(lab, tmp_path)
        assert not os.listdir(Path(host.home, "kuiper", "code"))


def test_a_quota_that_is_used_up_and_a_host_that_is_down(lab: Lab, tmp_path: Path) -> None:
    """Its kernel need not have quotas: whatever a login on this host runs gets write()'s error of one."""
    (_, host, down), library = lab.hosts[:3], tmp_path / "quota.so"
    compiler, server = shutil.which("cc"), shutil.which("sftp-server", path=SFTP)
    if not compiler or not server:
        pytest.skip("needs a C compiler and an sftp-server that is a program")
    shutil.rmtree(Path(host.home, "kuiper"), ignore_errors=True)
    (tmp_path / "quota.c").write_text(NO_QUOTA_LEFT)
    subprocess.run([compiler, "-shared", "-fPIC", "-o", library, tmp_path / "quota.c", "-ldl"], check=True)
    config = Path(host.folder, "sshd_config")
    before = config.read_text()
    try:
        host.stop()
        config.write_text(before.replace("SetEnv ", f"SetEnv LD_PRELOAD={library} FULL={host.home}/kuiper/ ")
                          .replace("internal-sftp", server))
        host.start()
        path = write(few(lab), tmp_path)
        Path(host.home, "kuiper").mkdir()
        down.stop()
        wrong = {host.address: "kuiper cannot be written to: Disk quota exceeded",
                 down.address: "it cannot be reached: Connection refused"}
        doctor_says(path, wrong)
        submit_says(path, wrong)
        down.start()
        Path(host.home, "kuiper").rmdir()  # now nothing is noticed before it is made
        submit_says(path, {host.address: f"{host.address}: cannot write.*Disk quota exceeded"})
        nothing_left(lab, tmp_path)
        assert not [path for path in Path(host.home, "kuiper").rglob("*") if path.is_file()]
    finally:
        host.stop()
        config.write_text(before)
        host.start()


def test_a_clock_that_is_wrong_changes_nothing(lab: Lab, tmp_path: Path) -> None:
    """An hour ahead on one host: doctor warns, and the job starts, beats and stops as ever."""
    ahead = "import time; time.time = lambda clock=time: clock.clock_gettime(0) + 3600"
    lab, odd = few(lab, 2), lab.hosts[1]
    python = interpreter(odd, patch=ahead)
    try:
        path = write(lab, tmp_path, worker_ips=entries(lab, odd, python=python), setup_commands=[idle(tmp_path)])
        doctor = manager("doctor", str(path), "--json")
        clocks = [one for one in json.loads(doctor.stdout) if one["subject"] == "clock"]
        assert [(one["host"], one["verdict"]) for one in clocks] == [(odd.address, "warning")]
        assert "is +36" in clocks[0]["detail"] and doctor.returncode == 0
        done = manager("submit", str(path))
        assert done.returncode == 0, done.stderr
        seen = only(manager("status", tmp_path.name, "--json"))
        assert {process["state"] for process in seen["processes"]} == {"RUNNING"}
        assert all(0 <= process["heartbeat_age"] < 60 for process in seen["processes"])
        assert manager("stop", tmp_path.name).returncode == 0
    finally:
        shutil.rmtree(Path(odd.home, "venv"))
