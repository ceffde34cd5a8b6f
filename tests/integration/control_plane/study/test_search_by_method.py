"""Real searches with keys that only some methods have, with `tune_on`, and for the attacker."""

import json
import pickle
import re
import zipfile
from pathlib import Path

import pytest

import kuiper
from kuiper.analysis.breakdown import Breakdown
from kuiper.cluster.runs import ledger
from tests.support.jobs import manager, own_choice, write_spec

CONF = {"algorithm": "parameter_server", "num_workers": 7, "attack": "ipm", "dataset": "digits", "model": "softmax",
        "validation": 0.2, "steps": 8, "eval_interval": 4}
GATED = """
import os, time

def gated(step, steps):
    while step > 4 and os.path.exists({gate!r}):
        time.sleep(0.02)
    return 1.0
"""


def finish(folder: Path, conf: dict, study: dict) -> str:
    done = manager("submit", str(write_spec(folder, "s", conf, 0, mode="simulate", study=study)), "--follow")
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


@pytest.mark.parametrize("strategy", [{}, {"race": True}], ids=["full", "race"])
def test_only_the_winner_runs_beyond_tune_on(tmp_path: Path, strategy: dict) -> None:
    search = {"space": {"aggregator.tau": [1e-6, 5]}, "by": "validation_loss", "tune_on": {"seed": [2], "num_byzantine": [2]}}
    grid = {"aggregator": ["bulyan", "centered_clipping"], "num_byzantine": [0, 2], "seed": [1, 2]}
    study = {"grid": grid, "search": search | strategy}
    assert "7 jobs: " in finish(tmp_path, CONF, study)
    records = {job.job_name: job.run_dir / "ps" / "training_perf" for job in ledger.find("s")}
    steps = {name: max(pickle.loads(path.read_bytes())["perf"]) for name, path in records.items() if path.exists()}
    assert steps.pop("s/aggregator=centered_clipping,num_byzantine=2,tau=1e-06,seed=2") == 8
    assert list(steps.values()) == [8] * 6
    runs = kuiper.load("s")
    assert [run.config["conf"]["aggregator"].get("tau") for run in runs] == [None] * 2 + [5] * 4 and not runs.gaps
    assert "seed 2" in " ".join(map(str, runs.notes)) and "the lowest validation loss" in " ".join(map(str, runs.notes))
    assert "seed 2" in Breakdown(runs, "num_byzantine").caption
    assert "7 runs are reused" in finish(tmp_path, CONF, study)


def test_a_search_counts_and_shows_the_runs_that_it_needs(tmp_path: Path) -> None:
    def spec(seeds: list, *more: int) -> str:
        search = {"space": {"aggregator.tau": [1e-6, 5]}, "by": "validation_loss", "tune_on": {"seed": [1]}}
        study = {"grid": {"aggregator": ["centered_clipping"], "batch_size": [8, *more], "seed": seeds}, "search": search}
        return str(write_spec(tmp_path, "s", conf, 0, mode="simulate", study=study, allow=["gated"]))

    conf, gate = CONF | {"num_byzantine": 1, "schedule": "gated"}, tmp_path / "logs" / "gate"
    own_choice(tmp_path, "schedule", "gated", GATED.format(gate=str(gate)))
    assert "3 jobs: 3 new" in manager("plan", spec([1, 2]), "-q").stdout  # two candidates, and the winner's second seed
    said = manager("submit", spec([1, 2]), "--follow").stdout + manager("status", "s").stdout
    assert said.count("3 jobs: 3 SUCCEEDED") == 2 and "not started" not in said and "pruned" not in said
    assert json.loads(manager("collect", "s", "--artifact", str(tmp_path / "a.zip"), "--json").stdout)["runs"] == 3
    with zipfile.ZipFile(tmp_path / "a.zip") as archive:
        assert b"of 3 runs" in archive.read("s/README.md")
    before = [run.folder for run in kuiper.load("s")]

    planned = json.loads(manager("plan", spec([1, 2, 3]), "--json").stdout)
    assert [job["job_name"].split("tau=")[1] for job in planned if job["share"] and job["estimate"]] == ["5,seed=3"]
    assert "8 jobs: 3 done, 5 new" in manager("plan", spec([1, 2, 3], 4), "-q").stdout
    gate.touch()
    assert manager("submit", spec([1, 2, 3], 4)).returncode == manager("stop", "s", "--grace", "0").returncode == 0
    runs = kuiper.load("s")
    assert "has not ended" in " ".join(map(str, runs.notes))  # The gate has kept the new candidates from ending.
    assert [run.folder for run in runs][:2] == before and len(runs) + len(runs.gaps) == 6
    assert manager("report", "s", "-o", str(tmp_path / "report.md")).returncode == 0
    assert manager("collect", "s", "--artifact", str(tmp_path / "b.zip")).returncode == 100


def test_captions_say_once_where_each_method_was_tuned(tmp_path: Path) -> None:
    search = {"space": {"optimizer.lr": [0.1, 0.2]}, "tune_on": {"num_byzantine": [2]}}
    said = finish(tmp_path, CONF, {"grid": {"aggregator": ["median", "bulyan"], "num_byzantine": [1, 2]}, "search": search})
    runs = kuiper.load("s")
    for text in (said, Breakdown(runs, "num_byzantine").caption, " ".join(map(str, kuiper.table(runs).notes))):
        assert re.findall(r"(median|bulyan)[^;\n]*(?:,|\(chosen) at [A-Za-z ]+ (\d)", text) == [("median", "2"), ("bulyan", "1")], text
    assert "%" not in said.partition("has ended")[2]


def test_the_attack_that_diverges_wins_a_search_and_a_tuning(tmp_path: Path) -> None:
    conf, table = CONF | {"aggregator": "average", "num_byzantine": 2, "model": "mlp"}, tmp_path / "table.md"
    values, worst = {"attack.eps": [0.1, 1e30]}, {"by": {"validation_top_1": "min"}}
    for by in (worst, {}):
        for study in ({"search": {"space": values, **by}}, {"grid": values, "tune": {"over": "attack.eps", **by}}):
            spec = str(write_spec(tmp_path, "s", conf, 0, mode="simulate", study=study))
            assert ("weakest" in manager("submit", spec, "--follow").stderr) == (not by)
            assert manager("report", "s", "--table", "-o", str(table)).returncode == 0
            text = table.read_text()
            assert ("| diverged" in text, "the lowest validation" in text, "weakest" not in text) == (bool(by),) * 3, text
            assert "No values" not in text
