"""The home folder of a user of each release, and today's command line in it."""

import json
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from kuiper.cli.app import run
from tests.compat import stored
from tests.support.releases import may_round_differently


@pytest.fixture
def home(version: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    stored.unpack(version, tmp_path)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    earlier = set(sys.modules)
    yield tmp_path
    for name in set(sys.modules) - earlier:  # They would hide the modules of the same names in the next home folder.
        if str(getattr(sys.modules[name], "__dict__", {}).get("__file__")).startswith(str(tmp_path)):
            del sys.modules[name]


@pytest.fixture
def command(home: Path, version: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Callable[..., Any]:
    """Run a command in this process and return its first JSON answer; `command.stderr` has its messages."""

    def call(line: str, fails: bool = False) -> Any:
        monkeypatch.setattr(sys, "argv", ["kuiper", *line.split(), "--json"])
        with pytest.raises(SystemExit) as end:
            run()
        out, call.stderr = capsys.readouterr()
        if "--from-step" in line and line.startswith("run ") and end.value.code == 100:
            replays = json.loads(out)  # Only another processor may round differently from the one that made the record.
            corrected = {"clock"} if version == "0.7.0" else set()  # Its clock charged `two_passes` for one pass.
            fails = bool(corrected) or all(may_round_differently(each["caveats"]) for each in replays)
            assert {key for each in replays for key, score in each["largest"].items() if score["difference"] >= 1e-5} == corrected
        assert bool(end.value.code) == fails, (line, out, call.stderr)
        return json.JSONDecoder().raw_decode(out)[0]

    return call
