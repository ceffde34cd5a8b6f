"""Real searches with keys that only some methods have, with `tune_on`, and for the attacker."""

import pickle
from pathlib import Path

import pytest

import kuiper
from kuiper.analysis.breakdown import Breakdown
from kuiper.cluster.runs import ledger
from tests.support.jobs import manager, write_spec

CONF = {"algorithm": "parameter_server", "num_workers": 7, "attack": "ipm", "dataset": "digits", "model": "softmax",
        "validation": 0.2, "steps": 8, "eval_interval": 4}


def finish(folder: Path, conf: dict, study: dict) -> str:
    done = manager("submit", str(write_spec(folder, "s", conf, 0, mode="simulate", study=study)), "--follow")
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


@pytest.mark.parametrize("strategy", [{}, {"race": True}, {"halving": {"factor": 2}}], ids=["full", "race", "halving"])
def test_only_the_winner_runs_beyond_tune_on(tmp_path: Path, strategy: dict) -> None:
    search = {"space": {"aggregator.tau": [1e-6, 5]}, "by": "validation_loss", "tune_on": {"seed": [2], "num_byzantine": [2]}}
    grid = {"aggregator": ["bulyan", "centered_clipping"], "num_byzantine": [0, 2], "seed": [1, 2]}
    study = {"grid": grid, "search": search | strategy}
    assert "7 of 10 runs trained" in finish(tmp_path, CONF, study)
    records = {job.job_name: job.run_dir / "ps" / "training_perf" for job in ledger.find("s")}
    steps = {name: max(pickle.loads(path.read_bytes())["perf"]) for name, path in records.items() if path.exists()}
    assert steps.pop("s/aggregator=centered_clipping,num_byzantine=2,tau=1e-06,seed=2") == (4 if "halving" in strategy else 8)
    assert list(steps.values()) == [8] * 6
    runs = kuiper.load("s")
    assert [run.config["conf"]["aggregator"].get("tau") for run in runs] == [None] * 2 + [5] * 4 and not runs.gaps
    assert "results: seed 2" in " ".join(runs.notes) and "the lowest validation loss" in " ".join(runs.notes)
    assert "results: seed 2" in Breakdown(runs, "num_byzantine").caption
    assert "for tuning" not in " ".join(runs.where({"seed": 1}).notes)
    assert "7 of 10 runs are reused" in finish(tmp_path, CONF, study)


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
            assert "no values" not in text
