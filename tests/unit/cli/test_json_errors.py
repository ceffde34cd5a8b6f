"""An error of any verb with --json: one shape, its remedy apart, commands named as the user called them."""

import json
import sys
from pathlib import Path
from typing import Any

import pytest

from kuiper.display.called import all_as_called
from kuiper.display.output import print_json
from tests.support.commands import called

SPEC = "job_name: x\nps_ip: localhost\nworker_ips: [localhost:1]\njob_conf: {algorithm: parameter_server}\n"


@pytest.mark.parametrize(("line", "code"), [
    *((f"{verb} nosuch.yml", 3) for verb in ("submit", "check", "plan", "doctor", "trust", "setup")),
    *((f"{verb} nobody", 102) for verb in ("status", "logs", "wait", "stop", "collect", "resume", "retry", "fork", "show", "plot")),
    ("submit conf.yml", 3), ("check conf.yml -o lr=1", 3), ("submit conf.yml -o seed", 2), ("submit", 2), ("submit a b", 2),
    ("submit conf.yml --foo", 2), ("frob", 2), ("list -n 0", 2), ("choices x", 2), ("completion perl", 2), ("init .", 2),
    ("init conf.yml", 5), ("clean --older-than 5", 2), ("clean --everywhere --log-path logs", 2), ("wait x --timeout soon", 2), ("plot nobody --target 0.9", 102),
])  # fmt: skip
def test_an_error_has_one_shape(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], line: str, code: int
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.chdir(tmp_path)
    Path("conf.yml").write_text(SPEC)
    assert called(monkeypatch, *line.split(), "--json") == code
    told: dict[str, Any] = json.loads(capsys.readouterr().out)
    told.pop("notes", None)  # of `check`
    assert told.pop("ok", False) is False and set(told) == {"error", "remedy", "exit_code", "problems"}
    assert told["exit_code"] == code and told["error"] and told["remedy"] and "->" not in told["error"]
    for problem in told["problems"]:
        assert set(problem) == {"where", "key", "message", "remedy"} and problem["remedy"] in told["remedy"]
        assert problem["message"] in told["error"]


def test_commands_in_json_are_as_called(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setattr(sys, "argv", ['/a "b"/manager.py'])
    monkeypatch.setattr(sys, "orig_argv", ["python", '/a "b"/manager.py'])
    words = {"reason": "see `kuiper logs x`", "more": [("`kuiper list`", 1)], "none": None, "kuiper": "kuiper logs"}
    assert all_as_called(words)["more"] == [["`python '/a \"b\"/manager.py' list`", 1]]
    print_json(words)
    told = json.loads(capsys.readouterr().out)
    assert told == {**all_as_called(words)} and told["reason"] == "see `python '/a \"b\"/manager.py' logs x`"
    assert told["kuiper"] == "kuiper logs"
