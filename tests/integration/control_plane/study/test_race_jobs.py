"""A race with real runs."""

import json
from pathlib import Path

import kuiper
from kuiper.cluster.runs import ledger
from tests.support.jobs import manager, trajectory, write_spec

CONF = {"algorithm": "parameter_server", "aggregator": "median", "num_workers": 5, "num_byzantine": 1, "dataset": "digits",
        "model": "softmax", "validation": 0.2, "steps": 8, "eval_interval": 4}
STUDY = {"grid": {"attack": ["none", "sign_flip"], "seed": [1, 2]},
         "search": {"space": {"optimizer.lr": [1e-6, 0.3]}, "race": True, "by": "validation_loss", "worst_over": "attack"}}


def trained() -> list[str]:
    return sorted(job.job_name for job in ledger.find("s") if (job.run_dir / "ps" / "training_perf").exists())


def test_a_race_can_be_stopped_and_continued_and_its_winner_is_an_ordinary_run(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("TOKEN", "secret")
    spec = str(write_spec(tmp_path, "s", CONF, 0, mode="simulate", study=STUDY, secrets=["TOKEN"]))
    assert manager("submit", spec).returncode == 0
    first = ["s/attack=sign_flip,lr=0.3,seed=1", "s/attack=sign_flip,lr=1e-06,seed=1"]
    assert manager("wait", *first).returncode == 0 and trained() == first
    run_ids = [job.run_id for job in ledger.find("s")]

    assert manager("stop", "s").returncode == 0  # No run is alive now, and the race must not go on.
    stopped = manager("wait", "s")
    assert stopped.returncode == 103 and "is STOPPED" in stopped.stdout and "fail" not in stopped.stdout and trained() == first

    assert manager("submit", spec).returncode == 0
    done = manager("wait", "s", "--recover")
    assert done.returncode == 0 and "5 of 8 runs trained for 40 steps" in done.stdout, done.stdout + done.stderr
    assert [job.run_id for job in ledger.find("s")] == run_ids and not list(tmp_path.rglob("secrets.json"))
    assert [name for name in trained() if "1e-06" in name] == first[1:]
    runs = kuiper.load("s")
    alone = kuiper.simulate({"job_name": "alone", "log_path": str(tmp_path / "logs"),
                             "job_conf": {**CONF, "attack": "sign_flip", "optimizer.lr": 0.3, "seed": 2}})
    assert len(runs) == 4 and trajectory(runs.where({"attack": "sign_flip", "seed": "2"})[0].folder) == trajectory(alone[0].folder)

    assert manager("report", "s", "-o", str(tmp_path / "report.md")).returncode == 0
    assert "| 1 of 4 |" in (tmp_path / "report.md").read_text()
    needs = [job["need"] for job in json.loads(manager("plan", spec, "--json", "-o", "study.search.race=false").stdout)]
    assert sorted(needs) == ["done"] * 5 + ["paused"] * 3
    assert "5 runs are reused" in manager("submit", spec).stderr


def test_a_race_ignores_the_attack_that_defeats_a_method(tmp_path: Path) -> None:
    study = {"grid": {"aggregator": ["average", "median"], "attack": ["none", {"ipm": {"eps": 3}}]},
             "search": {"space": {"optimizer.lr": [0.03, 0.3]}, "race": True, "worst_over": "attack"}}
    conf = {key: value for key, value in CONF.items() if key != "aggregator"} | {"num_workers": 7, "num_byzantine": 2, "steps": 40}
    done = manager("submit", str(write_spec(tmp_path, "s", conf, 0, mode="simulate", study=study)), "--follow")
    said = " ".join(done.stdout.split())
    assert done.returncode == 0 and "no candidate learned (average: ipm (eps = 3))" in said, done.stdout + done.stderr
    assert "average: optimizer.lr 0.3" in said
    notes = " ".join(map(str, kuiper.load("s").where({"aggregator": "median"}).notes))
    assert "median: lr" in notes and "average" not in notes


def test_after_a_revert_the_submit_speaks_only_of_runs_that_have_trained(tmp_path: Path) -> None:
    study = {"grid": {"seed": [1, 2]}, "search": {"space": {"optimizer.lr": [1e-6, 0.3]}, "race": True, "by": "validation_loss"}}
    spec = str(write_spec(tmp_path, "s", {**CONF, "steps": 4, "schedule": "paced"}, 0, mode="simulate", study=study))
    code, said = tmp_path / "paced.py", []
    for text in (first := code.read_text(), first.replace("1.0", "0.5"), first):
        code.write_text(text)
        said.append(manager("submit", spec, "--follow").stderr)
    assert "paced.py has changed, so 3 earlier runs" in said[1]
    assert "has changed" not in said[2] and "3 runs are reused" in said[2], said[2]
