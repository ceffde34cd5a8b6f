"""Fingerprints of data files: stored ones keep their values, and hosts are compared by content."""

import gzip
import itertools
import math
import os
from pathlib import Path

import pytest

from kuiper.agent import copies, fingerprint, inputs
from kuiper.data.cache import file_state


def write(folder: Path, files: dict[str, bytes]) -> None:
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content)
        os.utime(folder / name, (1, 1))


def content_digest(folder: Path) -> str:
    return fingerprint.content_digest(fingerprint.dataset_files(str(folder), "", (), math.inf), math.inf)


def test_stored_fingerprints_keep_their_values(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The expected values come from the separate implementations that wrote existing records, copies and caches."""
    monkeypatch.chdir(tmp_path)
    write(Path("set"), {
        "labels.csv": b"a,1\n", "cat/1.png": b"one", "cat/.hidden": b"h", "logs/.code/x": b"", "logs/y": b"y",
        "a.gz": b"z", "__pycache__/m": b"", "large.bin": bytes((1 << 24) + 1)})
    for link, target in {"twin": "cat", "cat/loop": "..", "dangling": "none"}.items():
        Path("set", link).symlink_to(target)

    assert inputs.fingerprint({"path": "set", "below": []}, "") == {
        "name": "set", "digest": "1590b17515eb8d61cffc", "modified": 1.0}
    assert inputs.fingerprint({"path": "set", "below": ["labels.csv", "cat/*"]}, "")["digest"] == "148afe0e8eec4a17525c"
    assert fingerprint.versions_digest(fingerprint.versions("set")) == (
        "f7c27aedf42315a4616965c808ce7ec2cfcb58758df46399d48457dd3529abe8")
    assert fingerprint.block_hashes("set/cat/1.png") == ["7692c3ad3540bb803c020b3aee66cd88"]
    assert copies.partial_name("a", [1, 2]) == "0bf464f8d802f582b1db93d36b84e42d"
    assert file_state(["set/labels.csv", Path("set/cat/1.png")]) == (
        "b99102789c5f7b768234fa3125f48d03", "edf020fb11f91d04b3f55f8bf39fdc6a")


def test_only_samples_count_between_hosts(tmp_path: Path) -> None:
    """Links, compression and what file managers leave make no difference; a sample does, and so does its absence."""
    root = tmp_path / "set"
    write(root, {"cat/1.png": b"one"})
    first = content_digest(root)
    (root / "cat").rename(tmp_path / "cats")
    (root / "cat").symlink_to(tmp_path / "cats")
    (tmp_path / "cats" / "again").symlink_to(root)  # a cycle
    write(root, {".DS_Store": b"", "Thumbs.db": b"", "__MACOSX/1.png": b"", "cat/1.png.gz": gzip.compress(b"one")})
    assert content_digest(root) == first
    (root / "cat/1.png").unlink()
    assert content_digest(root) == first
    write(root, {"cat/2.png": b"two"})
    assert content_digest(root) != first
    (root / "cat/2.png").unlink()
    assert content_digest(root) == first


def test_a_folder_of_a_data_set_counts_once_however_many_links_lead_to_it(tmp_path: Path) -> None:
    """Folders that link to each other would otherwise be listed once for each of a factorial number of paths."""
    write(tmp_path, {f"{name}/1.png": b"" for name in "abc"})
    for name, other in itertools.permutations("abc", 2):
        (tmp_path / name / other).symlink_to(tmp_path / other)
    files = fingerprint.dataset_files(str(tmp_path), "", (), math.inf)
    assert sorted(Path(file.path).resolve().parent.name for file in files) == ["a", "b", "c"]


@pytest.mark.parametrize(("beside", "suffixes"), [("train/1.png", ()), ("train", (".gz",))])
def test_only_a_file_that_is_read_replaces_its_gzip_file(tmp_path: Path, beside: str, suffixes: tuple[str, ...]) -> None:
    write(tmp_path, {"train.gz": b"", beside: b""})
    files = fingerprint.dataset_files(str(tmp_path), "", suffixes, math.inf)
    assert str(tmp_path / "train.gz") in [file.path for file in files]


def test_a_walk_ends_at_its_deadline(tmp_path: Path) -> None:
    with pytest.raises(fingerprint.Late):
        fingerprint.dataset_files(str(tmp_path), "", (), 0)


def test_files_that_look_like_archives_by_chance_count_by_content(tmp_path: Path) -> None:
    write(tmp_path, {"a/1.png": b"pixels PK\5\6" + b"\1" * 40, "b/1.png": b"Pixels PK\5\6" + b"\1" * 40})
    assert content_digest(tmp_path / "a") != content_digest(tmp_path / "b")
