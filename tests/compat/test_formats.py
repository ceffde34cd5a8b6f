"""Every stored file has a format version, and a file of a newer kuiper is refused with that reason."""

import json
import pickle
from pathlib import Path
from typing import Any

import pytest

import kuiper
from kuiper.cluster.launchers import choice
from kuiper.cluster.restart.earlier_run import read_orders, record_of
from kuiper.cluster.runs import ledger
from kuiper.compat.formats import VERSIONS
from kuiper.config.artifact_manifest import edited_files
from kuiper.data.preprocessing import read_preprocessing
from kuiper.errors import NewerFormat, SpecError
from kuiper.record.checkpoints import CheckpointManager
from kuiper.record.data import read_data
from kuiper.record.labels import read_labels
from kuiper.run import read_config
from kuiper.runtime.process import Process


@pytest.fixture
def version() -> str:
    """Any stored run will do. As a parameter, the release would decide whether CI runs these tests."""
    return "0.2.0"
READERS = {
    "agent.json": ("logs/finished/*/ps", lambda path: read_orders(*ledger.find("finished"))),
    "checkpoint": ("logs/federated/*/ps", lambda path: CheckpointManager(path).undamaged()),
    "code.json": ("logs/finished/*", lambda path: record_of(*ledger.find("finished"))),
    "config.yaml": ("logs/finished/*", lambda path: kuiper.load("finished")),
    "data.json": ("logs/finished/*", read_data),
    "environment.json": ("logs/finished/*", lambda path: kuiper.load("finished")),
    "job.json": ("logs/finished/*", lambda path: ledger.find("finished")),
    "kuiper-artifact.json": ("specs", lambda path: edited_files(path.parent, path.parent)),
    "labels.json": ("logs/finished/*/ps", read_labels),
    "launchers.json": ("state/kuiper", lambda path: choice._known()),
    "metrics.jsonl": ("logs/finished/*/ps", lambda path: kuiper.load("finished").steps()),
    "model.json": ("logs/finished/*/ps", lambda path: kuiper.load("finished").model()),
    "preprocessing.json": ("logs/finished/*/ps", lambda path: read_preprocessing(path.with_name("model.safetensors"))),
    "registry.json": ("state/kuiper", lambda path: ledger.jobs()),
    "setup.json": ("logs/federated/*", lambda path: fork_is_refused_as_too_old()),
    "study.json": ("logs/study", lambda path: ledger.find("study")),
    "training_perf": ("logs/finished/*/ps", lambda path: kuiper.load("finished")),
}


def fork_is_refused_as_too_old() -> None:
    with pytest.raises(SpecError, match="submitted by a release before"):
        kuiper.fork("federated")


@pytest.mark.parametrize("name", VERSIONS)
def test_a_file_of_a_newer_kuiper_is_refused(name: str, home: Path) -> None:
    ledger.register(home / "logs")
    pattern, read = READERS[name]
    path, newer = next(home.glob(pattern)) / name, {"format": VERSIONS[name] + 1}
    read(path)
    if name == "checkpoint":
        (path / "8.checkpoint").write_bytes(b"kuiper\x02" + bytes([newer["format"]]))
    else:
        path.write_bytes(pickle.dumps(newer) if name == "training_perf" else json.dumps(newer).encode() + b"\n")
    with pytest.raises(NewerFormat, match=f"{name} was written by a newer kuiper"):
        read(path)


def test_a_newer_run_does_not_hide_the_others(home: Path, command: Any) -> None:
    before = {job["job_name"] for job in command("list --all")}
    next(home.glob("logs/finished/*/job.json")).write_text('{"format": 99}')
    assert {job["job_name"] for job in command("list --all")} == before - {"finished"}
    assert "written by a newer kuiper" in command.stderr


def test_a_new_run_writes_the_versions(home: Path) -> None:
    [job] = ledger.find("finished")
    process = Process(read_config(job.run_dir), job.run_dir, 0)
    with process.recorder:
        process.run()
    job.save()
    for name in ("job.json", "data.json", "environment.json", "ps/code.json", "ps/model.json", "ps/metrics.jsonl"):
        path = job.run_dir / name
        assert json.JSONDecoder().raw_decode(path.read_text())[0]["format"] == VERSIONS[path.name]
