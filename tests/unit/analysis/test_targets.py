"""Several targets, the default target, and costs that are only bounds."""

import csv
import io

import pytest

import kuiper
from kuiper.analysis.tables import text
from tests.compat.outputs import command_output

CURVES = {"fast": [85, 92, 95], "also": [81, 85, 91], "slow": [50, 82, 90]}
"""The accuracies at rounds 10, 20 and 30."""


@pytest.fixture
def runs(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    rows = [f"{name},{10 * at},{score}" for name, scores in CURVES.items() for at, score in enumerate([10, *scores])]
    (tmp_path / "t.csv").write_text("\n".join(["method,round,acc", *rows]))
    return kuiper.load("t.csv")


def test_a_cost_at_the_first_evaluation_is_an_upper_bound(runs):
    made = kuiper.table(runs, target=80)
    assert [made.entry_text(entry) for entry in made.cells.values()] == ["≤10", "≤10", "≤20"]
    assert text(made, "latex").count(r"$\leq$10") == 2
    assert [row["bound"] for row in csv.DictReader(io.StringIO(text(made, "csv")))] == ["≤", "≤", "≤"]
    assert command_output("plot --target 80", "t.csv").count("≤10") == 2
    assert command_output("report --target 80 -o out.md", "t.csv").count("≤10") == 2


@pytest.mark.parametrize(("baseline", "expected"), [
    ("slow", [("≥", 2), ("≥", 2), ("", 1)]), ("fast", [("", 1), ("", None), ("≤", 0.5)]),
])
def test_a_speedup_with_one_bound_is_a_bound_and_with_two_there_is_none(runs, baseline, expected):
    for value, field in (("rounds_to_target", "speedup"), (None, "steps_speedup")):
        made = kuiper.table(runs, value=value, target=80, baseline={"method": baseline})
        assert [(record[f"{field}_bound"], record[field] and round(record[field], 9)) for record in made.records()] == expected
        assert all(f"{bound}{ratio:.1f}" in repr(made) for bound, ratio in expected if ratio)


def test_every_target_gets_a_column(runs):
    written = command_output("report --table --target 80 --target 90 -q -o out.csv", "t.csv")
    found = [(row["target"], float(row["mean"])) for row in csv.DictReader(io.StringIO(written))]
    assert found == [("80%", 10), ("80%", 10), ("80%", 20), ("90%", 20), ("90%", 30), ("90%", 30)]
    header = kuiper.table(runs, target=[80, 90]).grid().header
    assert "80%" in header[1] and "90%" in header[2]


@pytest.mark.parametrize("command", ["plot", "report"])
def test_a_second_target_is_refused_where_only_one_fits(runs, command):
    printed = command_output(f"{command} --target 80 --target 90", "t.csv")
    assert "error" in printed and "80 and 90" in printed and "--table" in printed


def test_a_default_target_is_stated(runs):
    made = kuiper.table(runs, value="rounds_to_target")
    assert "90%" in made.caption and made.records()[0]["target"] == "90%" and "default target" in text(made, "latex")
    assert "default target" in command_output("plot", "t.csv")
    assert "default target" not in repr(kuiper.table(runs, target=90)) + command_output("plot --target 90", "t.csv")
