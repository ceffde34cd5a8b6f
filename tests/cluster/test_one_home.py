"""Hosts that share a home folder, so that all of them have the same exp_path."""

import json
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from kuiper.agent import processes
from tests.cluster.jobs import SHORT, begin, spec, status
from tests.cluster.lab import Lab
from tests.support.jobs import manager, trajectory, wait_over


@pytest.fixture
def home(cluster: Lab, tmp_path_factory: pytest.TempPathFactory, trust: Callable[[Lab], None]) -> Iterator[Lab]:
    """A lab with one home folder; `cluster` says whether there can be one at all."""
    lab = Lab.up(tmp_path_factory.mktemp("home"), 2, one_home=True)
    trust(lab)
    yield lab
    runs = [path.name for path in Path(lab.hosts[0].home).glob("kuiper/runs/*/*")]
    lab.down()
    assert not [run for run in runs if processes.marked(KUIPER_RUN=run)], "the test left processes behind"


def at_once(*commands: list[str]) -> list[tuple[int, str, str]]:
    begun = [begin(*words, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) for words in commands]
    said = [one.communicate(timeout=200) for one in begun]
    return [(one.returncode, *each) for one, each in zip(begun, said, strict=True)]


def test_two_submits_of_new_code_at_once(home: Lab, tmp_path: Path) -> None:
    names = "one", "two"
    paths = [spec(home, tmp_path, name, SHORT) for name in names]
    for code, _, err in at_once(*(["submit", str(path), "--json"] for path in paths)):
        assert code == 0, err
    assert manager("wait", *names).returncode == 0
    base = Path(home.hosts[0].home, "kuiper")
    assert len(list((base / "code").iterdir())) == len(list((base / "agents").iterdir())) == 1
    for name in names:
        assert wait_over(name) == 0
        assert {process["state"] for process in status(name)["processes"]} == {"SUCCEEDED"}
        assert manager("collect", name).returncode == 0
    one, two = (Path(status(name)["run_dir"]) for name in names)
    assert trajectory(one) == trajectory(two)

    found = json.loads(manager("clean", *names, "--dry-run", "--json").stdout)
    assert len(found["runs"]) == 2 and [Path(code["folder"]).parent for code in found["code"]] == [base / "code", tmp_path / "logs" / ".code"]
    there = sum(path.lstat().st_size for path in (base / "runs").rglob("*") if path.is_file())
    here = sum(path.lstat().st_size for run in (one, two) for path in run.rglob("*") if path.is_file())
    assert sum(run["bytes"] for run in found["runs"]) == there + here
    ends = at_once(*[["clean", *names, "--yes"]] * 2)
    assert sorted(code for code, _, _ in ends) in ([0, 0], [0, 102]), ends  # The slower one may no longer find the jobs.
    left = json.loads(manager("clean", "--older-than", "0s", "--yes", "--json").stdout)
    assert left["runs"] == left["code"] == left["failures"] == []
    assert not list((base / "code").iterdir()) and not list((base / "runs").glob("*/*"))
