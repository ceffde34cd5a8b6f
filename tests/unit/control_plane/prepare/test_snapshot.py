"""A snapshot is in its place whole or not at all, however many bring it there at once."""

import importlib.util
import io
import os
import py_compile
import shutil
import subprocess
import sys
import tarfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from pathlib import Path, PurePosixPath

import pytest

from kuiper.cluster.hosts.connect import LocalHost
from kuiper.cluster.prepare.code import ENTRY, Snapshot, _copy_bytecode, is_whole, pack, refresh
from kuiper.errors import HostError, KuiperError
from kuiper.identity.code_digest import contents_of, digest_of

Bring = Callable[[Snapshot, Path], None]
WAYS: dict[str, Bring] = {
    "here": lambda snapshot, folder: snapshot.install_here(folder),
    "to a host": lambda snapshot, folder: snapshot.install(LocalHost(), PurePosixPath(folder)),
}


@pytest.mark.parametrize("bring", WAYS.values(), ids=WAYS.keys())
def test_many_at_once(bring: Bring, tmp_path: Path) -> None:
    """As hosts that share a folder do, or submits of one moment. What is there already is as good."""
    snapshot = pack()
    folder = tmp_path / "code" / snapshot.digest
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda _: bring(snapshot, folder), range(8)))
    assert [path.name for path in folder.parent.iterdir()] == [snapshot.digest]
    assert is_whole(folder, snapshot.digest) and digest_of(contents_of(folder)) == snapshot.digest
    bring(snapshot, folder)
    assert {path.stat().st_mode & 0o777 for path in folder.rglob("*.py")} == {0o444}


@pytest.mark.parametrize("bring", WAYS.values(), ids=WAYS.keys())
def test_where_it_cannot_be(bring: Bring, tmp_path: Path) -> None:
    snapshot = pack()
    (tmp_path / "code").touch()
    with pytest.raises((KuiperError, HostError), match="code"):
        bring(snapshot, tmp_path / "code" / snapshot.digest)
    assert [path.name for path in tmp_path.iterdir()] == ["code"]


@pytest.mark.parametrize("bring", WAYS.values(), ids=WAYS.keys())
def test_an_edit_shares_the_other_files_and_survives_their_snapshot(bring: Bring, tmp_path: Path) -> None:
    package = pack()
    old, new = (replace(package, contents={**package.contents, "spec/mine.py": text}) for text in (b"a = 1", b"a = 2"))
    first, second = (tmp_path / "code" / one.digest for one in (old, new))
    bring(old, first)
    (first / ENTRY).chmod(0o644)
    (first / ENTRY).write_bytes(b"damaged")
    sent = bring(new, second)
    assert sent is None or sent < 100_000
    assert [name for name in new.contents if not (second / name).samefile(first / name)] == [str(ENTRY), "spec/mine.py"]
    added = [path for path in second.rglob("*") if path.is_dir() or path.stat().st_nlink == 1]
    assert sum(path.lstat().st_blocks for path in added) * 512 < 1_000_000
    shutil.rmtree(first)
    assert is_whole(second, new.digest)


def test_what_a_crash_left_is_made_again(tmp_path: Path) -> None:
    snapshot = pack()
    folder = tmp_path / snapshot.digest
    snapshot.install_here(folder)
    (folder / ENTRY).chmod(0o644)
    (folder / ENTRY).write_bytes(b"")
    assert not is_whole(folder, snapshot.digest)
    snapshot.install_here(folder)
    assert is_whole(folder, snapshot.digest) and len(list(tmp_path.glob(f"*{snapshot.digest}*"))) == 1


@pytest.mark.quick
def test_a_submit_keeps_the_copy_that_another_has_finished_meanwhile(tmp_path: Path) -> None:
    """The other's job may already work in that folder."""
    snapshot, seen = pack(), []

    class Overtaken(Snapshot):
        def _write(self, made: Path) -> None:
            snapshot.install_here(folder)
            seen.append(os.open(folder, os.O_RDONLY))
            super()._write(made)

    folder = tmp_path / snapshot.digest
    Overtaken(snapshot.contents).install_here(folder)
    assert os.path.samestat(os.fstat(seen[0]), folder.stat()) and is_whole(folder, snapshot.digest)
    os.close(seen[0])


def test_what_is_compiled_is_shared_between_snapshots(tmp_path: Path) -> None:
    """Bytecode is shared only as far as it belongs to the files."""
    old = pack()
    new = replace(old, contents={**old.contents, "kuiper/run.py": b"print('another')\n"})
    folders = [tmp_path / one.digest for one in (old, new)]
    for one, folder in zip((old, new), folders, strict=True):
        one.install_here(folder)
    said = subprocess.run([sys.executable, "-m", "kuiper.run"], cwd=folders[1], capture_output=True, text=True,
                          env={"PYTHONPATH": str(folders[1]), "PYTHONSAFEPATH": "1"})
    assert said.stdout == "another\n", said.stderr


def test_bytecode_comes_along_only_if_it_is_of_these_bytes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "pycache_prefix", None)
    source, copy = tmp_path / "live.py", tmp_path / "snapshot" / "live.py"
    source.write_bytes(b"value = 1\n")
    copy.parent.mkdir()
    copy.write_bytes(b"value = 1\n")

    def brought() -> bool:
        place = Path(importlib.util.cache_from_source(str(copy)))
        place.unlink(missing_ok=True)
        with suppress(FileNotFoundError):
            _copy_bytecode(source, copy, copy.read_bytes())
        return place.exists()

    assert not brought()
    py_compile.compile(str(source))
    assert not brought()  # an edit in the same second would not show
    os.utime(source, (1e9, 1e9))
    assert not brought()
    py_compile.compile(str(source))
    assert brought()
    said = subprocess.run([sys.executable, "-v", "-c", "import live"], cwd=copy.parent, capture_output=True, text=True)
    assert f"code object from '{Path(importlib.util.cache_from_source(str(copy)))}'" in said.stderr
    source.write_bytes(b"value = 2\n")
    os.utime(source, (1e9, 1e9))
    assert not brought()


def test_hosts_that_lack_the_same_files_share_one_archive() -> None:
    snapshot = Snapshot({"a.py": b"a", "b.py": b"b"})
    first, second, smaller = (snapshot.archive(names) for names in (["a.py", "b.py"], ["b.py", "a.py"], ["b.py"]))
    assert first is second
    with tarfile.open(fileobj=io.BytesIO(smaller)) as archive:
        assert [name for name in archive.getnames() if name.endswith(".py")] == ["b.py"]


@pytest.mark.parametrize("bring", WAYS.values(), ids=WAYS.keys())
def test_files_in_use_are_young_and_their_bytecode_stays_valid(bring: Bring, tmp_path: Path) -> None:
    old, new = (Snapshot({"kuiper/a.py": b"", "same.py": b"value = 1", "mine.py": text}) for text in (b"a = 1", b"a = 2"))
    first, second, began = tmp_path / old.digest, tmp_path / new.digest, time.time() - 2
    bring(old, first)
    assert all(path.stat().st_mtime > began for path in first.rglob("*.*"))
    for snapshot, folder in ((old, first), (new, second)):
        os.utime(first / "same.py", (0, 0))  # as release 0.6.0 has left it
        py_compile.compile(str(first / "same.py"), str(first / f"__pycache__/same.{sys.implementation.cache_tag}.pyc"))
        bring(snapshot, folder)
        assert all(path.stat().st_mtime > began and path.stat().st_atime > began for path in folder.rglob("*.py"))
        said = subprocess.run([sys.executable, "-ESv", "-c", "import same"], cwd=folder, capture_output=True, text=True)
        assert f"code object from '{folder}/__pycache__/same." in said.stderr


@pytest.mark.parametrize("purged", ["*.*", "a.py", "files.json"])
@pytest.mark.parametrize("bring", WAYS.values(), ids=WAYS.keys())
def test_a_purged_copy_is_noticed_and_repaired(bring: Bring, purged: str, tmp_path: Path) -> None:
    snapshot = Snapshot({"kuiper/run.py": b"run", "kuiper/below/a.py": b"a"})
    folder = tmp_path / snapshot.digest
    bring(snapshot, folder)
    for path in list(folder.rglob(purged)):
        path.unlink()
    assert refresh(LocalHost(), folder)
    bring(snapshot, folder)
    assert is_whole(folder, snapshot.digest)
