"""Which time is shown, and what marks, bands and captions claim. Expected values are worked by hand."""

import json
import pickle
import shutil
import subprocess
from collections import Counter
from pathlib import Path

import pytest
import yaml

import kuiper
from kuiper._base.score import Score
from kuiper.analysis import formats
from kuiper.analysis.curves import average
from kuiper.analysis.outcomes import Target
from kuiper.analysis.report.content import compose
from kuiper.analysis.report.document import Grid, Picture
from kuiper.analysis.runs import X
from kuiper.analysis.study import Runs
from kuiper.analysis.style import line_style
from kuiper.analysis.summary import compare
from kuiper.analysis.tuning_notes import wide_gaps
from kuiper.cli.plot import plot
from kuiper.cli.report import report
from kuiper.config.load import load
from kuiper.errors import UsageError
from tests.support.curves import time_to_accuracy
from tests.support.run_dirs import HEADER, config


@pytest.fixture
def run(tmp_path: Path):
    def write(rule, scores, step=1.0, pause=0.0, old=False, stall=0, move=0, diverged=0, host="a", **conf) -> Path:
        """Write a run that starts at 10% and pauses after each step for an evaluation."""
        folder = tmp_path / str(len(list(tmp_path.iterdir())))
        (folder / "ps").mkdir(parents=True)
        first, later = ([{"name": "ps", "host": name, "device": "cpu"}] for name in (host, "spare"))
        settings = config(rule, job=rule, **conf) | {"processes": later if move else first}
        settings["job"] |= {"first_placement": first, "moves": 1} if move else {}
        lines, perf = [{"event": "diverged", "step": diverged}] if diverged else [], {}
        for at, score in enumerate([10, *scores]):
            train = at * step + 44 * (0 < stall < at)
            times = {"clock": train + at * pause} | ({} if old else {"train_clock": train})
            perf[at] = {"round": at, "top_1: ": score, "loss": (100 - score) / 100, **times}
            lines += [{"event": "step", "step": at, "checkpoint": 0, **times}] if at else []
        lines += [{"event": "moved", "step": move, "before": first, "after": later}] if move and not old else []
        (folder / "config.yaml").write_text(yaml.safe_dump(settings))
        (folder / "ps/metrics.jsonl").write_text("".join(json.dumps(line) + "\n" for line in lines))
        (folder / "ps/training_perf").write_bytes(pickle.dumps({**HEADER, "format": 2, "perf": perf}))
        return folder

    return write


def column(runs: Runs, **options) -> list[tuple[str, bool]]:
    return [row[-1] for row in kuiper.table(runs, **options).grid().rows]


def texts(runs: Runs, **options) -> str:
    figure = kuiper.plot(runs, **options)
    found = [*figure.texts, *(text for legend in figure.legends for text in legend.get_texts())]
    return " ".join(" ".join(text.get_text() for text in found).split())


def parts(runs: Runs, title: str) -> list[Grid | Picture]:
    return next(each.parts for each in compose(runs, "", target=80).sections if each.title.startswith(title))


@pytest.mark.parametrize("old, times, word", [(False, [2, 4], "excludes"), (True, [12, 4], "includes")])
def test_train_clock_is_used_if_all_runs_have_it(run, old: bool, times: list[int], word: str) -> None:
    runs = kuiper.load(run("krum", [50, 90], pause=5), run("median", [50, 90], step=2, old=old))
    made = kuiper.table(runs, value="time_to_target", target=80)
    assert [entry.mean for entry in made.cells.values()] == times and f"Time {word} evaluations" in made.caption
    assert [line.get_xdata()[-1] for line in kuiper.plot(runs, width="column").axes[0].lines] == times
    assert f"time {word} evaluations" in texts(runs, x="time")
    assert [row[3][0] for row in parts(runs, "Time and")[0].rows] == [f"{time}" for time in times]
    row = compare(average(runs), 80)[0]
    assert (row["time_to_target"], time_to_accuracy(runs[0], 80), runs[0].clock[-1]) == (12, 12, 12)
    assert row["train_time_to_target"] == (None if old else 2)


@pytest.mark.parametrize("event, mark, time", [({"stall": 1}, "stalled", 46), ({"move": 1}, "moved", 2)])
def test_only_times_after_a_disturbance_are_marked(run, event: dict, mark: str, time: int) -> None:
    runs = kuiper.load(run("krum", [50, 90, 90], **event))
    assert column(runs, value="time_to_target", target=80)[0][0] == f"{time} ({mark})"
    assert column(runs, value="time_to_target", target=50)[0][0] == "1"
    assert mark in column(runs, value="clock")[0][0] and compare(average(runs), 80)[0]["target_mark"] == mark
    assert mark not in f"{kuiper.table(runs)}{kuiper.table(runs, target=80)}{texts(runs, x='step')}"
    assert mark in texts(runs) and mark in texts(runs, width="column")
    assert (f"{time} ({mark})", False) in parts(runs, "Time and")[0].rows[0]


def test_a_legend_names_the_host_that_a_run_moved_to(run) -> None:
    runs = kuiper.load(run("krum", [50, 90], move=1, old=True), run("krum", [50, 90], host="b"))
    assert "hosts=a → spare, moved" in texts(runs)


@pytest.mark.parametrize("other", ["krum", "median"])
def test_captions_say_that_time_is_simulated(run, other: str) -> None:
    runs = kuiper.load(run("krum", [50, 90], mode="simulate"), run(other, [50, 90], 2, mode="simulate", steps=9))
    captions = [kuiper.table(runs, value=value).caption for value in ("time_to_target", "clock")]
    captions += [texts(runs), *(parts(runs, title)[-1].caption for title in ("Scores at", "Progress", "Time and"))]
    for caption in captions:
        assert "is simulated" in caption and ("aggregation takes no time" in caption) == (other != "krum")


@pytest.mark.parametrize("scores, diverged, shown", [
    ([85, 85, 24], 3, "1 (diverged later)"), ([85, 85, 71], 0, "1 (target lost)"), ([85, 85, 73], 0, "1"), ([85, 20, 85], 0, "1"),
])
def test_a_lost_target_is_marked_and_does_not_win(run, scores: list[int], diverged: int, shown: str) -> None:
    runs = kuiper.load(run("ctma", scores, diverged=diverged), run("krum", [50, 80, 87]))
    assert column(runs, target=80) == [(shown, shown == "1"), ("2", shown != "1")]
    assert compare(average(runs), 80)[0]["target_mark"] == shown.strip("1 ()")


@pytest.mark.parametrize("last, is_lost", [(99, False), (79, False), (77, True)])
def test_a_target_for_the_loss_is_lost_when_the_loss_rises(run, last, is_lost):
    """The losses are 0.15, and then 0.01, 0.21 or 0.23. The target is lost above 0.22."""
    [loaded], target = kuiper.load(run("krum", [85, last])), Target(Score("loss", "loss", lower_is_better=True), 0.2)
    assert target.marks(loaded, X.TIME) == ["target lost"] * is_lost


def test_a_caption_names_a_test_only_if_it_ran(run) -> None:
    two = [run(rule, [score], seed=seed) for rule, score in (("krum", 90), ("median", 80)) for seed in (1, 2)]
    runs = kuiper.load(*two, run("ctma", [85]))
    assert column(runs) == [("90.00 ± 0.00", True), ("80.00 ± 0.00", False), ("85.00 (1 of 2 seeds)", False)]
    assert "Not tested: ctma. Too few seeds to tell from the best: median." in kuiper.table(runs).caption
    assert "No significance test was possible." in kuiper.table(runs[1:4]).caption


def test_the_worst_case_is_a_table_or_a_column(run, tmp_path: Path) -> None:
    scores = {("alie", 1): 90, ("alie", 2): 60, ("ipm", 1): 70, ("ipm", 2): 80}
    folders = [str(run("krum", [score], attack={"_name_": name}, seed=seed)) for (name, seed), score in scores.items()]
    for columns, means in (("attack", [75, 75, 65]), ("", [65])):
        made = kuiper.table(kuiper.load(*folders), columns=columns, worst_over="attack")
        assert [record["mean"] for record in made.records()] == means
        report(folders, tmp_path / "t.md", columns=columns, alone=True, worst_over="attack")
        assert (tmp_path / "t.md").read_text() == str(made)


@pytest.mark.parametrize("seeds, band, edges, words", [
    (2, None, [50, 52], "their range"), (3, None, [53 - 8.9567, 53 + 8.9567], "confidence"), (3, "range", [50, 57], "(50.0 to 57.0)"),
    (3, "std", [53 - 13**0.5, 53 + 13**0.5], "53.0 ± 3.6"), (3, "none", [], "53.0 %"),
])
def test_bands(run, seeds: int, band: str | None, edges: list[float], words: str) -> None:
    runs = kuiper.load(*(run("krum", [score], seed=score) for score in [50, 52, 57][:seeds]))
    fills = kuiper.plot(runs, x="step", band=band, width="column").axes[0].collections
    assert sorted({y for fill in fills for x, y in fill.get_paths()[0].vertices if x == 1}) == pytest.approx(edges, abs=1e-3)
    assert words in texts(runs, band=band)


def test_no_curve_has_a_cross_as_its_marker() -> None:
    assert not {line_style(index)["marker"] for index in range(100)} & set("xX+P")


@pytest.mark.parametrize("function, name, value", [
    *((function, "target", value) for function in ("plot", "table") for value in (0.9, 101, float("nan"), "high", [[90]], True)),
    ("table", "rows", ["aggregator"]), ("table", "value", 1), ("table", "baseline", "aggregator=krum"),
    ("plot", "band", "sd"), ("plot", "y", 3), ("plot", "panels", ["attack"]), ("plot", "output", 3),
])
def test_python_refuses_bad_arguments(run, function: str, name: str, value) -> None:
    with pytest.raises(UsageError, match=name):
        getattr(kuiper, function)(kuiper.load(run("krum", [90])), **{name: value})


def test_labels_stay_as_typed(tmp_path: Path) -> None:
    conf = "{algorithm: parameter_server, num_workers: 2, dataset: synthetic, model: softmax, steps: 2}"
    (tmp_path / "c.yml").write_text(f"job_name: a\nmode: simulate\nlabels: {{seed=1: 1e-3, seed=2: 0.10, seed=3: 007}}\njob_conf: {conf}")
    assert [*load(tmp_path / "c.yml").labels.values()] == ["1e-3", "0.10", "007"]


def test_symbols_become_latex_commands_and_others_are_named() -> None:
    assert formats.escaped("ℓ₂, ϵ ≈ 1") == r"$\ell$$_{2}$, $\epsilon$ $\approx$ 1"
    assert "% pdfLaTeX may not know 中:" in formats.latex(formats.Grid(["é中"], [], "ℓ"))


@pytest.mark.skipif(not shutil.which("pdflatex"), reason="needs pdflatex")
def test_every_symbol_compiles(tmp_path: Path) -> None:
    symbols = "".join(formats._LATEX)
    table = formats.latex(formats.Grid(["a"], [[(symbols, True)]], symbols))
    (tmp_path / "t.tex").write_text(rf"\documentclass{{article}}\usepackage{{booktabs,graphicx}}\begin{{document}}{table}\end{{document}}")
    done = subprocess.run(["pdflatex", "-interaction=nonstopmode", "t.tex"], cwd=tmp_path, capture_output=True)
    assert done.returncode == 0, done.stdout[-1500:]


def test_a_wide_gap_beside_the_winner_is_reported() -> None:
    tried, space = [0.0228, 1.79, 0.0393, 0.271], {"log": [0.01, 2]}
    assert wide_gaps(0.0393, tried, space) == [(0.0393, 0.271)]
    assert not wide_gaps(0.0228, tried, space) and not wide_gaps(0.0393, tried, tried)
    assert wide_gaps(2, [1, 2, 9], {"int": [1, 10]}) and not wide_gaps(2, [1, 2, 3], {"int": [1, 3]})


@pytest.mark.parametrize("full", [1, 100])
def test_fedscale_in_percent_or_fractions_is_read_once(tmp_path: Path, monkeypatch, capsys, full: int) -> None:
    perf = {at: {"round": at, "clock": 60.0 * at, "top_1": full * share, "loss": 1.0} for at, share in ((1, 0.005), (2, 0.6))}
    (path := tmp_path / "testing_perf").write_bytes(pickle.dumps({"task": "cv", "perf": perf}))
    reads, read_bytes = Counter(), Path.read_bytes
    monkeypatch.setattr(Path, "read_bytes", lambda self: reads.update([self]) or read_bytes(self))
    plot([str(path)], tmp_path / "a.svg", as_json=True)
    assert json.loads(capsys.readouterr().out)["configurations"][0]["curve"]["top_1"] == [0.5, 60] and reads[path] == 1
