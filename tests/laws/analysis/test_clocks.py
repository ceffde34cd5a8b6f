"""Times on different clocks get no common ratio, bold type, test or axis. Times on one clock get all of them."""

import json
import pickle
from itertools import combinations_with_replacement

import pytest
import yaml

import kuiper
from kuiper.analysis.curves import average
from kuiper.analysis.report.content import compose
from kuiper.analysis.report.write import write
from kuiper.analysis.summary import compare
from kuiper.display.curve_table import print_table
from kuiper.errors import UsageError
from kuiper.record import Recorder
from tests.compat.outputs import captured, describe
from tests.support.run_dirs import HEADER, config

CLOCKS = ["simulated", "real", "script", "file"]
SEEDS = (1, 2, 3)


def write_method(folder, name, clock, rounds, seconds):
    """Write three seeds that reach 80% after `rounds` + seed rounds of `seconds` each, and return their paths."""
    paths = []
    for seed in SEEDS:
        points = [(step, seconds * step, 90.0 if step >= rounds + seed else 10.0 + step) for step in range(13)]
        paths.append(folder / f"{name}_seed{seed}")
        if clock == "file":
            perf = {step: {"round": step, "clock": time, "top_1: ": score, "loss": 1.0} for step, time, score in points}
            paths[-1].write_bytes(pickle.dumps({"data_set": "digits", "model": "mlp", "gradient_policy": name, "perf": perf}))
            continue
        settings = config(name, name, f"r{seed}", "simulate" if clock == "simulated" else "cluster", seed=seed, rounds=12, steps=None)
        if clock == "script":
            settings["conf"] = {"script": {"command": f"python {name}.py", "scores": ["{step}: {top_1}"]}, "seed": seed, "primary_metric": None}
        settings["job"]["cell"] = cell = {"method": name, "seed": str(seed)}
        (paths[-1] / "ps").mkdir(parents=True)
        (paths[-1] / "config.yaml").write_text(yaml.safe_dump(settings))
        (paths[-1] / "job.json").write_text(json.dumps({"cell": cell, "final": {"state": "SUCCEEDED"}}))
        with Recorder(paths[-1] / "ps", "ps", HEADER) as recorder:
            for step, time, score in points:
                if step:
                    recorder.step(step, clock=time)
                recorder.evaluation(step, time, 1.0, top_1=score)
    return paths


@pytest.fixture(params=[*combinations_with_replacement(CLOCKS, 2)], ids="-".join)
def pair(request, tmp_path, monkeypatch):
    """The paths of two methods, of which A needs more rounds and less time, and whether they have one clock."""
    monkeypatch.chdir(tmp_path)
    first, second = request.param
    paths = [*write_method(tmp_path, "A", first, 6, 1.0), *write_method(tmp_path, "B", second, 2, 10.0)]
    if first == second == "file":  # Pickles alone are not named methods.
        (tmp_path / "C.csv").write_text("dataset,round,acc\ndigits,12,20\n")
    return paths, first == second


def load(paths, tmp_path):
    runs = kuiper.load(*paths, *tmp_path.glob("*.csv"))
    return runs.where({"method": ["A", "B"]})


@pytest.mark.quick(rows=1)
def test_tables_compare_times_only_on_one_clock(pair, tmp_path):
    paths, is_one = pair
    runs, base = load(paths, tmp_path), {"method": "B"}
    for options, ratio in [({"value": "time_to_target", "target": 80, "baseline": base}, 40 / 8),
                           ({"value": "clock", "baseline": base}, 10), ({"at": "time:20"}, None)]:
        made = kuiper.table(runs, "method", "", **options)
        ours, theirs = made.cells.values()
        assert (ours.best, theirs.best, theirs.p_value is not None) == (is_one, False, is_one)
        assert ours.speedup == (ratio if is_one else None)
        assert ("clock" in made.records()[0]) == (ours.clock in made.entry_text(ours)) == (not is_one)
    made = kuiper.table(runs, "method", "", target=80, baseline=base)
    record = made.records()[0]
    assert record["steps_speedup"] == pytest.approx((3 * 4 * 5 / (7 * 8 * 9)) ** (1 / 3))
    assert (record["time_speedup"] is not None) == (record["step_time_speedup"] is not None) == is_one
    bold = [sum(row[column][1] for row in made.grid().rows) for column in range(-5, 0)]
    assert bold == [1, is_one, 1, is_one, is_one]


def test_figures_and_reports_have_a_time_axis_only_on_one_clock(pair, tmp_path):
    paths, is_one = pair
    runs = load(paths, tmp_path)
    assert ("(seconds)" in describe(kuiper.plot(runs))) == is_one
    if not is_one:
        with pytest.raises(UsageError, match="different clocks"):
            kuiper.plot(runs, x="time")
    with captured() as printed:
        print_table(compare(average(runs), 80))
    assert ("rounds to 80" in printed.getvalue()) == ("40 ± 24.8" not in printed.getvalue()) == (not is_one)
    with captured() as drawn:
        write(compose(runs, "pair", target=80), tmp_path / "report.md", "md")
    report = (tmp_path / "report.md").read_text()
    assert ("(seconds)" in drawn.getvalue()) == ("| time (s)" in report.replace("simulated time", "time")) == ("within 12 s" in report) == is_one
