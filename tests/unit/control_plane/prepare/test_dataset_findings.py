"""`submit` looks for the data set where its processes will, after the setup commands, before it starts anything."""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import yaml
from PIL import Image

from kuiper import registry
from kuiper.agent import inputs
from kuiper.cluster import submit
from kuiper.config.load import load
from kuiper.data.datasets.image_folder import IMAGES, image_folder
from kuiper.data.digest import digests
from kuiper.errors import HostError

CONF = {"algorithm": "parameter_server", "num_workers": 2, "model": "softmax", "steps": 1}


@pytest.mark.parametrize("simulate", [True, False], ids=["simulation", "processes"])
@pytest.mark.parametrize(("dataset", "home", "says"), [
    ("mnist", "none", "localhost: there is no {home}/data/MNIST/raw"),
    ({"npz": {"path": "$HOME/x.npz"}}, "none", "localhost: there is no {home}/x.npz"),
    ({"image_folder": {"root": "~/pictures"}}, "none", "localhost: there is no {home}/pictures/train"),
    ({"image_folder": {"root": "~"}}, "none", "localhost: there is no {home}/test"),
    ("mnist", "half", "localhost: there is no {home}/data/MNIST/raw/train-labels-idx1-ubyte"),
    ("cifar100", "half", "localhost: there is no {home}/data/cifar-100-python/test"),
    ("cifar10", "half", "localhost: there is no {home}/data/cifar-10-batches-py "
                        "or {home}/data/CIFAR10/cifar10_jpeg.npz"),
])
def test_nothing_is_started_without_its_data(
    dataset: Any, home: str, says: str, simulate: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("KUIPER_DATA", raising=False)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    for name in ("none/train/cat/1.png", "half/data/MNIST/raw/train-images-idx3-ubyte",
                 "half/data/cifar-100-python/train"):
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).touch()
    np.savez(tmp_path / "x.npz", x_train=np.eye(4))
    monkeypatch.setenv("HOME", str(tmp_path))  # which the commands say is another one
    setup = [f"export HOME={tmp_path / home} KUIPER_DATA={tmp_path / home}/data"]
    spec = {"job_name": "job", "log_path": str(tmp_path / "logs"), "ps_ip": "localhost",
            "worker_ips": ["localhost:1"], "setup_commands": setup, "job_conf": {**CONF, "dataset": dataset}}
    (tmp_path / "conf.yml").write_text(yaml.safe_dump(spec))
    with pytest.raises(HostError) as refused:
        submit.submit(load(tmp_path / "conf.yml", (), simulate), simulate)
    assert refused.value.message == says.format(home=tmp_path / home) and "copy it there" in refused.value.remedy
    assert not (tmp_path / "logs").exists()


def _looked(dataset: str, root: Path, capsys: pytest.CaptureFixture[str]) -> dict[str, Any]:
    conf = yaml.safe_load((registry.GROUPS / "dataset" / f"{dataset}.yaml").read_text())
    [files] = conf["_files_"].values()
    order = {"given": str(root), "files": files, "suffixes": conf.get("_suffixes_", []), "compare": True, "seconds": 60}
    assert inputs.datasets_command([json.dumps(order)]) == 0
    answer: dict[str, Any] = json.loads(capsys.readouterr().out)
    return answer


def _picture(path: Path, level: int) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    Image.new("L", (4, 4), level).save(path, "PNG")


ACCENTS = {"composed": "caf\u00e9", "decomposed": "cafe\u0301"}
CHANGES: dict[str, Callable[[Path], object]] = {
    "a note": lambda root: (root / "train/cat/README").write_text("x"),
    "a link to nowhere that is no image": lambda root: (root / "train/cat/notes").symlink_to("/none"),
    "packed": lambda root: (root / "train/cat/1.png.gz").write_text("x"),
    "beside the classes": lambda root: _picture(root / "train/cover.png", 1),
    "another folder": lambda root: _picture(root / "extra/cat/1.png", 1),
    "a class that is a link": lambda root: ((root / "test/cat").rename(root / "kept"),
                                            (root / "test/cat").symlink_to(root / "kept")),
    "the other spelling of a class": lambda root: (root / "train" / ACCENTS["composed"]).rename(
        root / "train" / ACCENTS["decomposed"]),
    "another test image": lambda root: _picture(root / "test/cat/1.png", 9),
    "another train image": lambda root: _picture(root / "train/zebra/1.png", 9),
    "one more test image": lambda root: _picture(root / "test/cat/2.png", 9),
    "one more, in a folder of a class": lambda root: _picture(root / "train/cat/more/2.PNG", 9),
}


@pytest.mark.parametrize("change", CHANGES)
def test_hosts_differ_where_training_does(change: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """The digest that `submit` compares changes exactly with the samples that the data set loads."""
    for index, name in enumerate((ACCENTS["composed"], "cat", "zebra")):
        _picture(tmp_path / "train" / name / "1.png", 60 * index)
        _picture(tmp_path / "test" / name / "1.png", 60 * index + 9 * (index > 0))
    before, loaded = _looked("image_folder", tmp_path, capsys), digests(image_folder(0, str(tmp_path), 4))
    CHANGES[change](tmp_path)
    after, then = _looked("image_folder", tmp_path, capsys), digests(image_folder(0, str(tmp_path), 4))
    assert before["digest"] and after["digest"] and before["place"] == str(tmp_path)
    assert (before["digest"] == after["digest"]) == (loaded == then)
    assert (before["digest"] != after["digest"]) == ("another t" in change or "one more" in change)


def test_a_class_without_an_image_is_found_before_the_start(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    _picture(tmp_path / "train/cat/1.png", 1)
    (tmp_path / "test/cat").mkdir(parents=True)
    assert _looked("image_folder", tmp_path, capsys)["unreadable"] == "test/cat has no file that the data set reads"


@pytest.mark.parametrize(("dataset", "idle", "read"), [
    ("mnist", "data/MNIST/raw/train-images-idx3-ubyte.gz", "MNIST/raw/t10k-labels-idx1-ubyte"),
    ("cifar10", "data/cifar-10-batches-py/readme.html", "cifar-10-batches-py/test_batch"),
    ("cifar100", "data/cifar-100-python/file.txt~", "cifar-100-python/test"),
    ("npz", "notes", "."),
])
def test_only_files_that_are_read_are_compared(
    dataset: str, idle: str, read: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    root = tmp_path / "data"
    [[entry, *_]] = yaml.safe_load((registry.GROUPS / "dataset" / f"{dataset}.yaml").read_text())["_files_"].values()
    for path in inputs.paths_of(entry):
        (root / path).parent.mkdir(parents=True, exist_ok=True)
        (root / path).write_text(path)
    first = _looked(dataset, root, capsys)["digest"]
    (tmp_path / idle).write_text("not read")
    assert first and _looked(dataset, root, capsys)["digest"] == first
    (root / read).write_text("another")
    assert _looked(dataset, root, capsys)["digest"] != first


def test_suffixes_are_those_of_the_data_set() -> None:
    conf = yaml.safe_load((registry.GROUPS / "dataset" / "image_folder.yaml").read_text())
    assert tuple(conf["_suffixes_"]) == IMAGES
