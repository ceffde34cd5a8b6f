"""The command line's help, the end of a followed run, and names that look like terminal markup."""

import re
from pathlib import Path

import pytest
import typer
from typer.testing import CliRunner

from kuiper.cli.app import app, command
from kuiper.cli.submit import show
from kuiper.cluster.runs.ledger import Job
from kuiper.display.follow import Lines
from tests.support.commands import ended


@pytest.fixture(autouse=True)
def own_ledger(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))


def followed(jobs: list[Job], capsys: pytest.CaptureFixture[str]) -> list[str]:
    with pytest.raises(typer.Exit):
        show(jobs, follow=True, as_json=False, quiet=False)
    printed = capsys.readouterr()
    return (printed.err + printed.out).splitlines()


def test_help_groups_the_commands_with_one_whole_sentence_each() -> None:
    text = CliRunner().invoke(app, ["--help"], terminal_width=78).stdout
    listed = re.findall(r"^  ([a-z]+) {2,}[A-Z].*[^.]\.$", text, re.MULTILINE)
    assert sorted(listed) == sorted(name for name, one in command().commands.items() if not one.hidden)
    assert "\nRun:\n  submit " in text and "\nResults:\n" in text


def test_a_pipe_gets_the_first_and_last_evaluation_and_one_per_half_minute(capsys: pytest.CaptureFixture[str]) -> None:
    lines = Lines()
    lines.show({"event": "start", "steps": 70})
    for step in range(71):
        lines.show({"event": "evaluation", "step": step, "time": 1000.0 + step, "top_1": 1.0})
    assert re.findall(r"step (\d+)/70", capsys.readouterr().err) == ["0", "30", "60", "70"]


@pytest.mark.parametrize(("state", "then"), [("SUCCEEDED", "plot"), ("STOPPED", "resume"), ("FAILED", "logs")])
def test_a_job_ends_with_state_result_files_and_next_command(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], state: str, then: str
) -> None:
    lines = followed([ended(tmp_path, "job", state, "a long reason\n" * 40)], capsys)
    assert len(lines) <= 10 and state in lines[0] and "accuracy 90.00%" in lines[-3]
    assert lines[-2].endswith("job/id-job/ps/training_perf") and f" {then} id-job" in lines[-1]


@pytest.mark.parametrize(("failed", "then"), [(0, "report grid"), (20, "--errors")])
def test_a_study_ends_with_at_most_ten_lines(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], failed: int, then: str
) -> None:
    jobs = [ended(tmp_path, f"grid/seed={i}", "FAILED" if i < failed else "SUCCEEDED", top_1=i, series="grid")
            for i in range(27)]
    lines = followed(jobs, capsys)
    assert len(lines) <= 10 and f"{27 - failed} SUCCEEDED" in lines[0]
    assert lines[1] == f"  accuracy from {failed}.00% to 26.00%"
    assert lines[-2].endswith("logs/grid") and lines[-1].endswith(f" {then}")


@pytest.mark.parametrize("text", ["[red]a", "[/red]", ":smile:", "[link=x]y[/link]", "a\\[b]"])
def test_tables_print_markup_as_it_was_typed(tmp_path: Path, text: str) -> None:
    for seed in (1, 2):
        ended(tmp_path, f"grid/seed={seed}", "FAILED", f"cannot read {text}.npz", series="grid")
    assert CliRunner().invoke(app, ["status", "grid"]).stdout.count(f"seed=1, seed=2: cannot read {text}.npz") == 1
