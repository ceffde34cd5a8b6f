"""Runs that a release stored open whole, and continue to the result that the release itself reached."""

import re
import shutil
from pathlib import Path
from typing import Any

import pytest
import torch

import kuiper
from kuiper.algorithms.federated import FedBuff
from kuiper.cluster.prepare import run_files
from kuiper.compat.configs import upgraded_config
from kuiper.data.datasets.synthetic import synthetic
from kuiper.run import read_config
from kuiper.runtime.process import Process
from tests.compat.make_runs import FINISHED, SINCE, releases_with
from tests.compat.stored import QUERIES, VERSIONS, expected, lost_keys
from tests.support import fork_server
from tests.support.releases import SIMULATED, assert_released_result

each_release = pytest.mark.parametrize("version", VERSIONS)
TODAY = kuiper.__version__


@pytest.mark.quick(rows=1)
@each_release
def test_runs_and_studies_are_found_by_name_with_their_results(version: str, command: Any) -> None:
    released = expected(version)["evaluations"]
    states = {job["job_name"]: job["state"] for job in command("list --all")}
    never_run = [name for name in states.keys() - released if name.startswith(("race/", "defence/"))]
    assert all(states.pop(name) == "STOPPED" for name in never_run)
    assert states == {name: "SUCCEEDED" if name.startswith(FINISHED) else "STOPPED" for name in released}
    for name, state in states.items():
        [run] = kuiper.load(name)
        held = 4 if name.startswith("asynchronous") else 3  # Stale clients reach the schedule's pause a round later.
        end = None if state == "SUCCEEDED" else held
        assert list(run.loss) == released[name]["loss"][:end]
        assert [one["top_1"] for one in run.evaluations] == released[name]["top_1: "][:end]
    assert kuiper.load("study").axes == {"seed": ["1", "2"]}
    assert list(kuiper.load("finished").steps()["step"]) == list(range(1, 9))
    for line in ("status study", "logs gossip", "show finished federated", "report study --format csv -o study.csv"):
        assert command(line)


@pytest.mark.parametrize("version", QUERIES)
@pytest.mark.parametrize("asks_hosts", [False, True])
def test_json_answers_keep_their_keys(version: str, asks_hosts: bool, command: Any, monkeypatch: Any) -> None:
    monkeypatch.setattr("sys.executable", str(fork_server.python()))  # for the processes of `check --build` and `plan`
    lines = [line for line in QUERIES[version] if line.startswith("doctor") == asks_hosts]
    upgraded = {line: line + " -o study.search.halving=null" * ("specs/search.yml" in line) for line in lines}
    lost = {line: lost_keys(version, line, command(upgraded[line], fails="nothing" in line)) for line in lines}
    assert {line: keys for line, keys in lost.items() if keys} == {}


@pytest.mark.parametrize("version", VERSIONS[1:])
def test_a_saved_model_has_the_loss_that_its_run_recorded(version: str, home: Path) -> None:
    data = synthetic(1, samples=200, test_samples=50, features=4, classes=3)
    loss = torch.nn.functional.cross_entropy(kuiper.load("finished").model()(data.test_x), data.test_y)
    assert loss.item() == pytest.approx(expected(version)["evaluations"]["finished"]["loss"][-1], rel=1e-5)


@each_release
def test_the_current_code_continues_a_released_checkpoint(version: str, home: Path, monkeypatch: Any) -> None:
    monkeypatch.syspath_prepend(home / "specs")
    monkeypatch.delattr(FedBuff, "_change")  # The released scores are from before stale updates shortened its step.
    later = [name for name in SINCE if name in expected(version)["evaluations"]]
    for name in SIMULATED + [name for name in later if not name.startswith((*FINISHED, "moved", "recover"))]:
        [run_dir] = (home / "logs" / name).iterdir()
        config = upgraded_config(read_config(run_dir)) if version == "0.1.0" else read_config(run_dir)
        process = Process(config, run_dir, 0, resume=True)
        with process.recorder:
            process.run()
        assert process.checkpoints.step == 4
        assert_released_result(version, run_dir)


def ran_code_of(run_dir: Path) -> str:
    """Return the version of the code that a run names. The package of 0.2.0 calls itself 0.1.0."""
    package = Path(read_config(run_dir)["job"]["spec_folder"]).parent / "kuiper"
    [version] = re.findall(r'^__version__ = "(.+)"', (package / "__init__.py").read_text(), re.MULTILINE)
    return "0.2.0" if version == "0.1.0" and (package / "warm.py").exists() else version


@pytest.mark.parametrize(("version", "code", "name"), [
    ("0.1.0", "0.1.0", "gossip"), pytest.param("0.1.0", TODAY, "gossip", id="0.1.0-today-gossip"), ("0.2.0", "0.2.0", "gossip"),
    ("0.2.0", "0.2.0", "tokenizer"), ("0.3.0", "0.3.0", "gossip"), ("0.3.0", "0.3.0", "personalised"),
    ("0.4.0", "0.4.0", "moved"), ("0.4.0", "0.4.0", "fork"), ("0.5.0", "0.5.0", "recover"), ("0.5.0", "0.5.0", "uploads"),
    ("0.6.0", "0.6.0", "recover"), ("0.6.0", "0.6.0", "server_class"), ("0.7.0", "0.7.0", "peer_update"),
    ("0.8.0", "0.8.0", "default_checkpoints"), ("0.9.0", "0.9.0", "kept_optimizer"), ("0.10.0", "0.10.0", "exchanges"),
    ("0.11.0", "0.11.0", "personal_samples"), ("0.12.0", "0.12.0", "byzantine"),
])
def test_resume_reaches_the_released_result(version: str, code: str, name: str, home: Path, command: Any) -> None:
    if code != version:
        (home / "checkout" / "kuiper" / "run.py").write_text("# upgraded in place")
    assert not lost_keys("0.2.0" if version == "0.1.0" else version, "resume", command(f"resume {name}"))
    command(f"wait {name}")
    [run_dir] = (home / "logs" / name).iterdir()
    assert '"event": "resumed"' in (run_dir / "ps" / "metrics.jsonl").read_text()
    assert ran_code_of(run_dir) == code
    assert_released_result(version, run_dir)


@pytest.mark.parametrize(("version", "code"), [
    ("0.1.0", "0.1.0"), pytest.param("0.1.0", TODAY, id="0.1.0-today"), ("0.2.0", "0.2.0"), ("0.3.0", "0.3.0"), ("0.4.0", "0.4.0"),
    ("0.5.0", "0.5.0"), ("0.6.0", "0.6.0"), ("0.7.0", "0.7.0"), ("0.8.0", "0.8.0"), ("0.9.0", "0.9.0"), ("0.10.0", "0.10.0"),
    ("0.11.0", "0.11.0"), ("0.12.0", "0.12.0")])
def test_retry_of_a_study_repeats_the_released_result(version: str, code: str, home: Path, command: Any) -> None:
    if code != version:
        shutil.rmtree(home / "checkout")
    study = "published" if version in releases_with("compared") else "study"  # It must have runs of its own.
    before = {run.folder: (run.folder / "config.yaml").read_bytes() for run in kuiper.load(study)}
    command(f"retry {study}")
    command(f"wait {study}")
    new = {run.folder for run in kuiper.load(study)} - before.keys()
    assert len(new) == 2 and before == {folder: (folder / "config.yaml").read_bytes() for folder in before}
    for run_dir in new:
        assert ran_code_of(run_dir) == code
        assert_released_result(version, run_dir)


@pytest.mark.parametrize("version", VERSIONS[1:])
def test_a_released_spec_gives_the_released_result(version: str, command: Any, monkeypatch: Any) -> None:
    monkeypatch.setattr("sys.executable", str(fork_server.python()))
    monkeypatch.setattr(run_files, "WARM", None)  # its jobs are forked from a warm process already
    for verb, argument in (("submit", "specs/finished.yml"), ("retry", "finished")):
        assert not lost_keys(version, verb, command(f"{verb} {argument}"))
        command("wait finished")
        command("status finished --watch")  # `retry` is refused until the last process has exited
        [run] = kuiper.load("finished")
        assert ran_code_of(run.folder) == TODAY
        assert_released_result(version, run.folder)
