"""A job keeps the user's PYTHONPATH behind its own copy of the code. Its interpreter has no libraries of its own."""

import json
import os
import subprocess
import venv
from pathlib import Path

import pytest
import torch
import yaml

from tests.cluster.jobs import few
from tests.support.jobs import ROOT, follow, manager, share_code

LIBRARIES = Path(torch.__file__).parents[1]
CONF = {"algorithm": "fedavg", "num_workers": 4, "dataset": "digits", "model": "softmax", "rounds": 2}
MINE = """
import json
import torch
import kuiper

def average(updates, f):
    with open({seen!r}, "w") as file:
        json.dump([kuiper.__file__, torch.__file__, __file__], file)
    return updates.mean(0)
"""


@pytest.fixture
def python(tmp_path: Path) -> str:
    venv.create(tmp_path / "empty", symlinks=True)
    return str(tmp_path / "empty/bin/python")


@pytest.fixture
def target(tmp_path: Path) -> Path:
    """A folder as `pip install --target` leaves it."""
    (tmp_path / "target").mkdir()
    for path in LIBRARIES.iterdir():
        (tmp_path / "target" / path.name).symlink_to(path)
    return tmp_path / "target"


def write_project(tmp_path: Path, **keys: object) -> Path:
    project = tmp_path / "project"
    project.mkdir(exist_ok=True)
    (project / "mine.py").write_text(MINE.format(seen=str(tmp_path / "seen.json")))
    conf = CONF | {"aggregator": {"_target_": "mine.average"}}
    (project / "conf.yml").write_text(yaml.safe_dump({"job_name": "job", "allow": ["mine"], "job_conf": conf, **keys}))
    share_code(project / "logs")
    return project / "conf.yml"


def assert_imported(tmp_path: Path, libraries: Path) -> None:
    package, library, own = map(Path, json.loads((tmp_path / "seen.json").read_text()))
    assert (package.parents[1] / "files.json").exists()  # a snapshot
    assert library == libraries / "torch/__init__.py" and own != tmp_path / "project/mine.py"
    assert not (package.parents[1] / "torch").exists()


@pytest.mark.in_ci
@pytest.mark.parametrize("where", ["here", "study", pytest.param("slurm", marks=pytest.mark.slurm)])
def test_the_submitters_pythonpath_reaches_its_jobs(where, python, target, tmp_path, trust, request):
    keys = {"mode": "simulate", "study": {"grid": {"seed": [1, 2]}}} if where == "study" else {"mode": "simulate"}
    if where == "slurm":
        request.getfixturevalue("slurm")
        keys = {"launcher": {"slurm": {"workers": 1}}}
    spec = write_project(tmp_path, **keys)
    libraries = LIBRARIES if where == "study" else target
    env = os.environ | {"PYTHONPATH": f".:{os.path.relpath(libraries, spec.parent)}:{ROOT}"}
    command = [python, "-m", "kuiper.cli", "submit", "conf.yml", "--follow", "--json"]
    done = subprocess.run(command, cwd=spec.parent, env=env, capture_output=True, text=True, timeout=280)
    assert done.returncode == 0 and "warning" not in done.stderr, done.stdout + done.stderr
    assert_imported(tmp_path, libraries)
    for job in json.loads(done.stdout):
        assert not json.loads(Path(job["run_dir"], "ps/used.json").read_text())["outside"]


@pytest.mark.parametrize("how", ["login", "replaced", "prepended"])
def test_a_host_keeps_the_pythonpath_of_its_login_and_setup_commands(how, python, target, lab, tmp_path):
    """The site also has a kuiper of its own there."""
    line = f"export PYTHONPATH={ROOT}:{target}" + ":$PYTHONPATH" * (how == "prepended")
    keys = few(lab, 1).spec("job", setup_commands=[] if how == "login" else [line])
    keys["ps_ip"][0]["python"] = python
    keys |= {"worker_ips": keys["ps_ip"]}
    startup = Path(lab.hosts[0].home, ".bashrc")
    startup.write_text(line if how == "login" else "")
    try:
        spec = write_project(tmp_path, log_path=str(tmp_path / "project/logs"), **keys)
        if how == "login":
            assert manager("doctor", str(spec)).returncode == 0
        follow(spec)
    finally:
        startup.unlink()
    assert_imported(tmp_path, target)
