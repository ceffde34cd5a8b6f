"""What is wrong with a launcher of the user's own is told by name, before anything starts."""

from pathlib import Path
from typing import Any

import pytest

from kuiper.cluster.launchers import choice
from kuiper.config.load import load
from kuiper.errors import HostError, SpecError
from kuiper.spec.address import Address
from kuiper.spec.schema import InvalidSpec

CLASS = "from kuiper.cluster.launchers.batch import Batch\nclass Own(Batch): pass\n"
WRONG: dict[str, tuple[dict[str, Any], str, str, str]] = {
    "a name that is not there": ({"launcher": {"owm": {}}}, "_target_: own.Own", CLASS, "did you mean 'own'"),
    "a module that is not allowed": ({"allow": []}, "_target_: own.Own", CLASS, "allow: .own."),
    "no class": ({}, "queue: short", CLASS, "no _target_"),
    "no yaml": ({}, "queue: [", CLASS, "cannot be read"),
    "an unknown option": ({"launcher": {"own": {"quue": "x"}}}, "_target_: own.Own\nqueue: short", CLASS, "quue"),
    "an option of another type": ({"launcher": {"own": {"queue": 3}}}, "_target_: own.Own\nqueue: short", CLASS, "queue"),
    "hosts as well": ({"worker_ips": ["localhost:2"]}, "_target_: own.Own", CLASS, "launcher.own.workers"),
}


def spec(folder: Path, changes: dict[str, Any], described: str, source: str) -> dict[str, Any]:
    (folder / "groups" / "launcher").mkdir(parents=True)
    (folder / "groups" / "launcher" / "own.yaml").write_text(described)
    (folder / "own.py").write_text(source)
    conf = {"algorithm": "parameter_server", "num_workers": 2, "dataset": "digits", "model": "softmax", "steps": 2}
    return {"job_name": "own", "allow": ["own"], "launcher": {"own": {}}, "job_conf": conf, **changes}


@pytest.mark.parametrize("changes, described, source, said", WRONG.values(), ids=WRONG)
def test_what_is_wrong(
    changes: dict[str, Any], described: str, source: str, said: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    with pytest.raises(InvalidSpec, match=said) as caught:
        load(spec(tmp_path, changes, described, source))
    assert "launcher" in str(caught.value) or "worker_ips" in str(caught.value)
    assert "is missing" not in str(caught.value)  # hosts: the scheduler chooses them


def test_only_what_this_user_has_submitted_with_is_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setattr(choice, "LAUNCHERS", {})
    good = load(spec(tmp_path, {}, "_target_: own.Own", CLASS))
    address = good.address("localhost")
    with pytest.raises(HostError, match="no job has been submitted from here"):
        choice.launcher_of(address)
    choice.remember(good)
    choice.LAUNCHERS.clear()
    assert choice.launcher_of(address).whole
    choice.LAUNCHERS.clear()
    (tmp_path / "own.py").write_text("class Own: pass")
    with pytest.raises(HostError, match="no class 'Own' of kind Batch"):
        choice.launcher_of(Address("localhost", launcher="own"))
    with pytest.raises(SpecError, match="no class 'Own'"):
        choice.use(good)
