"""One quantity has one value in the terminal, a table, a figure and a report. Expected values come from the pickles."""

import pickle
import re
from statistics import fmean

import pytest

import kuiper
from kuiper.analysis.chosen import tuned_lines
from kuiper.analysis.curves import average
from kuiper.analysis.report.content import compose
from kuiper.analysis.report.document import Grid
from kuiper.analysis.report.texts import latex
from kuiper.analysis.runs import X
from kuiper.analysis.summary import compare
from kuiper.analysis.tables import choose, text
from kuiper.cluster.study.finding import Finding, Need
from kuiper.display.curve_table import print_table
from kuiper.errors import UsageError
from kuiper.results.display_names import DisplayNames
from kuiper.results.notes import Note, facts_and_advice
from tests.support.noisy_studies import synthetic_study

AXES = {"aggregator": ["average", "median"], "seed": ["1", "2", "3"]}
TUNED = {"aggregator": ["average", "median"], "optimizer.lr": ["0.1", "1"], "seed": ["1", "2"]}
BY_TIME = {"over": "optimizer.lr", "by": "time_to_target"}
STUDIES = {
    "stop_at": {"axes": AXES, "stop_at": 65},
    "diverged seed": {"axes": AXES, "stop_at": 80, "fates": {1: "diverged"}},
    "tuned": {"axes": TUNED, "tune": {"over": "optimizer.lr"}},
    "tuned by time": {"axes": TUNED, "stop_at": 65, "tune": BY_TIME},
}


def evaluations(run) -> list[dict]:
    return list(pickle.loads((run.folder / "ps/training_perf").read_bytes())["perf"].values())


def grids(report) -> dict[str, Grid]:
    return {section.title: part for section in report.sections for part in reversed(section.parts) if isinstance(part, Grid)}


def seconds(shown: str) -> float:
    amount, unit = re.search(r"([\d.]+)(?: ± [\d.]+)? (s|min)\b", shown).groups()
    return float(amount) * (60 if unit == "min" else 1)


def seconds_in(grid: Grid, row: int, heading: str = "time") -> float:
    [(column, unit)] = [(at, found[1]) for at, name in enumerate(grid.header) if (found := re.search(rf"{heading} \((\w+)\)", name))]
    return seconds(f"{grid.rows[row][column][0]} {unit}")


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("draw", range(2))
@pytest.mark.parametrize("name", STUDIES)
def test_scores_and_times_are_the_same_everywhere(name, draw, tmp_path, capsys):
    study = synthetic_study(tmp_path, **STUDIES[name], interval=1, draw=draw)
    runs = choose(study)[0]
    scores, times = kuiper.table(study), kuiper.table(study, value="time_to_target", target=50)
    figure, report = kuiper.plot(study, x="time", target=50), grids(compose(study, "s", target=50))
    print_table(compare(average(runs), 50))
    terminal = capsys.readouterr().out.splitlines()
    drawn = [line.get_xydata() for line in figure.axes[0].lines]
    scale = 60 if "minutes" in figure.axes[0].get_xlabel() else 1

    for index, method in enumerate(AXES["aggregator"]):
        own = [evaluations(run) for run in runs.where({"aggregator": method})]
        sound = [each for each in own if each[-1]["loss"] == each[-1]["loss"]]
        score, end = (fmean(each[-1][key] for each in sound) for key in ("top_1: ", "clock"))
        time = fmean(next(one["clock"] for one in each if one["top_1: "] >= 50) for each in own)
        assert (scores.cells[method, ""].mean, times.cells[method, ""].mean) == pytest.approx((score, time))
        assert f"{score:.2f}" in terminal[1 + index] and f"{score:.2f}" in report["Scores"].rows[index][1][0]
        assert any(label.get_text().startswith(f"{score:.1f} ") for label in figure.texts)
        assert any(len(line) > 2 and line[-1] == pytest.approx([end / scale, score]) for line in drawn)
        assert any(len(line) == 1 and line[0] == pytest.approx([time / scale, 50]) for line in drawn)
        assert seconds(terminal[1 + index]) == seconds_in(report["Time and data to a target"], index) == pytest.approx(time, rel=0.005)
        if study.tune:
            assert f"accuracy {score:.2f}%" in tuned_lines(study)[index]
    assert "±" in terminal[-1] and "confidence interval" in terminal[-1]


def test_a_seed_that_has_ended_keeps_its_score_in_the_line_but_not_in_the_curve(tmp_path):
    runs = synthetic_study(tmp_path, AXES | {"aggregator": ["median"]}, stop_at=70, interval=1)
    series = [[each["top_1: "] for each in evaluations(run)] for run in runs]
    shortest, longest = min(map(len, series)), max(map(len, series))
    [curve] = average(runs)
    assert len(curve.values) == len(curve.along(X.TIME)) == shortest < longest

    figure = kuiper.plot(runs, x="step")
    line, *marks = figure.axes[0].lines
    assert list(line.get_ydata()) == pytest.approx([fmean(each[min(step, len(each) - 1)] for each in series) for step in range(longest)])
    assert [list(mark.get_xdata()) for mark in marks if mark.get_marker() == "|"] == [[shortest - 1]]
    subtitle = " ".join(" ".join(each.get_text() for each in figure.texts).split())
    assert "vertical bar" in subtitle and "±: 95 % confidence interval" in subtitle


def test_a_study_that_was_tuned_by_time_reports_the_time_to_that_target(tmp_path):
    study = synthetic_study(tmp_path, **STUDIES["tuned by time"], interval=1)
    for run in study:  # A second target, which none reaches.
        run.config["conf"]["stop_at"] |= {"top_1": 99}
    report, runs = compose(study, "s"), choose(study)[0]
    assert report.sections[0].title == "Time and data to a target"
    [grid] = report.sections[0].parts
    for row, line, method in zip(range(len(grid.rows)), tuned_lines(study), AXES["aggregator"]):
        own = runs.where({"aggregator": method})
        time = fmean(evaluations(run)[-1]["clock"] for run in own)
        assert seconds_in(grid, row) == seconds(line) == pytest.approx(time, rel=0.005)
        assert re.findall(r"optimizer.lr ([\d.]+)", line) == [f"{own[0].config['conf']['optimizer']['lr']:g}"]


def test_each_column_of_costs_has_one_unit(tmp_path):
    runs = synthetic_study(tmp_path, AXES | {"aggregator": ["average", "median", "krum"]}, stop_at=60)
    grid = grids(compose(runs, "s"))["Time and data to a target"]
    times = [seconds_in(grid, row) for row in range(3)]
    assert min(times) < 120 < max(times)
    assert grid.header[-1] == "data moved (kB)" and all(re.fullmatch(r"≤[\d.]+", shown) for row in grid.rows for shown, _ in row[3:])


@pytest.mark.parametrize(("interval", "is_coarse"), [(1, False), (2, False), (20, True)])
def test_an_interval_that_is_a_large_part_of_a_cost_is_named(interval, is_coarse, tmp_path):
    runs = synthetic_study(tmp_path, AXES, interval=interval)
    notes = [str(note) for note in kuiper.table(runs, target=60).notes if "eval_interval" in str(note)]
    assert len(notes) == is_coarse and all("20 steps" in note and "95%" in note for note in notes)
    assert not any("eval_interval" in str(note) for note in kuiper.table(runs).notes)


def test_a_tie_is_named_and_gets_no_advice_on_the_range(tmp_path):
    axes = TUNED | {"aggregator": ["median"]}
    study = synthetic_study(tmp_path, axes, {"over": "optimizer.lr"}, stop_at=40, interval=20)
    [tie] = [note for note in kuiper.table(study).notes if " tie" in str(note) or "edge" in str(note)]
    assert "0.1" in tie.fact and " tie" in tie.fact and "eval_interval" in tie.advice


def test_latex_typesets_facts_and_keeps_advice_in_comments(tmp_path):
    runs = synthetic_study(tmp_path, AXES, stop_at=60, interval=20)
    made = kuiper.table(runs, target=89)
    [note] = made.notes
    assert str(note) == f"{note.fact} {note.advice}" and "without stop_at" in note.advice and str(note) in text(made, "md")
    report = compose(runs, "s", target=89)
    for source in (text(made, "latex"), latex(report, {picture.name: [tmp_path] * 2 for picture in report.pictures})):
        typeset = "".join(line for line in source.splitlines() if not line.startswith("%"))
        assert f"% {note.advice}" in source and "might have reached" in typeset and "easier" not in typeset
    caveat = Note("clients mixed", "Clients mixed in a:", advice="write partition: natural.")
    assert facts_and_advice([caveat]) == (["Clients mixed in a."], [str(caveat)])


def test_a_baseline_may_name_a_choice_without_its_parameters(tmp_path):
    runs = synthetic_study(tmp_path, {"aggregator": ["krum.1", "krum.2", "krumby", "median.3"], "seed": ["1"]})
    short, whole = (kuiper.table(runs, target=50, baseline={"aggregator": name}) for name in ("median", "median.3"))
    assert short.records() == whole.records() and short.cells["median.3", ""].speedup == 1
    with pytest.raises(UsageError, match="ambiguous") as error:
        kuiper.table(runs, baseline={"aggregator": "krum"})
    assert error.value.remedy.endswith("krum.1, krum.2")


@pytest.mark.parametrize("x", [None, "step"])
@pytest.mark.parametrize("name", ["krum", "a_method_with_a_very_long_name_that_needs_several_lines"])
def test_labels_take_at_most_a_quarter_of_the_default_figure(name, x, tmp_path):
    figure = kuiper.plot(synthetic_study(tmp_path, {"aggregator": ["median", name], "seed": ["1", "2"]}), x=x)
    assert figure.axes[-1].get_position().x1 >= 0.75 - 1e-9
    boxes = [each.get_window_extent() for each in figure.texts]
    assert all(box.x1 <= figure.bbox.x1 and box.count_overlaps(boxes) == 1 for box in boxes)


def test_a_report_repeats_no_table(tmp_path):
    runs = synthetic_study(tmp_path, AXES, stop_at=60)
    titles = [section.title for section in compose(runs, "s", baseline={"aggregator": "average"}).sections]
    assert titles == ["Speed-up", "Scores", "Scores at equal steps, time and data", "Progress", "Time and data to a target", "Provenance"]


def test_an_unset_key_is_named_by_what_takes_its_place():
    keys = ("attack", "primary_metric", "local_update")
    assert [DisplayNames().setting(key, "none") for key in keys] == ["no attack", "default primary_metric", "built-in local_update"]


@pytest.mark.parametrize("options", [{"baseline": {"aggregator": "average"}}, {"value": "steps_to_target"}])
def test_a_report_on_other_costs_has_the_wall_time_only_of_real_runs(options, tmp_path):
    runs = synthetic_study(tmp_path, AXES, stop_at=60)
    assert "wall time" not in str(grids(compose(runs, "s", **options))["Time and data to a target"].header)
    for run in runs:
        run.config["job"]["mode"] = "cluster"
    grid = grids(compose(runs, "s", **options))["Time and data to a target"]
    wall = fmean(evaluations(run)[-1]["wall"] for run in runs.where({"aggregator": "average"}))
    assert seconds_in(grid, 0, "wall time") == pytest.approx(wall, rel=0.005)


@pytest.mark.parametrize(("baseline", "bases"), [
    ({"algorithm": "fedavg"}, [0, 0, 0]), ({"train_step": "none"}, [0, 0, 0]), ({"algorithm": "fedprox"}, [2, 2, 2]),
    ({"algorithm": "fedavg"}, [0, 1, 0, 1]),
])
def test_methods_share_a_baseline_unless_their_keys_are_crossed(baseline, bases, tmp_path):
    runs = synthetic_study(tmp_path, {"algorithm": ["fedavg", "fedprox"], "train_step": ["none", "mine"], "seed": ["1"]}, stop_at=60)
    runs = runs.having([*runs][: len(bases)])
    times = [evaluations(run)[-1]["clock"] for run in runs]
    table = kuiper.table(runs, rows="algorithm,train_step", value="time_to_target", baseline=baseline)
    assert [table.cells[row, ""].speedup for row in table.row_values] == pytest.approx([times[base] / time for base, time in zip(bases, times)])


def test_a_rounding_error_is_no_unspent_budget(tmp_path):
    runs = synthetic_study(tmp_path, {"aggregator": ["median"], "seed": ["1"]})
    budget = evaluations(runs[0])[3]["clock"] * (1 + 1e-14)
    assert not any("budget" in str(note) for note in kuiper.table(runs, at=f"time:{budget}s").notes)


def test_notes_on_tuning_leave_out_settings_that_all_methods_share(tmp_path):
    runs = synthetic_study(tmp_path, TUNED | {"batch_size": ["8"]}, tune={"over": "optimizer.lr"})
    assert [all(name in str(note) for name in TUNED["aggregator"]) and "batch" not in str(note) for note in kuiper.table(runs).notes if "edge" in str(note)] == [True]


def test_an_upgrade_does_not_hide_an_edited_file():
    files = dict.fromkeys(["kuiper/a.py", "kuiper/b.py", "kuiper/c.py", "spec/mine.py"], "changed")
    assert Finding(None, Need.AGAIN, files=files).because.startswith("spec/mine.py")
