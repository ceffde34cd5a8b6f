"""A copy of a project leaves the original's folders on other hosts alone."""

import re
import shutil
from pathlib import Path

import pytest

from tests.cluster.jobs import few, spec, there
from tests.cluster.lab import Lab
from tests.support.jobs import manager
from tests.support.projects import CONF, files_in, new_project, says

pytestmark = pytest.mark.usefixtures("forked_jobs")


def test_a_copy_resumes_into_new_folders(lab: Lab, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    lab, original = few(lab, 2), new_project(tmp_path / "a")
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir(original)
    path = spec(lab, original, "copied", CONF, allow=["mine"], data=["train.csv", "test.csv"]).name
    Path(path).write_text(Path(path).read_text().replace(str(original / "logs"), "logs"))
    [job] = says(f"submit {path} --follow")
    folders = [original, *(there(host, job, "ps").parent for host in lab.hosts)]
    before = list(map(files_in, folders))

    monkeypatch.chdir(shutil.copytree(original, tmp_path / "b", symlinks=True))
    says("clean copied --yes")
    monkeypatch.chdir(shutil.copytree(original, tmp_path / "c", symlinks=True))
    assert [one["run_id"] for one in says(f"submit {path} --needed")] == [job["run_id"]]
    [resumed] = says("resume copied -o steps=6 --follow")
    Path("mine.py").write_text(Path("mine.py").read_text() + "# a comment\n")
    submitted = manager("submit", path, "-o", "steps=6")
    sent = re.findall(r"code sent, (\d+) kB", submitted.stderr)
    assert sent and max(map(int, sent)) < 100, submitted.stderr
    [fresh] = says("wait copied")
    assert resumed["evaluation"]["digest"] == fresh["evaluation"]["digest"]
    says("clean --older-than 0s --yes")
    for each in (fresh, resumed):  # Each is the result of its version of the code, so it has to be named.
        says(f"clean {each['run_id']} --yes")
    assert all(before) and list(map(files_in, folders)) == before
    assert all(list(folder.parent.iterdir()) == [folder] for folder in folders[1:])
