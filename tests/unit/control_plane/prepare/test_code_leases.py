"""A copy of the code that a submit is about to run is not removed by a `clean` of that moment."""

import json
import os
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from kuiper.cluster.commands import clean
from kuiper.cluster.paths import code_folder
from kuiper.cluster.prepare.code import EXPIRES, Lease
from kuiper.cluster.runs import ledger
from kuiper.spec.address import Address
from kuiper.spec.hostnames import LOCAL

HERE = Address(LOCAL)


@pytest.fixture
def copy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A copy that no run needs, in a log_path on record."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    ledger.register(tmp_path / "logs")
    folder = code_folder(tmp_path / "logs") / "0123abcd"
    bring(folder)
    return folder


def bring(folder: Path) -> None:
    (folder / "kuiper").mkdir(parents=True)
    (folder / "kuiper" / "run.py").touch()


def found(copy: Path) -> list[str]:
    return sorted(Path(one.folder).name for one in clean.find_removable(0.0, copy.parent.parent).code)


def test_what_is_held_is_no_rubbish(copy: Path) -> None:
    """Nor is what is being sent meanwhile; it is old enough again once it was let go."""
    archive, other = copy.with_name(".0123abcd.host-1-2.tar.gz"), copy.with_name("4567")
    archive.touch()
    bring(other)
    with Lease() as lease:
        assert lease.acquire(HERE, copy) and not lease.acquire(HERE, copy.with_name("89ef"))
        assert found(copy) == ["4567"]
        assert clean.remove(clean.find_removable(0.0, copy.parent.parent)) == []
        assert copy.exists() and archive.exists() and not other.exists()
    assert found(copy) == [archive.name, copy.name]
    assert clean.remove(clean.find_removable(0.0, copy.parent.parent)) == [] and not list(copy.parent.iterdir())


def held(copy: Path, lease: Lease) -> None:
    assert lease.acquire(HERE, copy)


def used(copy: Path, lease: Lease) -> None:
    """By a run whose submit has let go of it already."""
    order = copy.parent.parent / "job" / "run" / "ps" / "agent.json"
    order.parent.mkdir(parents=True)
    order.write_text(json.dumps({"cwd": str(copy)}))


def brought_again(copy: Path, lease: Lease) -> None:
    assert not lease.acquire(HERE, copy)
    bring(copy)


@pytest.mark.parametrize(("submit", "moved"), [(held, False), (used, False), (used, True), (brought_again, True)],
                         ids=["held before it is moved", "used before", "used after", "brought again after"])
def test_a_submit_between_the_looks_of_a_clean(
    submit: Callable[[Path, Lease], None], moved: bool, copy: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`clean` has found nobody who needs the copy; then a submit takes it, before or after it was moved away."""
    removable, run = clean.find_removable(0.0, copy.parent.parent), clean._run
    with Lease() as lease:
        def interrupted(address: Address, *words: str) -> None:
            if words[2] == clean.ASIDE and not moved:
                submit(copy, lease)
            run(address, *words)
            if words[2] == clean.ASIDE and moved:
                submit(copy, lease)

        monkeypatch.setattr(clean, "_run", interrupted)
        assert len(removable.code) == 1 and clean.remove(removable) == []
        assert (copy / "kuiper" / "run.py").exists()
    assert list(copy.parent.iterdir()) == [copy]


def test_a_hold_of_a_killed_submit_is_void(copy: Path) -> None:
    left = copy.with_name(f".{copy.name}.host-1-2.held")
    left.touch()
    assert found(copy) == []
    os.utime(left, (time.time() - EXPIRES - 1,) * 2)
    assert found(copy) == [left.name, copy.name]
    assert clean.remove(clean.find_removable(0.0, copy.parent.parent)) == [] and not list(copy.parent.iterdir())
