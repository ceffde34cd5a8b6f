"""`init --from` writes a valid project and overwrites nothing."""

import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from kuiper.cli.init import init
from kuiper.config.compose import compose
from kuiper.config.load import load
from tests.support.commands import called
from tests.support.jobs import ROOT

NAMES = ["simulation", *sorted(path.stem for pattern in ("configs/*.yml", "examples/*/*.yml") for path in ROOT.glob(pattern))]


@pytest.fixture(autouse=True)
def empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def test_no_two_specs_have_one_name() -> None:
    assert len(set(NAMES)) == len(NAMES)


@pytest.mark.parametrize("name", NAMES)
def test_a_copy_is_valid_and_needs_no_clone(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    if name == "flora" and not find_spec("peft"):
        pytest.skip("needs peft")
    assert called(monkeypatch, "init", "paper/2026.yml", "--from", name) == 0
    spec, text = load("paper/2026.yml", simulate=True), Path("paper/2026.yml").read_text().partition("\n")[2]
    assert spec.job_name == "2026" and compose(spec.each()[0], simulate=True)
    assert not [word for word in ("manager.py", "examples/", "configs/", ".venv") if word in text]


def test_comments_name_the_command_as_it_was_called(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "orig_argv", ["python3", "-m", "kuiper.cli", "init", "mine.yml", "--from", "method"])
    monkeypatch.setattr(sys, "argv", ["__main__.py", *sys.orig_argv[3:]])
    init(Path("mine.yml"), source="method")
    text = Path("mine.yml").read_text()
    assert "python3 -m kuiper.cli submit mine.yml --follow" in text and "python3 -m kuiper.cli plot mine " in text


def test_an_edited_module_is_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    assert [called(monkeypatch, "init", name, "--from", "method") for name in ("one.yml", "two.yml")] == [0, 0]
    Path("method.py").write_text("edited")
    assert called(monkeypatch, "init", "three.yml", "--from", "method") == 5
    assert Path("method.py").read_text() == "edited" and not Path("three.yml").exists()


@pytest.mark.parametrize("options", [["--from", "../configs/iris"], ["--from", ""], ["--from", "study", "--local", "2"]])
def test_wrong_options_write_nothing(options: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    assert called(monkeypatch, "init", *options) == 2 and not list(Path().iterdir())
