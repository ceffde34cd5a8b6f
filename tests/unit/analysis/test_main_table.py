"""A paper's main table and figure: the layout, several values, each run's own target, and the looks."""

import csv
import itertools
import re
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

import kuiper
from kuiper.analysis import formats, loading
from kuiper.analysis.comparison.layout import Layout
from kuiper.analysis.notes import MethodsNote, Part, merged
from kuiper.analysis.report.document import Report, Section
from kuiper.analysis.report.page import page
from kuiper.analysis.report.texts import markdown
from kuiper.analysis.runs import load_runs
from kuiper.analysis.study import Runs
from kuiper.analysis.style import COLOURS, MARKERS
from kuiper.analysis.tables import text
from kuiper.record import Recorder
from kuiper.results.notes import changed_since
from tests.support.commands import called
from tests.support.run_dirs import HEADER, config

METHODS = ["FedAvg", "FedProx", "SCAFFOLD", "FedCal (ours)"]
GAIN = dict(zip(METHODS, (10, 15, 20, 30), strict=True))


def study(folder: Path, axes: dict, conf=lambda cell: {}, follows=lambda cell: {}, labels=None) -> Runs:
    """Write runs that gain `GAIN` points (half on `hard`) in each of three evaluations, which take 10 steps and 1 MB."""
    cells = [dict(zip(axes, values, strict=True)) for values in itertools.product(*axes.values())]
    cells = [cell | follows(cell) for cell in cells]
    folders = [folder / str(index) for index in range(len(cells))]
    for run, cell in zip(folders, cells, strict=True):
        (run / "ps").mkdir(parents=True)
        method, dataset, seed = cell.get("method") or cell["algorithm"], cell.get("dataset", "easy"), int(cell.get("seed", 1))
        settings = config(method, seed=seed, dataset={"_name_": dataset}, alpha=cell.get("alpha"), **conf(cell))
        settings["job"]["settings"] = {"labels": labels or {}}
        (run / "config.yaml").write_text(yaml.safe_dump(settings))
        with Recorder(run / "ps", "ps", HEADER) as recorder:
            for index in range(4):
                if index:
                    recorder.step(10 * index, bytes_in=600_000, bytes_out=400_000)
                recorder.evaluation(10 * index, 2.0 * index, 1.0, top_1=seed + index * GAIN[method] / (1 + (dataset == "hard")))
    return Runs(load_runs(folders, dict.fromkeys(folders, "SUCCEEDED")), cells)


def own_target(cell: dict) -> dict:
    return {"stop_at": {"top_1": {"easy": 30, "hard": 10}[cell["dataset"]]}}


@pytest.fixture
def report(tmp_path, monkeypatch):
    def run(runs: Runs, file: str, *options: str) -> str:
        monkeypatch.setattr(loading, "load_chosen", lambda *_, **__: runs)
        assert called(monkeypatch, "report", "study", "-o", str(tmp_path / file), *options) == 0
        return (tmp_path / file).read_text()

    return run


def rows_of(markdown_text: str) -> list[list[str]]:
    return [[cell.strip() for cell in line.strip("|").split("|")] for line in markdown_text.splitlines() if line.startswith("| ")]


@pytest.mark.parametrize("order", [("alpha", "algorithm"), ("algorithm", "alpha")])
def test_methods_are_the_rows_for_readers_and_programs_alike(tmp_path, report, order):
    values = {"alpha": ["0.1", "1"], "algorithm": METHODS[:2]}
    runs = study(tmp_path, {axis: values[axis] for axis in order})
    assert rows_of(report(runs, "t.md", "--table"))[1:] == [["FedAvg", "31.00", "31.00"], ["FedProx", "**46.00**", "**46.00**"]]
    assert (kuiper.table(runs).rows, kuiper.table(runs).columns) == ("algorithm", "alpha")
    assert report(runs, "t.csv", "--table").startswith("algorithm,alpha,score,")


def test_every_condition_is_a_column_so_that_bold_compares_only_methods(tmp_path):
    runs = study(tmp_path, {"alpha": ["0.1", "1"], "dataset": ["easy", "hard"], "method": METHODS})
    made = kuiper.table(runs)
    assert made.row_values == METHODS and len(made.column_values) == 4
    assert {row for (row, _), entry in made.cells.items() if entry.best} == {"FedCal (ours)"}


def test_a_setting_that_follows_the_dataset_is_no_method_and_one_that_follows_the_method_is_shown(tmp_path):
    axes = {"dataset": ["easy", "hard"], "algorithm": METHODS[:2]}
    runs = study(tmp_path, axes, follows=lambda cell: {"model": cell["dataset"], "local_update": cell["algorithm"]})
    assert Layout.for_reading(runs) == Layout("algorithm,local_update", "dataset", bound=("model",))
    assert Layout.of(runs).rows == "algorithm"
    renamed = Runs(runs, [{axis: value for axis, value in runs.cell(run).items() if axis != "algorithm"} for run in runs])
    assert Layout.for_reading(renamed) == Layout("local_update", "dataset", bound=("model",))


VALUES = ["--value", "top_1", "--value", "rounds_to_target", "--value", "bytes_to_target"]


def test_several_values_in_every_format(tmp_path, report, capsys):
    runs = study(tmp_path, {"method": METHODS[::3], "dataset": ["easy", "hard"]}, own_target)
    header, *rows = rows_of(report(runs, "t.md", "--table", *VALUES))
    assert header[1:4] == [f"easy (target 30%), {name}" for name in ("accuracy (%)", "steps", "traffic (MB)")]
    assert rows == [["FedAvg", "31.00", "≤30", "≤3", "16.00", "≤20", "≤2"], ["FedCal (ours)", "**91.00**", "**≤10**", "**≤1**", "**46.00**", "**≤10**", "**≤1**"]]
    assert rows_of(capsys.readouterr().out) == [header, *rows]
    assert r"\multicolumn{3}{c}{hard (target 10\%)}" in report(runs, "t.tex", "--table", *VALUES)
    assert '<th colspan="3" scope="colgroup">hard (target 10%)</th>' in report(runs, "r.html", *VALUES)
    for options in (["--table"], []):
        records = csv.DictReader(report(runs, "t.csv", *options, *VALUES).splitlines())
        found = [(one["score"], float(one["mean"]), one["target"]) for one in records if (one["method"], one["dataset"]) == ("FedAvg", "hard")]
        assert found == [("top_1", 16, ""), ("rounds_to_target", 20, "10%"), ("bytes_to_target", 2e6, "10%")]


def test_each_option_applies_to_the_values_that_take_it(tmp_path, report, monkeypatch, capsys):
    runs = study(tmp_path, {"method": METHODS[::3]})
    options = ["--table", "--baseline", "FedAvg", "--target", "20", "--at", "last:2"]
    assert rows_of(report(runs, "t.md", *options, *VALUES[:4]))[2] == ["FedCal (ours)", "**76.00**", "**≤10 (≥2.0×)**"]
    assert called(monkeypatch, "report", "study", "--table", "--target", "20", "--value", "top_1", "--value", "loss") != 0
    assert "has no target" in capsys.readouterr().err


def test_a_run_without_stop_at_has_the_target_of_its_dataset(tmp_path):
    axes = {"method": METHODS[::3], "dataset": ["easy", "hard"]}
    runs = study(tmp_path / "a", axes, lambda cell: {} if cell["method"] == "FedAvg" else own_target(cell))
    assert [(one["mean"], one["target"]) for one in kuiper.table(runs, value="rounds_to_target").records()[:2]] == [(30, "30%"), (20, "10%")]
    without = kuiper.table(study(tmp_path / "b", axes), value="rounds_to_target")
    assert [one["target"] for one in without.records()[:2]] == ["86%", "43%"]  # 95% of 91 and of 46
    assert {one["target"] for one in kuiper.table(runs, value="rounds_to_target", target=20).records()} == {"20%"}


def test_costs_of_different_targets_are_not_compared(tmp_path):
    runs = study(tmp_path, {"method": METHODS[::3]}, lambda cell: {"stop_at": {"top_1": 10 if cell["method"] == "FedAvg" else 90}})
    made = kuiper.table(runs, value="rounds_to_target", baseline={"method": "FedAvg"})
    assert rows_of(text(made, "md"))[1:] == [["FedAvg", "≤10 (1.0×) (target 10%)"], ["FedCal (ours)", "≤30 (target 90%)"]]
    assert any("different targets" in str(note) for note in made.notes)
    assert kuiper.table(runs, baseline={"method": "FedAvg"}).records()[1]["steps_speedup"] is None


def test_a_method_keeps_its_colour_and_marker(tmp_path):
    runs = study(tmp_path, {"alpha": ["0.1", "1"], "method": METHODS})
    figures = [
        kuiper.plot(runs, width="page"), kuiper.plot(runs, panels="alpha"), kuiper.plot(runs, x="alpha"),
        kuiper.plot(runs.where({"method": METHODS[2:], "alpha": 1}), width="column"),
    ]
    assert kuiper.plot(runs.where({"method": "SCAFFOLD"}), panels="alpha").axes[0].lines[0].get_color() == COLOURS[2]
    for figure in figures:
        [legend] = figure.legends
        own = [line for name, line in zip(legend.get_texts(), legend.legend_handles, strict=True) if "SCAFFOLD" in name.get_text()]
        assert {(line.get_color(), line.get_marker()) for line in own} == {(COLOURS[2], MARKERS[2])}
        assert len({line.get_linestyle() for line in own}) == len(own)


def test_each_dataset_has_a_panel_with_its_own_axis(tmp_path):
    easy, hard = kuiper.plot(study(tmp_path, {"method": METHODS, "dataset": ["easy", "hard"]}), width="page").axes
    assert (easy.get_title("left"), hard.get_title("left")) == ("easy", "hard")
    assert hard.get_ylim()[1] < 60 < easy.get_ylim()[1] and hard.get_yticklabels()


@pytest.mark.parametrize("label", ["μ", "q", "top-k ratio"])
def test_a_label_stays_as_typed_on_an_axis(tmp_path, label):
    runs = study(tmp_path, {"alpha": ["0.1", "1"], "method": METHODS[:1]}, labels={"alpha": label})
    assert kuiper.plot(runs, x="alpha").axes[0].get_xlabel() == label


def test_equal_notes_are_merged():
    said = [("A", "lr 1"), ("B", "lr 2"), ("C", "lr 1")]
    notes = merged(MethodsNote.of("tuning range", "At the edge", [Part({"method": name}, name, fact)], "Widen it.") for name, fact in said)
    assert list(map(str, notes)) == ["At the edge (A, C: lr 1; B: lr 2). Widen it."] and notes[0].code == "tuning range"


def test_a_report_begins_with_results():
    made = Report("title", [], ["a doubt"], [Section("Scores", ["the numbers"]), Section("Progress", ["the curves"])])
    for written in (page(made), markdown(made, {})):
        assert written.index("the numbers") < written.index("a doubt") < written.index("the curves")


def test_changed_files_are_not_typeset():
    notes = changed_since("code changed", "Code", {Path("run"): ["mine.py"]})
    lines = formats.latex(formats.Grid(["a"], [[("b", False)]], "Caption.", notes)).splitlines()
    assert [line[0] for line in lines if "mine.py" in line] == ["%"] and any("has changed" in line for line in lines if line[0] != "%")


@pytest.mark.skipif(not shutil.which("pdflatex"), reason="needs pdflatex")
def test_four_methods_with_check_marks_fit_one_column(tmp_path):
    labels = {"alpha": "heterogeneity α", "alpha=0.1": "✗", "alpha=1": "✓"}
    runs = study(tmp_path, {"method": METHODS, "alpha": ["0.1", "1"], "seed": ["1", "2", "3"]}, labels=labels)
    latex = text(kuiper.table(runs.having(runs[1:], [runs.cell(runs[0])])), "latex")
    assert r"\begin{table}" in latex and "1 of 3 missing" in latex
    body = re.search(r"(?s)\\medskip(.*?)\\resizebox.*?(\\begin\{tabular\}.*\\end\{tabular\})\}", latex)
    (tmp_path / "t.tex").write_text(
        r"\documentclass[twocolumn]{article}\usepackage{booktabs,graphicx}\begin{document}" + latex
        + rf"\sbox0{{{body[1]}{body[2]}}}\typeout{{WIDTH \the\wd0}}\end{{document}}"
    )
    done = subprocess.run(["pdflatex", "-interaction=nonstopmode", "t.tex"], cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout
    assert float(re.search(r"WIDTH ([\d.]+)pt", done.stdout)[1]) <= 85 / 25.4 * 72.27  # without scaling


def test_a_legend_leaves_out_a_setting_that_follows_the_panel_although_a_method_lacks_it(tmp_path):
    axes = {"method": METHODS[:2], "dataset": ["easy", "hard"]}
    runs = study(tmp_path, axes, follows=lambda cell: {"model": cell["dataset"] if cell["method"] == "FedAvg" else "–"})
    assert [name.get_text() for name in kuiper.plot(runs, width="page").legends[0].get_texts()] == METHODS[:2]
