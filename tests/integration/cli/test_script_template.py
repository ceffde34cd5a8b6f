"""`init --from script` writes a project that runs at once."""

import subprocess
import sys
from pathlib import Path

import pytest

import kuiper
from tests.support.artifacts import says
from tests.support.jobs import events


def test_the_template_gives_the_numbers_of_runs_by_hand(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert "submit mine.yml --follow" in says("init", "mine.yml", "--from", "script").stderr
    assert len(Path("mine.yml").read_text().splitlines()) <= 15
    assert "warning" not in says("submit", "mine.yml", "--follow").stderr
    final = {}
    for run in kuiper.load("mine"):
        flags = run.config["conf"]["script"]["flags"]
        printed = subprocess.check_output([sys.executable, "train.py", "--lr", str(flags["lr"]), "--seed", str(flags["seed"])], text=True)
        curve = [event["top_1"] for event in events(run.folder, "evaluation")]
        assert curve == pytest.approx([100 * float(line.split()[-1]) for line in printed.splitlines()]) and not run.caveats
        final[flags["lr"], flags["seed"]] = curve[-1]
    assert len({final[0.003, seed] for seed in (1, 2, 3)}) == 3
    assert all(final[0.003, seed] < final[0.03, seed] > 88 for seed in (1, 2, 3))
    assert "0.03" in says("report", "mine", "--table").stdout
