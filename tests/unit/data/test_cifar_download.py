"""CIFAR comes from the mirror if that has the published archive, and otherwise from the publisher."""

import hashlib
import io
import pickle
import tarfile
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import numpy as np
import pytest

from kuiper.data.datasets import download
from kuiper.data.datasets.cifar import cifar10
from kuiper.errors import SpecError
from kuiper.models._torchvision import import_torchvision

BATCH = pickle.dumps({"data": np.zeros((1, 3072), np.uint8), "labels": [0], "names": ["cat"]})


class Handler(BaseHTTPRequestHandler):
    def do_HEAD(self):
        self.source = self.path.split("/")[1]
        self.server.asked[self.source] = True
        self.send_response(200 if self.server.files.get(self.source) else 404)
        self.end_headers()

    def do_GET(self):
        self.do_HEAD()
        self.wfile.write(self.server.files.get(self.source, b""))


@pytest.fixture
def server(monkeypatch):
    source, packed, md5 = import_torchvision().datasets.CIFAR10, io.BytesIO(), hashlib.md5(BATCH).hexdigest()
    with tarfile.open(fileobj=packed, mode="w:gz") as archive:
        member = tarfile.TarInfo(f"{source.base_folder}/batch")
        member.size = len(BATCH)
        archive.addfile(member, io.BytesIO(BATCH))
    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        server.url, server.asked = f"http://127.0.0.1:{server.server_port}", {}
        server.files = dict.fromkeys(("mirror", "publisher", "own"), packed.getvalue())
        published = {"url": f"{server.url}/publisher/{source.filename}", "tgz_md5": hashlib.md5(packed.getvalue()).hexdigest(),
                     "train_list": [["batch", md5]], "test_list": [], "meta": {"filename": "batch", "key": "names", "md5": md5}}
        for name, value in published.items():
            monkeypatch.setattr(source, name, value)
        monkeypatch.setattr(download, "CIFAR_MIRROR", f"{server.url}/mirror")
        monkeypatch.setenv("no_proxy", "127.0.0.1")
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.mark.parametrize("change, asked", [
    ({}, ["mirror"]), ({"mirror": b""}, ["mirror", "publisher"]), ({"mirror": b"another file"}, ["mirror", "publisher"]), ({}, ["own"]),
])
def test_order_of_sources(server, change, asked, tmp_path):
    server.files |= change
    folder = download.download_dataset("cifar10", tmp_path, f"{server.url}/own" if asked == ["own"] else None)
    assert (folder / "batch").read_bytes() == BATCH and list(server.asked) == asked


def test_nothing_remains_if_both_fail(server, tmp_path):
    server.files = {"mirror": b"another file"}
    with pytest.raises(SpecError, match="could not be fetched"):
        cifar10(1, root=str(tmp_path), download=True)
    assert list(tmp_path.iterdir()) == []
