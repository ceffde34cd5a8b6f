"""`tune` and `search` choose as a plain loop does, and Python and `report` give one table, on generated studies."""

import itertools
import math
import random
import re
from dataclasses import asdict, replace
from pathlib import Path
from statistics import fmean

import pytest
import yaml

import kuiper
from kuiper.analysis.study import Runs
from kuiper.analysis.tables import text
from kuiper.cluster.runs import ledger
from kuiper.cluster.runs.studies import StudyRecord
from kuiper.record import Recorder
from kuiper.spec.address import Address
from kuiper.spec.study import Search
from tests.support.commands import called
from tests.support.run_dirs import HEADER, config

pytestmark = pytest.mark.filterwarnings("ignore::kuiper.results.caveats.CaveatWarning")
LR, START = "optimizer.lr", 10.0
AXES = {"attack": ["alie", "ipm"], LR: ["0.01", "0.1", "1"], "seed": ["1", "2"]}


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.chdir(tmp_path)


def generate(rules, draw):
    """Return the (validation, test) accuracy by rule, attack, rate and seed. It is NaN in a run that diverged."""
    rng, scores = random.Random(draw), {}
    for rule in rules:
        defeating, how = rng.choice([None, *AXES["attack"]]), rng.choice(["noise", "divergence"])
        for attack, rate, seed in itertools.product(*AXES.values()):
            validation = rng.uniform(8, 14) if attack == defeating else rng.choice([40.0, 60.0, 80.0, rng.uniform(30, 95)])
            diverged = rng.random() < 0.1 or (attack == defeating and how == "divergence")
            scores[rule, attack, rate, seed] = (math.nan, math.nan) if diverged else (validation, rng.uniform(20, 95))
    return scores


def write_run(study, cell, validation, test):
    name = ",".join(map("=".join, cell.items()))
    run_id = f"{study}-{len([*Path().glob('logs/*/*')])}"
    run_dir = Path.cwd() / "logs" / study / name / run_id
    (run_dir / "ps").mkdir(parents=True)
    conf = {axis: {"_name_": cell[axis]} for axis in ("aggregator", "attack")}
    conf |= {"optimizer": {"_name_": "sgd", "lr": float(cell[LR])}, "seed": int(cell["seed"])}
    settings = config(job=f"{study}/{name}", run_id=run_id, mode="simulate", **conf)
    settings["job"] |= {"series": study, "cell": cell}
    settings["processes"] = [{"name": "ps", "host": "localhost", "device": "cpu", "nodes": []}]
    (run_dir / "config.yaml").write_text(yaml.safe_dump(settings))
    with Recorder(run_dir / "ps", "ps", HEADER) as recorder:
        recorder.evaluation(0, 0.0, 2.0, top_1=START, validation_top_1=START)
        recorder.step(10, clock=1.0, bytes_in=10, bytes_out=5)
        recorder.evaluation(10, 1.0, 10 / test, top_1=test, validation_top_1=validation)
    last = {"step": 10} if math.isnan(test) else {"step": 10, "top_1": test, "validation_top_1": validation}
    final = {"state": "SUCCEEDED", "reason": "", "evaluation": last, "diverged": 10 if math.isnan(test) else None}
    ledger.Job(run_dir, f"{study}/{name}", run_id, "simulate", 1.0, 1.0, [ledger.PlacedProcess("ps", "localhost")],
               [ledger.HostRun(Address("localhost"), str(run_dir))], study, final=final, spec_hash=name, cell=cell).save()
    return name


def write_study(name, kind, scores, worst_over):
    axes = {"aggregator": [*dict.fromkeys(key[0] for key in scores)], **AXES}
    cells = [dict(zip(axes, key, strict=True)) for key in scores]
    cells = {write_run(name, cell, *pair): cell for cell, pair in zip(cells, scores.values(), strict=True)}
    rates, methods = [*map(float, AXES[LR])], ["aggregator"] if worst_over else ["aggregator", "attack"]
    search = Search({LR: rates}, [{LR: rate} for rate in rates], 1, "validation_top_1", worst_over, methods, 10)
    tune = {"over": LR, "by": "validation_top_1", "worst_over": worst_over}
    record = StudyRecord(name, axes, tune, cells) if kind == "tune" else StudyRecord(name, axes, None, cells, search=asdict(search))
    record.save(Path("logs", name))


def best_rate(scores, rule, attacks):
    """Return the rate with the most complete seeds and then the best mean of each seed's worst attack, or None."""
    def gain(attack, rate):
        values = [value for seed in AXES["seed"] if not math.isnan(value := scores[rule, attack, rate, seed][0])]
        return max(0, fmean(values) - START) if values else 0

    gains = {attack: max(gain(attack, rate) for rate in AXES[LR]) for attack in attacks}
    counted = [attack for attack in attacks if gains[attack] >= 0.15 * max(gains.values())]
    best, best_key = None, (0, 0)
    for rate in AXES[LR]:
        seeds = [[scores[rule, attack, rate, seed][0] for attack in counted] for seed in AXES["seed"]]
        complete = [min(seed) for seed in seeds if not math.isnan(sum(seed))]
        if complete and (len(complete), fmean(complete)) > best_key:
            best, best_key = rate, (len(complete), fmean(complete))
    return best


def expected_means(scores, worst_over):
    means = {}
    for rule, attack in dict.fromkeys(key[:2] for key in scores):
        rate = best_rate(scores, rule, AXES["attack"] if worst_over else [attack])
        tests = [scores[rule, attack, rate, seed][1] for seed in AXES["seed"] if rate]
        tests = [test for test in tests if not math.isnan(test)]
        means[rule, attack] = pytest.approx(fmean(tests)) if tests else None
    return means


def means(runs):
    return {at: entry.mean for at, entry in kuiper.table(runs, "aggregator", "attack").cells.items()}


@pytest.mark.quick(rows=2)
@pytest.mark.parametrize("worst_over", ["attack", None])
@pytest.mark.parametrize("draw", range(12))
def test_tune_and_search_show_the_table_of_a_plain_loop(draw, worst_over, monkeypatch, capsys):
    scores, shown = generate(["median", "krum"], draw), []
    for kind in ("tune", "search"):
        write_study(kind, kind, scores, worst_over)
        runs = kuiper.load(kind)
        assert means(runs) == expected_means(scores, worst_over)
        called(monkeypatch, "wait", kind)
        lines = re.findall(r"^  (?:median|krum|warning).*", capsys.readouterr().out, re.MULTILINE)
        table = kuiper.table(runs)
        statements = [str(note).partition(" (")[0] for note in table.notes]
        assert lines and len(set(statements)) == len(statements)
        shown.append((lines, text(table, "md")))
    assert shown[0] == shown[1]


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("state", ["RUNNING", "STOPPED"])
@pytest.mark.parametrize("worst_over", ["attack", None])
def test_tune_chooses_nothing_while_a_candidate_is_unfinished(state, worst_over):
    scores = dict.fromkeys(itertools.product(["median", "krum"], *AXES.values()), (50.0, 60.0))
    write_study("tune", "tune", scores, worst_over)
    runs = kuiper.load("tune")
    unfinished = [replace(run, state=state) if {"krum", "1"} <= {runs.cell(run)[key] for key in ("aggregator", LR)} else run for run in runs]
    shown = means(Runs(unfinished, [*map(runs.cell, runs)], runs.tune).in_grid_of(runs))
    assert shown == {(rule, attack): 60.0 if rule == "median" else None for rule, attack in shown} and len(shown) == 4


REQUESTS = [
    ("", {}),
    ("--value top_1 --value loss --std", {"value": ["top_1", "loss"], "std": True}),
    ("--rows aggregator --columns attack --worst-over attack", {"rows": "aggregator", "columns": "attack", "worst_over": "attack"}),
    ("--value top_1 --value time_to_target --target 30", {"value": ["top_1", "time_to_target"], "target": 30}),
    ("--target 20 --target 30", {"target": [20, 30]}),
    ("--baseline aggregator=median --target 20 --at best", {"baseline": {"aggregator": "median"}, "target": 20, "at": "best"}),
]


@pytest.mark.parametrize("kinds", [["tune"], ["search"], ["tune", "tune"], ["search", "tune"]], ids=" ".join)
@pytest.mark.parametrize("draw", range(3))
def test_python_and_report_give_the_same_table(draw, kinds, monkeypatch):
    names, expected = ["median", "krum"][: len(kinds)], {}
    for index, (name, kind) in enumerate(zip(names, kinds, strict=True)):
        scores = generate([name, f"{name}2"], 10 * draw + index)
        write_study(name, kind, scores, "attack")
        expected |= expected_means(scores, "attack")
    runs = kuiper.load(*names)
    assert means(runs) == expected
    for options, arguments in REQUESTS:
        assert not called(monkeypatch, "report", *names, "--table", "-o", "table.md", *options.split())
        assert Path("table.md").read_text() == text(kuiper.table(runs, **arguments), "md")
