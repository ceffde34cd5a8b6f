"""Every kind of file and of secret reaches exactly the places that the manual names. tests/cluster covers hosts."""

import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support import artifacts
from tests.support.jobs import share_code, write_spec
from tests.support.private_files import (
    JOBS,
    KINDS,
    PLAIN,
    SECRETS,
    SETTINGS,
    VARIABLES,
    contents_below,
    expected,
    markers,
    secrets,
    write_project,
)
from tests.support.scripts import log_of, output, submitted

pytestmark = pytest.mark.skipif(not shutil.which("git"), reason="needs git")


@pytest.fixture(params=SETTINGS)
def setting(request):
    before = os.umask(0o077 if request.param == "umask 077" else 0o022)
    yield request.param
    os.umask(before)


def others_can_read(path, top):
    folders = [folder for folder in path.parents if top in folder.parents]
    return bool(path.stat().st_mode & 0o004) and all(folder.stat().st_mode & 0o001 for folder in folders)


@pytest.mark.quick("git-script", "git-training")
@pytest.mark.parametrize("job", JOBS)
def test_files_and_secrets_reach_only_their_destinations(tmp_path, monkeypatch, job, setting):
    for name, value in (VARIABLES | {"WANDB_MODE": "offline"}).items():
        monkeypatch.setenv(name, value)
    folder = tmp_path / "project"
    spec = write_project(folder, job, setting, KINDS, {"tracker": ["wandb", "tensorboard"]})
    monkeypatch.chdir(folder)
    [run] = submitted(spec, "-o", "setup_commands=[export OTHER=made-up-option]")
    run_dir = Path(run["run_dir"])
    assert markers(log_of(run).encode()) == expected("local copy", setting, KINDS)
    assert secrets(*contents_below(folder / "logs")).isdisjoint(SECRETS.values())

    [copy] = (folder / "logs/.code").glob("*/spec")
    for path in filter(Path.is_file, copy.rglob("*.*")):
        if "__pycache__" not in path.parts:
            assert others_can_read(path, folder) <= others_can_read(folder / path.relative_to(copy), folder), path

    output("report", "job", "-o", tmp_path / "report.html")
    if setting != "no git":
        refusal = artifacts.says("collect", "job", "--artifact", str(tmp_path / "paper.zip"), code=5).stderr
        programs = [kind.path for kind in KINDS if (kind.suffix, kind.git) == ("py", "untracked") and "artifact" in kind.destinations(setting)]
        assert f"git add {' '.join(sorted(programs))}`" in refusal and not (tmp_path / "paper.zip").exists()
        subprocess.run(["git", "add", *programs], check=True)
    output("collect", "job", "--artifact", tmp_path / "paper.zip", "--checkpoints")
    assert set(VARIABLES) <= set(artifacts.contents(tmp_path / "paper.zip")["README.md"].decode().split())
    shown = {
        "wandb": [path.read_bytes() for path in run_dir.rglob("*.wandb")],
        "tensorboard": contents_below(run_dir / "ps/tensorboard"),
        "pickle": [(run_dir / "ps/training_perf").read_bytes()],
        "report": [(tmp_path / "report.html").read_bytes()],
        "artifact": list(artifacts.contents(tmp_path / "paper.zip").values()),
    }
    for destination, contents in shown.items():
        assert any(b"${oc.env:HF_TOKEN}" in content for content in contents), destination
        assert any(f"${{oc.env:{PLAIN}}}".encode() in content for content in contents), destination
        assert secrets(*contents) == set(), destination
        assert markers(*contents) == expected(destination, setting, KINDS), destination
    if setting != "no git":
        assert "logs/" not in subprocess.check_output(["git", "add", "-An"], text=True)


@pytest.mark.quick
def test_a_file_that_was_protected_after_the_runs_stays_out_of_the_artifact(tmp_path, monkeypatch):
    for name, value in VARIABLES.items():
        monkeypatch.setenv(name, value)
    share_code(tmp_path / "project/logs")
    submitted(write_project(tmp_path / "project", "script", "git", KINDS))
    (tmp_path / "project/files").chmod(0o700)
    output("collect", "job", "--artifact", tmp_path / "paper.zip")
    assert markers(*artifacts.contents(tmp_path / "paper.zip").values()) == set()


@pytest.mark.quick
def test_only_their_owner_may_read_the_secrets_and_keys_of_processes(tmp_path, monkeypatch):
    """A process removes its secrets at the start, so this reads the list of files that `submit` writes."""
    monkeypatch.setenv("API_KEY", "made-up-key")
    conf = {"algorithm": "parameter_server", "num_workers": 2, "dataset": "iris", "model": "softmax", "steps": 1}
    [job] = json.loads(output("plan", write_spec(tmp_path, "job", conf, 1, secrets=["API_KEY"]), "--json"))
    modes = [file["mode"] for host in job["hosts"] for file in host["files"] if Path(file["path"]).name in ("secrets.json", "key.pem")]
    assert modes == ["600"] * 4
