"""The spec's `data`, and its copies on hosts, without ssh."""

import os
import random
from pathlib import Path, PurePath

import pytest

from kuiper.agent.fingerprint import BLOCK
from kuiper.cluster.hosts.connect import LocalHost
from kuiper.cluster.hosts.parallel import Session
from kuiper.cluster.prepare import data as copying
from kuiper.cluster.prepare.code import snapshot_of
from kuiper.cluster.prepare.data import Source, compare, copy, sources_of
from kuiper.cluster.progress import silent
from kuiper.config.load import load
from kuiper.errors import HostError, SpecError, Unreachable
from tests.support.provision import spec_of, write


def test_data_paths_follow_the_home_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "project").mkdir()
    spec = spec_of(tmp_path / "project", data=["images/", "$HOME/a", "~/a/b", "/scratch/$USER/c"])
    assert spec.data == ("~/project/images", "~/a", "/scratch/$USER/c")
    with pytest.raises(SpecError, match="names ~/a, and there is no"):
        sources_of(spec, {"node1"})


def test_large_data_that_a_module_names_is_not_code(tmp_path: Path) -> None:
    write(tmp_path, {"mine.py": b"FILE = 'train.npy'", "points/train.npy": b""})
    os.truncate(tmp_path / "points/train.npy", 60 << 20)
    assert "spec/points/train.npy" not in snapshot_of(spec_of(tmp_path, allow=["mine"])).contents
    names = snapshot_of(spec_of(tmp_path, allow=["mine"], data=["points"])).contents
    assert [name for name in names if name.startswith("spec/")] == ["spec/mine.py"]


def test_a_folder_of_inherited_files_may_still_be_called_data(tmp_path: Path) -> None:
    (tmp_path / "data").mkdir()
    for name in ("small", "large"):
        (tmp_path / "data" / f"{name}.yml").write_text(f"job_conf: {{batch_size: {len(name) + ord(name[0])}}}")
    assert spec_of(tmp_path, defaults=[{"data": "small"}, "_self_"]).job_conf["batch_size"] == 120
    assert load(tmp_path / "conf.yml", arguments=["data=large"]).job_conf["batch_size"] == 113


class Link(LocalHost):
    """This machine behind a link that counts the bytes of files, and breaks after some of them."""

    def __init__(self, files: int = 1000) -> None:
        super().__init__("node1")
        self.left, self.bytes = files, 0

    def put(self, data: bytes | Path, path: PurePath, mode: int = 0o644) -> None:
        if not self.left:
            raise Unreachable("node1: the connection was lost")
        self.left, self.bytes = self.left - 1, self.bytes + len(data)
        super().put(data, path, mode)


def source_of(folder: Path, path: str = "here") -> Source:
    [source] = sources_of(spec_of(folder, data=[str(folder / path)]), {"node1"})
    source.root = str(folder / "there")
    return source


def contents(folder: Path) -> dict[str, bytes | None]:
    paths = (path for path in folder.rglob("*") if path.name != ".kuiper-copy")
    return {str(path.relative_to(folder)): path.read_bytes() if path.is_file() else None for path in paths}


def test_a_copy_resumes_and_sends_only_what_changed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(copying, "PACK_BYTES", BLOCK)
    here, there, large = tmp_path / "here", tmp_path / "there", random.Random(0).randbytes(3 * BLOCK + 5)
    write(here, {"big": large, "cat/it's $(a) \n\udcff.png": b"1", "dog/-b": b"2", "empty": b""})
    with pytest.raises(Unreachable):
        copy(Link(2), source_of(tmp_path), Session(silent))
    assert not (there / "big").exists()
    copy(link := Link(), source_of(tmp_path), Session(silent))
    assert contents(there) == contents(here) and BLOCK < link.bytes < BLOCK + 2000
    assert copy(Link(0), source_of(tmp_path), Session(silent)) == "up to date"

    write(here, {"big": large[:BLOCK] + b"x" + large[BLOCK + 1 : -5], "empty": b""})
    (here / "dog/-b").unlink()
    (here / "dog").rmdir()
    write(there, {"theirs": b"kept"})
    assert compare(Link(0), source_of(tmp_path)).files == 2
    copy(link := Link(), source_of(tmp_path), Session(silent))
    assert contents(there) == {**contents(here), "theirs": b"kept"} and BLOCK < link.bytes < BLOCK + 2000


def test_a_hosts_own_files_are_neither_sent_again_nor_overwritten(tmp_path: Path) -> None:
    write(tmp_path, {"here/a": b"1" * 9000, "there/a": b"2" * 9000, "here/other": b""})
    os.utime(tmp_path / "there/a", (0, 0))
    with pytest.raises(HostError, match="there/a differs from this machine's"):
        copy(Link(), source_of(tmp_path, "here/a"), Session(silent))
    assert contents(tmp_path / "there") == {"a": b"2" * 9000}
    write(tmp_path, {"there/a": b"1" * 9000})
    assert copy(link := Link(), source_of(tmp_path, "here/a"), Session(silent)) == "up to date" and link.bytes < 500
    assert contents(tmp_path / "there") == {"a": b"1" * 9000}


def test_an_equal_folder_that_cannot_be_written_to_is_up_to_date(tmp_path: Path) -> None:
    write(tmp_path, {"here/a": b"1", "there/a": b"1"})
    os.utime(tmp_path / "there/a", (0, 0))
    (tmp_path / "there/.kuiper-copy").symlink_to("/nowhere/journal")  # root may write to any folder
    assert copy(Link(), source_of(tmp_path), Session(silent)) == "up to date"


def test_a_file_that_changes_during_the_copy_is_an_error(tmp_path: Path) -> None:
    write(tmp_path, {"here/a": b"1"})
    source = source_of(tmp_path)
    write(tmp_path, {"here/a": b"22"})
    with pytest.raises(SpecError, match="changed while it was copied"):
        copy(Link(), source, Session(silent))
    assert not (tmp_path / "there/a").exists()
