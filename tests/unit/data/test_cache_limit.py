"""The size limit of the dataset cache."""

import os
import shutil
from pathlib import Path

import numpy as np
import pytest

from kuiper.data.cache import Entry, cached
from kuiper.errors import SpecError


@pytest.fixture(autouse=True)
def cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KUIPER_CACHE", str(tmp_path))
    monkeypatch.setenv("KUIPER_CACHE_LIMIT", "250kB")


def use(name: str, size: int = 100_000) -> Entry:
    return cached([name], "0a", lambda entry: entry.append(name, np.ones(size, np.uint8)))


def kept(folder: Path) -> set[str]:
    return {path.name for path in folder.glob("*/0a/?")}


def test_the_least_recently_used_entry_goes_first(tmp_path: Path) -> None:
    for time, name in enumerate("ab"):
        use(name)
        os.utime(next(tmp_path.glob(f"*/0a/{name}")).parent, (time, time))
    use("a")
    use("c")
    assert kept(tmp_path) == {"a", "c"}


@pytest.mark.parametrize("is_whole", [True, False])
def test_an_entry_that_another_host_has_finished_meanwhile_stays_if_it_is_whole(tmp_path: Path, is_whole: bool) -> None:
    """The locks of some network file systems do not reach other hosts."""
    use("a")
    [folder] = tmp_path.glob("*/0a")
    theirs = Path(shutil.move(folder, tmp_path / "theirs"))
    if not is_whole:
        (theirs / "a").unlink()
    (theirs / "mark").touch()

    def build(entry: Entry) -> None:
        entry.append("a", np.ones(100_000, np.uint8))
        theirs.rename(folder)

    assert cached(["a"], "0a", build)["a"].sum() == 100_000
    assert (folder / "mark").exists() == is_whole and (folder / "a").exists()


def test_an_entry_stays_while_any_view_of_it_is_in_use(tmp_path: Path) -> None:
    view = use("a")["a"][:10]
    use("b")
    use("c", 300_000)
    assert kept(tmp_path) == {"a", "c"} and view.sum() == 10
    del view
    use("d")
    assert kept(tmp_path) == {"d"}


def test_other_files_in_the_folder_are_left_alone(tmp_path: Path) -> None:
    own = tmp_path / "v1-results" / "abc" / "table"
    own.parent.mkdir(parents=True)
    own.write_bytes(bytes(300_000))
    use("a")
    assert own.exists()


def test_the_limit_can_be_turned_off_and_must_be_a_size(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KUIPER_CACHE_LIMIT", "none")
    for name in "abc":
        use(name)
    assert kept(tmp_path) == set("abc")
    monkeypatch.setenv("KUIPER_CACHE_LIMIT", "50")
    with pytest.raises(SpecError, match="KUIPER_CACHE_LIMIT is '50'"):
        use("a")
