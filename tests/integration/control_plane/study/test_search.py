"""A search with real runs, against the same candidates run to the end in an ordinary study."""

import json
from pathlib import Path

from kuiper.analysis.loading import load
from kuiper.cluster.runs import ledger
from tests.support.jobs import events, gate_at, manager, trajectory, write_spec

CONF = {"algorithm": "parameter_server", "aggregator": "median", "num_workers": 5, "num_byzantine": 1, "dataset": "digits",
        "model": "softmax", "optimizer": {"sgd": {"momentum": 0.9}}, "validation": 0.2, "steps": 8, "eval_interval": 2}
RATES = [0.003, 0.03, 0.3, 3]
SEARCH = {"space": {"optimizer.lr": RATES}, "race": True, "by": "validation_loss"}


def succeed(*arguments: str) -> str:
    done = manager(*arguments)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_the_winner_is_an_ordinary_run_and_the_other_candidates_are_no_results(tmp_path: Path) -> None:
    conf, grid = {**CONF, "schedule": "cosine"}, {"attack": ["alie", "sign_flip"]}
    search = write_spec(tmp_path, "s", conf, 0, mode="simulate", study={"grid": grid, "search": {**SEARCH, "worst_over": "attack"}})
    full = write_spec(tmp_path, "full", conf, 0, mode="simulate", study={"grid": {**grid, "optimizer.lr": RATES}})
    assert "5 to 8 runs" in succeed("plan", str(search), "-q")
    succeed("submit", str(search))
    assert "has not ended" in manager("report", "s").stderr
    summary = succeed("wait", "s")
    needs = [job["need"] for job in json.loads(succeed("plan", str(full), "--json"))]
    assert 5 <= needs.count("done") == 8 - needs.count("new")
    before = [(job.run_id, job.resumes) for job in ledger.find("s")]
    assert summary.endswith(succeed("submit", str(search), "--follow"))
    assert [(job.run_id, job.resumes) for job in ledger.find("s")] == before

    succeed("submit", str(full), "--follow")
    succeed("retry", "full", "--follow")  # The first submit has reused the race's runs.
    ordinary = {(job.cell["optimizer.lr"], job.cell["attack"]): job.run_dir for job in ledger.jobs() if job.retry_of}
    loss = {cell: events(run, "evaluation")[-1]["validation_loss"] for cell, run in ordinary.items()}
    best = min((f"{rate:g}" for rate in RATES), key=lambda rate: max(loss[rate, attack] for attack in grid["attack"]))
    assert f"optimizer.lr {best}: test accuracy" in summary
    winners = [Path(tmp_path, "logs", "s", f"attack={attack},lr={best}") for attack in grid["attack"]]
    for attack, folder in zip(grid["attack"], winners, strict=True):
        run = min(folder.iterdir(), key=lambda path: ledger.load(path).created)
        assert trajectory(run) == trajectory(ordinary[best, attack])
    reused = succeed("submit", str(search), "--follow", "-o", "job_name=again")
    assert f"optimizer.lr {best}: test accuracy" in reused and reused.endswith(" report again\n")
    runs = load("s")
    assert [run.folder.parent for run in runs] == winners and list(runs.axes) == ["attack"]
    succeed("report", "s", "-o", str(tmp_path / "report.md"))
    assert f"lr {best}" in (tmp_path / "report.md").read_text()


def test_the_same_submit_continues_a_search_that_was_stopped(tmp_path: Path) -> None:
    spec = write_spec(tmp_path, "s", {**CONF, "schedule": "paced"}, 0, mode="simulate", study={"search": SEARCH})
    gate = gate_at(spec, 3)
    succeed("submit", str(spec))
    first = [job.run_id for job in ledger.find("s")]
    succeed("stop", "s", "--grace", "0")
    gate.unlink()
    stopped = manager("wait", "s")
    assert stopped.returncode == 103 and stopped.stdout.endswith(" resume s\n")
    assert "4 runs trained for 32 steps" in succeed("submit", str(spec), "--follow")
    assert [job.run_id for job in ledger.find("s")] == first
    assert "no run to resume" in manager("resume", "s").stderr
    assert "4 runs are reused" in manager("submit", str(spec)).stderr


def test_a_private_search_says_what_epsilon_covers(tmp_path: Path) -> None:
    conf = {"algorithm": {"fedavg": {"clients_per_round": 2, "local_steps": 1, "overcommit": 1, "weighting": "uniform"}},
            "central_dp": {"gaussian": {"epsilon": 8, "clip": 1.0, "randomness": "system"}}, "num_workers": 4,
            "dataset": "iris", "model": "softmax", "batch_size": 8, "validation": 0.2, "rounds": 4, "eval_interval": 2}
    search = {**SEARCH, "space": {"optimizer.lr": RATES[:2]}}
    succeed("submit", str(write_spec(tmp_path, "s", conf, 0, mode="simulate", study={"search": search})), "--follow")
    runs = load("s")
    assert json.loads((runs[0].folder / "ps" / "privacy.json").read_text())["rounds"] == 4
    assert any("privacy cost of tuning" in str(note) for note in runs.notes)
