"""Commands fetch new evaluations, or say where their copy ends. Folders stand in for hosts; the agent is real."""

import json
import shutil
from pathlib import Path

import pytest
import yaml

import kuiper
from kuiper.agent.folders import write_end
from kuiper.cluster.runs import ledger, watch
from kuiper.cluster.runs.active import is_left_over
from kuiper.cluster.runs.description import describe, parse
from kuiper.cluster.runs.ledger import Job
from kuiper.record import Recorder
from kuiper.results.caveats import CaveatWarning
from tests.support.commands import called
from tests.support.folder_hosts import Reachable, folders_as_hosts, job_on  # noqa: F401
from tests.support.run_dirs import HEADER, config

ENDS = {"SUCCEEDED": ("finished", 0), "STOPPED": ("stopped", 143), "FAILED": ("failed", 1)}
RUN_ID = "20260101-000000-abcd"


def outdated(folder: Path, monkeypatch: pytest.MonkeyPatch, state: str) -> Job:
    """Return a job whose copy has 31% at step 10, while its host has 91.5% at step 20."""
    monkeypatch.chdir(folder)
    job = job_on(folder, ["a"])
    job.paths.config.write_text(yaml.safe_dump(config()))
    there = job.at(job.processes[0]).folder
    with Recorder(there, "ps", HEADER) as recorder:
        recorder.evaluation(10, 1.0, 1.0, top_1=31.0)
        assert called(monkeypatch, "status", "job", "-q") == 0
        recorder.evaluation(20, 2.0, 1.0, top_1=91.5)
    if state in ENDS:
        for name in ("agent.lock", "proc.json"):
            (there / name).unlink()
        write_end(str(there), *ENDS[state], attempts=1, started=1.0)
        watch.observe([job])
    return job


@pytest.mark.parametrize("state", ["RUNNING", *ENDS])
def test_load_fetches_or_says_where_the_copy_ends(state: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    job = outdated(tmp_path, monkeypatch, state)
    (gone := tmp_path / "a" / "gone").touch()
    for key in ("job", job.run_dir):
        with pytest.warns(CaveatWarning, match="ends at step 10: a does not answer"):
            [run] = kuiper.load(key)
        assert run.values == (31.0,) and run.state != "SUCCEEDED"
    gone.unlink()
    [run] = kuiper.load("job")
    assert (run.values, run.state, run.caveats) == ((31.0, 91.5), state, {})


@pytest.mark.parametrize("command", ["status", "stop", "wait", "plot", "report --format csv"])
def test_a_command_completes_the_copy_which_then_needs_no_host(command: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    outdated(tmp_path, monkeypatch, "STOPPED")
    assert called(monkeypatch, *command.split(), "job") == (103 if command == "wait" else 0)
    monkeypatch.setattr(Reachable, "run", lambda *_: pytest.fail("a host was asked"))
    assert kuiper.load("job")[0].values == (31.0, 91.5)


def test_a_purge_is_called_a_purge(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    outdated(tmp_path, monkeypatch, "RUNNING")
    shutil.rmtree(tmp_path / "a" / "job")
    called(monkeypatch, "status", "job")
    out, err = capsys.readouterr()
    assert "gone from a" in out and "31.00%" in out and "nothing ran" not in out and "ends at step 10" in err


@pytest.mark.parametrize("command", ["status", "collect"])
def test_a_host_cannot_replace_the_submitters_records(command: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    job = outdated(tmp_path, monkeypatch, "RUNNING")
    for name in ("setup.json", "watcher.json", "environment.json"):
        Path(job.host_runs[0].run_dir, name).write_text("{}")
    assert called(monkeypatch, command, "job") == 0
    assert {path.name for path in job.run_dir.glob("*.json")} == {"job.json", "environment.json"}


@pytest.mark.parametrize(("path", "change"), [
    (f"../{RUN_ID}", {}), (f"/tmp/{RUN_ID}", {}), (f"{RUN_ID}/..", {}), (RUN_ID, {"processes": {"ps": "a", "../worker_1": "a"}}),
    (RUN_ID, {"processes": {}}), (RUN_ID, {"processes": ["ps"]}), (RUN_ID, {"grace": "1; true"}), (RUN_ID, {"submitter": None}),
])
def test_a_malformed_description_is_ignored(path: str, change: dict[str, object], tmp_path: Path) -> None:
    entry = {"about": json.loads(describe(job_on(tmp_path, ["a"]), {})), "config": "", "open": True}
    assert parse("job", f"seed=1/{RUN_ID}+2", entry).job_name == "job/seed=1"
    assert parse("job", path, entry | {"about": entry["about"] | change}) is None


def test_a_job_that_an_earlier_release_left_at_the_submit_limit_is_recognized(tmp_path: Path) -> None:
    job = job_on(tmp_path, ["a"])
    ledger.update([job], failure="not submitted: the limit is 2")
    record = json.loads(job.paths.job.read_text())
    job.paths.job.write_text(json.dumps({key: value for key, value in record.items() if key != "submit_limit"}))
    assert not is_left_over(job) and ledger.load(job.run_dir).submit_limit == "the limit is 2"
