"""`plot`, `report`, `kuiper.table` and `status` give the same numbers for generated studies, searches and forks."""

import csv
import json
import random
from pathlib import Path
from statistics import fmean

import pytest

import kuiper
from tests.support.jobs import events, manager, write_spec

CONF = {"algorithm": "parameter_server", "num_workers": 5, "num_byzantine": 1, "dataset": "digits", "model": "softmax",
        "validation": 0.2, "steps": 12, "eval_interval": 2, "optimizer": "sgd"}
DIVERGES = 2_000_000_000  # as a seed, and so as the learning rate


def answer(*arguments: str):
    done = manager(*arguments, "--json")
    assert done.returncode == 0, done.stdout + done.stderr
    return json.loads(done.stdout)


def assert_agreement(folder: Path, names: list[str], keep=lambda job: True, target: float = 40) -> dict:
    """Compare each command with the means of what `status` and the records say about each job; return these."""
    groups: dict[str, list[dict]] = {}
    for job in filter(keep, (job for name in names for job in answer("status", name))):
        conf = kuiper.load(job["run_dir"])[0].config["conf"]
        groups.setdefault(conf["aggregator"]["_name_"], []).append(job)
    rows = answer("plot", *names, "--target", str(target), "-o", str(folder / "plot.svg"))["configurations"]
    expected = {}
    for value in ("top_1", "time_to_target"):
        options = {"target": target} if value != "top_1" else {}
        made = kuiper.table(kuiper.load(*names), columns="", value=value, **options)
        answer("report", *names, "--columns", "", "--value", value, "--target", str(target), "-o", str(folder / "report.csv"))
        records = list(csv.DictReader((folder / "report.csv").open()))
        for method, jobs in groups.items():
            sound = [job for job in jobs if job["diverged"] is None]
            values = [job["evaluation"]["top_1"] for job in sound] if value == "top_1" else [time_to(job, target) for job in sound]
            mean = expected[method, value] = fmean(values) if values and None not in values else None
            [row] = [row for row in rows if jobs[0]["run_dir"] in (*row["run_dirs"], *row["left_out"])]
            [entry] = [entry for (name, _), entry in made.cells.items() if method in name]
            [record] = [record for record in records if method in "".join(record.values())]
            assert [row[value], entry.mean, float(record["mean"]) if record["mean"] else None] == pytest.approx([mean] * 3)
            assert row[f"{value}_ci"] == pytest.approx(entry.half_width)
            if value == "top_1" and (lost := len(jobs) - len(sound)):
                assert row["mark"] == f"{lost} of {len(jobs)} diverged" and row["mark"] in entry.remark
                assert int(record["diverged"]) == lost and not entry.best
    return expected


def time_to(job: dict, target: float) -> float | None:
    first = next((each for each in events(job["run_dir"], "evaluation") if each["top_1"] >= target), None)
    inherited = kuiper.load(job["run_dir"])[0].config["job"].get("parent", {"step": -1})["step"]
    return first["clock"] if first and first["step"] > inherited else None


@pytest.mark.parametrize("case", range(12))
def test_studies_with_divergence_and_early_ends(case: int, tmp_path: Path) -> None:
    draw = random.Random(case)
    ending = [{"stop_at": {"top_1": draw.randint(45, 70)}}, {"patience": 1}, {}][case % 3]
    grid = {"aggregator": draw.sample(["average", "median", "krum"], 2), "seed": [1, 2, DIVERGES][: 2 + (case % 4 < 3)]}
    conf = CONF | ending | {"optimizer": {"sgd": {"lr": "${seed}"}}}
    jobs = answer("submit", str(write_spec(tmp_path, "s", conf, 0, mode="simulate", study={"grid": grid})), "--follow")
    lost = sum(job["diverged"] is not None for job in jobs)
    assert lost == 2 * (DIVERGES in grid["seed"]) and (f"({lost} diverged)" in manager("status", "s").stdout) == bool(lost)
    assert_agreement(tmp_path, ["s"], target=draw.randint(30, 45))


def test_a_search_shows_only_its_winners(tmp_path: Path) -> None:
    search = {"space": {"optimizer.lr": [0.003, 0.5]}, "worst_over": "attack", "race": True}
    study = {"grid": {"aggregator": ["average", "median"], "attack": ["none", "nan"]}, "search": search}
    ended = manager("submit", str(write_spec(tmp_path, "s", CONF, 0, mode="simulate", study=study)), "--follow")
    jobs = {job["job_name"]: job for job in answer("status", "s")}
    won = {attack: jobs[f"s/aggregator=median,attack={attack},lr=0.5"]["evaluation"]["top_1"] for attack in ("none", "nan")}
    assert f"test accuracy {min(won.values()):.2f}%" in ended.stdout
    made = kuiper.table(kuiper.load("s"))
    assert {attack: made.cells["median", attack].mean for attack in won} == won
    alone = jobs["s/aggregator=average,attack=none,lr=0.5"]["evaluation"]["top_1"]  # `nan` defeats it at every rate.
    assert (made.cells["average", "none"].mean, made.cells["average", "nan"].remark) == (alone, "diverged")
    rows = answer("plot", "s", "-o", str(tmp_path / "plot.svg"))["configurations"]
    assert sorted(row["top_1"] for row in rows if not row["mark"]) == sorted([alone, *won.values()])
    answer("report", "s", "-o", str(tmp_path / "report.md"))
    assert "| diverged | diverged under nan |" in (tmp_path / "report.md").read_text()


def test_a_fork_has_its_own_numbers(tmp_path: Path) -> None:
    conf = CONF | {"aggregator": "multi_krum", "attack": {"ipm": {"eps": 10}}, "optimizer": {"sgd": {"lr": 0.5}}, "checkpoint_interval": 12}
    answer("submit", str(write_spec(tmp_path, "parent", conf, 0, mode="simulate")), "--follow")
    answer("fork", "parent", "-o", "aggregator=average", "-o", "steps=16", "--follow")
    expected = assert_agreement(tmp_path, ["parent", "parent-fork"])
    assert expected["multi_krum", "time_to_target"] and expected["average", "time_to_target"] is None
    parent, fork = kuiper.load("parent", "parent-fork").rows()
    own = [each["top_1"] for each in events(fork["run_dir"], "evaluation") if each["step"] > 12]
    assert parent["attackers_rejected"] == 100 and fork.get("attackers_rejected", 0) == 0
    assert fork["best_top_1"] == max(own) == answer("show", "parent-fork")["runs"][0]["result"]["best_top_1"] < parent["top_1"]
    refused = manager("fork", "parent", "-o", "validation=0.3", "-o", "steps=16")
    assert refused.returncode == 3 and "cannot change validation" in refused.stderr
