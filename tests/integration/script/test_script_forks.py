"""The scripts of a study, whose processes are forked from one parent, against the same command by hand."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.scripts import log_of, project, submitted

SURROUNDINGS = """
import json, os, resource, signal, sys

status = dict(line.split(":", 1) for line in open("/proc/self/status"))
parent = lambda pid: open(f"/proc/{pid}/stat").read().rpartition(")")[2].split()[1]
print(json.dumps({
    "variables": dict(os.environ),
    "ancestor": open(f"/proc/{parent(parent(os.getppid()))}/cmdline").read(),
    "same": {
        "status": {name: status[name] for name in ("SigBlk", "SigIgn", "SigCgt", "Umask", "Cpus_allowed")},
        "limits": {name: resource.getrlimit(getattr(resource, name)) for name in dir(resource) if name.startswith("RLIMIT_")},
        "nice": os.nice(0),
        "inherited files": [fd for fd in range(300) if os.path.exists(f"/proc/self/fd/{fd}") and os.get_inheritable(fd)],
        "input": os.readlink("/proc/self/fd/0"),
        "leads its group": os.getpgrp() == os.getpid(),
        "is beside its file": os.getcwd() == sys.path[0] == os.environ["PWD"],
        "path": sys.path[1:],
    },
}))
"""
OF_A_JOB = {
    "PWD",
    "PATH",
    "PYTHONPATH",
    "PYTHONUNBUFFERED",
    "MPLBACKEND",
    "OMP_NUM_THREADS",
    "MKL_NUM_THREADS",
    "OPENBLAS_NUM_THREADS",
}
STUDY = {"grid": {"seed": [1, 2, 3]}, "parallel": 1}
FLAGS = {"flags": {"seed": "${seed}"}, "scores": []}


@pytest.mark.skipif(not Path("/proc/self").exists(), reason="needs /proc")
def test_a_forked_script_has_the_surroundings_of_the_command_by_hand(tmp_path, monkeypatch):
    monkeypatch.setenv("PWD", str(tmp_path))
    spec = project(tmp_path, SURROUNDINGS, FLAGS, study=STUDY)

    def run(*words):
        line = 'umask 027; ulimit -S -n 300; exec nice -n 1 "$@"'
        command = ["sh", "-c", line, "sh", sys.executable, *words]
        return json.loads(
            subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, process_group=0, check=True).stdout
        )

    by_hand = run("main.py")
    scripts = [json.loads(log_of(job)) for job in run("-m", "kuiper.cli", "submit", str(spec), "--follow", "--json")]
    assert "start.py" in scripts[0]["ancestor"]  # The parent of its agent is not the queue.
    for script in scripts:
        assert script["same"] == by_hand["same"]
        changed = {name for name, _ in script["variables"].items() ^ by_hand["variables"].items()}
        assert {name for name in changed if not name.startswith(("KUIPER_", "WANDB_"))} <= OF_A_JOB
        assert "KUIPER_ROOM" not in changed
    assert len({each["variables"]["KUIPER_RUN"] for each in scripts}) == 3


def test_a_study_may_use_a_python_that_is_too_old_for_a_parent(tmp_path):
    old = next(Path.home().glob(".pyenv/versions/3.[789].*/bin"), None)
    if old is None:
        pytest.skip("needs an old Python from pyenv")
    spec = project(
        tmp_path,
        "import sys\nprint(sys.version_info[1])",
        FLAGS,
        study=STUDY,
        ps_ip={"host": "localhost", "python": str(old / "python")},
    )
    assert [log_of(job).strip() for job in submitted(spec)] == [old.parent.name.split(".")[1]] * 3


def test_a_script_finds_only_the_files_of_its_project(tmp_path):
    spec = project(tmp_path, "import os\nprint(*os.listdir())", FLAGS, study=STUDY)
    own = {path.name for path in tmp_path.iterdir()}
    for job in submitted(spec):
        assert {"main.py"} <= set(log_of(job).split()) <= own
