"""From a fresh clone to a run: the data of shipped configs. All servers are local."""

import gzip
import hashlib
import json
import os
import pickle
import re
import shutil
import struct
import threading
from collections.abc import Iterator
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import numpy as np
import pytest
from typer.testing import CliRunner

from kuiper.cli.app import app
from kuiper.cli.check import check
from kuiper.data.datasets import download, shakespeare
from kuiper.models._torchvision import import_torchvision

ROOT = Path(__file__).parents[3]


@pytest.fixture
def url(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """Serve tmp_path; the data folder is tmp_path/data."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    monkeypatch.setenv("KUIPER_DATA", str(tmp_path / "data"))
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=tmp_path)) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def publish(name: str, content: bytes) -> tuple[str, str]:
    Path(name).write_bytes(content)
    return name, hashlib.md5(content).hexdigest()


@pytest.fixture
def mirror(url: str, monkeypatch: pytest.MonkeyPatch) -> str:
    """Serve tiny datasets in the published layouts, and expect their checksums."""
    datasets = import_torchvision().datasets
    idx = {"images-idx3": struct.pack(">4I", 0x803, 1, 28, 28) + bytes(784), "labels-idx1": struct.pack(">2IB", 0x801, 1, 7)}
    monkeypatch.setattr(datasets.MNIST, "resources", [
        publish(f"{part}-{kind}-ubyte.gz", gzip.compress(idx[kind])) for part in ("train", "t10k") for kind in idx])
    cifar = datasets.CIFAR10
    batch = pickle.dumps({"data": np.zeros((1, 3072), np.uint8), "labels": [0], "label_names": ["cat"]})
    os.mkdir(cifar.base_folder)
    _, md5 = publish(f"{cifar.base_folder}/batches.meta", batch)
    monkeypatch.setitem(cifar.meta, "md5", md5)
    for files in ("train_list", "test_list"):
        monkeypatch.setattr(cifar, files, [
            (name, publish(f"{cifar.base_folder}/{name}", batch)[1]) for name, _ in getattr(cifar, files)])
    archive = Path(shutil.make_archive("archive", "gztar", base_dir=cifar.base_folder))
    monkeypatch.setattr(cifar, "tgz_md5", publish(cifar.filename, archive.read_bytes())[1])
    monkeypatch.setattr(download, "BANKING77_MD5", dict(
        publish(name, b"text,category\nhello,a\nbye,b\n") for name in download.BANKING77_MD5))
    monkeypatch.setattr(shakespeare, "MD5", publish("input.txt", b"ROMEO:\nAy me!\n\n" * 5)[1])
    return url


@pytest.mark.parametrize("config", sorted(ROOT.glob("configs/*.yml")), ids=lambda path: path.name)
def test_a_shipped_config_needs_no_data_or_names_the_command_that_gets_it(
    config: Path, mirror: str, capsys: pytest.CaptureFixture[str]
) -> None:
    def problems() -> str:
        capsys.readouterr()
        check(config, ["setup_commands=[]", "log_path=logs"], simulate=True, as_json=True)
        found = json.loads(capsys.readouterr().out)["problems"]
        return "\n".join(str(one) for one in found if "not installed" not in one["message"])

    if named := re.search(r"manager\.py download (\w+)\s", "".join(config.read_text().splitlines(True)[:4])):
        assert f"download {named[1]}`" in problems()
        done = CliRunner().invoke(app, ["download", str(config), "--mirror", mirror, "--json"])
        assert [one["dataset"] for one in json.loads(done.stdout)] == [named[1]]
    assert not problems()


def test_a_download_is_verified_and_happens_once(mirror: str, tmp_path: Path) -> None:
    command = ["download", "banking77", "--root", "my data", "--mirror", mirror]
    good = Path("test.csv").read_bytes()
    Path("test.csv").write_text("<html>please log in</html>")
    assert "corrupted" in str(CliRunner().invoke(app, command).exception) and not os.listdir("my data")
    Path("test.csv").write_bytes(good)
    assert CliRunner().invoke(app, command).stdout == f"{tmp_path}/my data/banking77\n"
    os.remove("test.csv")
    assert CliRunner().invoke(app, command).exit_code == 0 and Path("my data/banking77/test.csv").read_bytes() == good


def test_no_message_installs_kuiper_by_name() -> None:
    """That name belongs to an unrelated package."""
    assert not [path for path in ROOT.glob("kuiper/**/*.py") if re.search(r"pip install \W?kuiper", path.read_text())]
