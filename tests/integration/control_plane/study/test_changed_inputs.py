"""A study reuses a run only while the files that it read are the same."""

import os
from pathlib import Path
from typing import Any

import pytest

import kuiper
from kuiper.agent import inputs
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.record.inputs import MIXED, recording_inputs
from tests.support.inputs import CONF, needs, write_data
from tests.support.jobs import write_spec
from tests.support.series import says


def test_a_study_never_mixes_runs_on_old_and_new_data(tmp_path: Path) -> None:
    data = tmp_path / "data.npz"
    conf = {**CONF, "dataset": {"npz": {"path": str(data)}}, "seed": [1]}
    spec = write_spec(tmp_path, "stale", conf, 0, mode="simulate")

    def accuracies(*options: str) -> list[float]:
        says("submit", str(spec), "--follow", *options)
        return [job["evaluation"]["top_1"] for job in says("wait", "stale")]

    write_data(data, 0)
    old = data.read_bytes()
    assert accuracies() == [0]
    [first] = kuiper.load("stale")
    write_data(data, 100)
    os.utime(data, (1, 1))  # as `mv` of an older file leaves it
    assert needs(spec, "--accept-code") == [("again", "data.npz (changed)")]
    assert accuracies("-o", "seed=[1,2]") == [100, 100]
    data.write_bytes(old)
    assert accuracies() == [0] and [run.folder for run in kuiper.load("stale")] == [first.folder]
    (first.folder / "ps" / "inputs.json").unlink()  # a run of version 0.2.0: only the file's age tells
    assert needs(spec) == [("again", "data.npz (changed)")]


def digests(conf: dict[str, Any]) -> list[str]:
    return [inputs.fingerprint(source, "")["digest"] for source in inputs.sources(conf).values()]


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize(("choice", "read", "unread"), [
    ({"dataset": "mnist"}, "data/MNIST/raw/t10k-labels-idx1-ubyte", "data/FashionMNIST/x"),
    ({"dataset": {"table": {"train": "a.csv", "test": "b.csv", "root": "~/d"}}}, "d/b.csv", "d/c.csv"),
    ({"dataset": {"table": {"train": "a.csv", "test": "~/b.csv"}}}, "b.csv", "data/c.csv"),
    ({"dataset": {"femnist": {"root": "~/d"}}}, "d/images/1.png", "d/.DS_Store"),
    ({"dataset": {"_target_": "mine.load", "root": "~/d"}}, "d/deep/x.bin", "d/logs/.code/x"),
    ({"dataset": {"_target_": "mine.load", "root": {"parts": ["/", "~/x.bin"]}}}, "x.bin", "y.bin"),
    ({"dataset": {"table": {"train": "a", "test": "b", "text": "t"}}, "model": {"pretrained": {"name": "~/m"}}},
     "m/model.safetensors", "n"),
    ({"partition": {"client_map": {"path": "$HOME/map.csv"}}}, "map.csv", "other.csv"),
    ({"devices": {"trace": {"path": "~/trace.pkl"}}}, "trace.pkl", "other.pkl"),
])
def test_the_content_of_each_file_that_a_job_names_counts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, choice: dict[str, Any], read: str, unread: str
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("KUIPER_DATA", str(tmp_path / "data"))

    def write(name: str, text: str, time: int) -> None:
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)
        os.utime(name, (time, time))

    write("mine.py", "def load(root): ...", 1)
    write(read, "a", 1)
    conf = compose(load({"job_name": "x", "mode": "simulate", "allow": ["mine"], "job_conf": CONF | choice}))["conf"]
    before = digests(conf)
    write(unread, "b", 1)
    write(read, "a", 2)
    assert digests(conf) == before
    write(read, "b", 1)
    assert digests(conf) != before


def test_many_samples_count_by_name_size_and_time_and_their_labels_by_content(tmp_path: Path) -> None:
    folder = tmp_path / "data"
    folder.mkdir()
    (folder / "loop").symlink_to(folder)
    for name in [*(f"{i:04}.png" for i in range(1100)), "labels.csv"]:
        (folder / name).write_text("a")
        os.utime(folder / name, (1, 1))
    seen = digests({"root": str(folder)})
    for name, text, time in (("labels.csv", "b", 1), ("1099.png", "b", 2), ("1099.png", "bb", 2), ("new.png", "", 1)):
        (folder / name).write_text(text)
        os.utime(folder / name, (time, time))
        seen += digests({"root": str(folder)})
    assert len(set(seen)) == 5


def test_a_download_is_recorded_and_a_change_before_a_resume_matches_nothing(tmp_path: Path) -> None:
    config: dict[str, Any] = {"processes": [{"host": "a"}], "conf": {"path": str(tmp_path / "x")}}
    with recording_inputs(config, 0, tmp_path):
        (tmp_path / "x").write_text("downloaded")
    assert digests(config["conf"])[0] in (tmp_path / "inputs.json").read_text()
    (tmp_path / "x").write_text("edited")
    with recording_inputs(config, 0, tmp_path):
        pass
    assert MIXED in (tmp_path / "inputs.json").read_text()
