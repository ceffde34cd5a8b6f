"""Labels change after the runs have finished, without running anything again."""

from pathlib import Path

import pytest
import yaml
from typer.testing import CliRunner

import kuiper
from kuiper.cli.app import app
from kuiper.errors import SpecError

CONF = {"algorithm": "all_reduce", "num_workers": 2, "dataset": "iris", "model": "softmax", "steps": 2}


def test_submitting_again_renames_in_tables_and_figures(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.chdir(tmp_path)
    spec = {"job_name": "sizes", "mode": "simulate", "study": {"grid": {"batch_size": [4, 8]}}, "job_conf": CONF}
    first = kuiper.submit(spec | {"labels": {"batch_size": "B"}})
    first.wait(timeout=120)

    def legend(name: str) -> list[str]:
        return [text.get_text() for text in kuiper.plot(kuiper.load(name), width="column").legends[0].get_texts()]

    assert legend("sizes") == ["B=4", "B=8"]

    Path("conf.yml").write_text(yaml.safe_dump(spec | {"labels": {"batch_size=4": "Small", "batch_size=8": "Large"}}))
    assert "nothing to do" in CliRunner().invoke(app, ["submit", "conf.yml"]).stdout
    assert legend("sizes") == ["Small", "Large"]
    assert "Small" in str(kuiper.table(kuiper.load("sizes")))
    assert "Small" in CliRunner().invoke(app, ["plot", "sizes", "--panels", "batch_size", "-o", "f.svg"]).stdout
    assert "<!-- Large -->" in Path("f.svg").read_text()
    for command in (["plot", "-o", "f.svg"], ["report", "--table"]):
        assert "Small" in CliRunner().invoke(app, [*command, "conf.yml"]).stdout

    # The file's labels count without another submit, and are checked.
    Path("conf.yml").write_text(yaml.safe_dump(spec | {"labels": {"batch_size=4": "Tiny", "batch_size=8": "Huge"}}))
    assert (legend("conf.yml"), legend("sizes")) == (["Tiny", "Huge"], ["Small", "Large"])
    for command in (["plot", "-o", "f.svg"], ["report", "--table"]):
        assert "Tiny" in CliRunner().invoke(app, [*command, "conf.yml"]).stdout
    assert "<!-- Huge -->" in Path("f.svg").read_text()
    Path("conf.yml").write_text(yaml.safe_dump(spec | {"labels": {"batch_size=4": "Same", "batch_size=8": "Same"}}))
    with pytest.raises(SpecError, match="labels.*batch_size.*Same"):
        kuiper.load("conf.yml")

    # Another study that reuses these runs has its own labels.
    assert kuiper.submit(spec | {"job_name": "other", "labels": {"batch_size": "b"}}).run_ids == first.run_ids
    assert (legend("other"), legend("sizes")) == (["b=4", "b=8"], ["Small", "Large"])

    assert kuiper.submit(spec).run_ids == first.run_ids
    assert legend("sizes") == ["batch_size=4", "batch_size=8"]
