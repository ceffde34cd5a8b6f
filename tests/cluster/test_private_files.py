"""The files and secrets that SSH hosts get. tests/laws/control_plane/test_private_files.py covers the other places."""

import json
import os
import shutil
from pathlib import Path

import pytest

from tests.cluster.jobs import few
from tests.cluster.lab import SSHD
from tests.support.private_files import (
    JOBS,
    KINDS,
    SECRETS,
    SETTINGS,
    VARIABLES,
    contents_below,
    expected,
    markers,
    secrets,
    write_project,
)
from tests.support.scripts import curve, git, output, project, submitted, write_files

pytestmark = [pytest.mark.skipif(SSHD is None, reason="needs sshd"), pytest.mark.skipif(not shutil.which("git"), reason="needs git")]
SCORES = {"scores": ["acc {top_1}"]}


def on_one_host(lab):
    return few(lab, 2).spec("job") | {"study": {"grid": {"seed": [1]}, "on_workers": True}}


@pytest.mark.parametrize("setting", SETTINGS)
@pytest.mark.parametrize("job", JOBS)
def test_a_host_gets_only_its_files_and_keeps_no_secret(lab, tmp_path, monkeypatch, request, job, setting):
    for name, value in VARIABLES.items():
        monkeypatch.setenv(name, value)
    before = os.umask(0o077 if setting == "umask 077" else 0o022)
    request.addfinalizer(lambda: os.umask(before))
    kinds = [kind for kind in KINDS if kind.named_by != "spec" or not kind.is_always_private(setting)]  # Those are refused.
    [run] = submitted(write_project(tmp_path / "project", job, setting, kinds, **on_one_host(lab)))
    home = Path(lab.hosts[1].home)
    [run_dir] = home.rglob(run["run_id"])
    assert markers((run_dir / "ps/log").read_bytes()) == expected("host", setting, kinds)
    digest = json.loads(Path(run["run_dir"], "code.json").read_text())["digest"]
    on_host = contents_below(run_dir, home / "kuiper/code" / digest)
    assert markers(*on_host) == expected("host", setting, kinds)
    assert secrets(*on_host).isdisjoint(SECRETS.values())


@pytest.mark.parametrize(("mode", "is_open"), [(0o600, False), (0o644, True)])
def test_a_run_folder_on_a_host_is_as_private_as_the_spec(lab, tmp_path, mode, is_open):
    spec = project(tmp_path, "print('acc 50')", SCORES, **on_one_host(lab))
    Path(spec).chmod(mode)
    [run] = submitted(spec)
    [run_dir] = Path(lab.hosts[1].home).rglob(run["run_id"])
    assert curve(run) == {1: 50} and bool(run_dir.stat().st_mode & 0o077) == is_open


def test_a_script_that_would_miss_files_is_refused_with_a_data_line_that_works(lab, tmp_path):
    source = "import os\nprint('acc', 50 + 30 * os.path.exists('logs/pretrain/best.txt') + 5 * os.path.exists('split.npy'))"
    spec = project(tmp_path, source, SCORES, **on_one_host(lab))
    write_files(tmp_path, {"logs/pretrain/best.txt": "", "split.npy": "", ".gitignore": "logs\nsplit.npy\n"})
    git(tmp_path, "main.py")
    assert "data: [logs/pretrain/best.txt, split.npy]" in " ".join(output("submit", spec, code=3).split())
    assert curve(*submitted(spec, "-o", "data=[logs/pretrain/best.txt, split.npy]")) == {1: 85}


def test_a_host_imports_the_copy_of_a_project_that_is_on_its_path(lab, tmp_path):
    keys = on_one_host(lab) | {"setup_commands": [f"export PYTHONPATH={tmp_path}/src"]}
    spec = project(tmp_path, "import fedlib; print('acc', fedlib.SCORE)", SCORES, **keys)
    for score in (53, 73):
        write_files(tmp_path, {"src/fedlib/__init__.py": f"SCORE = {score}"})
        assert curve(*submitted(spec)) == {1: score}
