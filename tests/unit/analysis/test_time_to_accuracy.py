"""Speed-ups, scores within budgets, and their figures. Expected values come from the pickles, through SciPy."""

import csv
import html
import itertools
import json
import pickle
import re
from dataclasses import replace
from pathlib import Path

import matplotlib
import numpy as np
import pytest
import yaml
from scipy import stats

import kuiper
from kuiper.analysis.report.content import compose
from kuiper.analysis.report.document import Grid, Picture
from kuiper.analysis.report.page import page
from kuiper.analysis.study import Runs
from kuiper.analysis.tables import text
from kuiper.errors import UsageError
from kuiper.record import Recorder
from kuiper.results.notes import Note
from kuiper.spec.study import folder_name
from tests.support.commands import called
from tests.support.run_dirs import HEADER, config
from tests.support.simulating import simulate

SEEDS, BASELINE = (1, 2, 3), {"selector": "random"}
JOB = {"algorithm": {"fedavg": {"clients_per_round": 4, "local_steps": 2, "overcommit": 1.3}}, "num_workers": 30, "dataset": "digits", "devices": "phones",
       "model": "softmax", "optimizer": {"sgd": {"lr": 0.1}}, "batch_size": 8, "rounds": 1000, "eval_interval": 2, "stop_at": {"clock": 100}}


@pytest.fixture(scope="module")
def study(tmp_path_factory) -> dict[str, list[Path]]:
    return {name: [simulate(tmp_path_factory.mktemp(name), JOB | {"selector": name, "seed": seed}) for seed in SEEDS] for name in ("random", "oort")}


def pickled(folder: Path) -> list[dict]:
    return list(pickle.loads((folder / "ps/training_perf").read_bytes())["perf"].values())


def written(folder: Path, scores: list[float], seconds: float = 1.0, **conf) -> Path:
    """Write a run that begins at 10% and is evaluated at every second step. A score of 0 diverges."""
    folder /= "-".join(map(str, conf.values()))
    (folder / "ps").mkdir(parents=True)
    (folder / "config.yaml").write_text(yaml.safe_dump(config(**{key: {"_name_": one} if isinstance(one, str) else one for key, one in conf.items()})))
    with Recorder(folder / "ps", "ps", HEADER) as recorder:
        for index, score in enumerate([10, *scores]):
            for step in (2 * index - 1, 2 * index) if index else ():
                recorder.step(step, loss=step, train_own=step, server_own=step)
            recorder.evaluation(2 * index, 2 * index * seconds, 1.0 if score else np.nan, top_1=score, validation_top_1=score)
    return folder


def test_speedups_equal_scipy_on_the_pickles(study, tmp_path, monkeypatch) -> None:
    def costs(folder):
        first = next(each for each in pickled(folder) if each["top_1: "] >= 65)
        return first["round"], first["clock"] / first["round"], first["clock"]

    random, oort = (np.array([*map(costs, folders)]) for folders in study.values())
    for name in ("t.csv", "t.md"):
        options = "--table", "--target", "65", "--baseline", "selector=random", "--at", "last:2", "-o", str(tmp_path / name)
        assert called(monkeypatch, "report", *map(str, study["random"] + study["oort"]), *options) == 0
    _, row = csv.DictReader((tmp_path / "t.csv").read_text().splitlines())
    for name, theirs, own in zip(("steps", "step_time", "time"), random.T, oort.T, strict=True):
        expected = [stats.gmean(theirs / own), *np.exp(stats.ttest_rel(np.log(theirs), np.log(own)).confidence_interval())]
        assert [float(row[f"{name}_speedup{end}"]) for end in ("", "_low", "_high")] == pytest.approx(expected)
        assert "{:.2f}× ({:.2f}–{:.2f})".format(*expected) in (tmp_path / "t.md").read_text()
    assert (row["score"], float(row["speedup"])) == ("steps_to_target", pytest.approx(random[:, 0].mean() / oort[:, 0].mean()))
    assert float(row["at_mean"]) == pytest.approx(np.mean([each["top_1: "] for folder in study["oort"] for each in pickled(folder)[-2:]]))


@pytest.mark.parametrize("at, amount, keys", [("time:100", 100, ["clock"]), ("time:1m", 60, ["clock"]), ("bytes:200kB", 2e5, ["bytes_in", "bytes_out"])])
def test_a_budget_takes_the_last_evaluation_within_it(study, at, amount, keys) -> None:
    records = kuiper.table(kuiper.load(*study["random"], *study["oort"]), at=at).records()
    for record, folders in zip(records, study.values(), strict=True):
        within = [[each for each in pickled(folder) if sum(map(each.get, keys)) <= amount][-1] for folder in folders]
        scores = [each["top_1: "] for each in within]
        expected = np.mean(scores), stats.t.ppf(0.975, 2) * stats.sem(scores), amount - min(sum(map(each.get, keys)) for each in within)
        assert (record["mean"], record["half_width"], record["before_budget"]) == pytest.approx(expected)
    assert any(record["best"] for record in records)


def test_a_page_on_a_time_limit(study) -> None:
    runs = kuiper.load(*study["random"], *study["oort"])
    [note] = [note for note in kuiper.table(runs).notes if "--at time:100" in str(note)]
    assert all(f"{max(pickled(folder)[-1]['clock'] for folder in folders):.0f} s" in str(note) for folders in study.values())
    within = kuiper.table(runs, at="time:100")
    report = compose(runs.having(runs, notes=[Note("other", "A note on all tables.")]), "s", target=65, baseline=BASELINE, at="last:2")
    grids = [part for section in report.sections for part in section.parts if isinstance(part, Grid)]
    assert "time per round" in grids[0].header and "last 2" in grids[1].caption
    assert within.grid().rows in [grid.rows for grid in grids] and note not in within.notes
    shown = page(report)
    assert {shown.count(html.escape(str(note))) for grid in grids for note in grid.notes} == {1}


def test_a_label_shows_the_mean_of_the_last_scores_and_a_notebook_gets_an_image(study, monkeypatch) -> None:
    monkeypatch.setitem(matplotlib.rcParams, "backend", "svg")
    figure = kuiper.plot(kuiper.load(*study["random"]), x="time")
    lasts = [pickled(folder)[-1] for folder in study["random"]]
    assert len({len(pickled(folder)) for folder in study["random"]}) > 1
    assert any(label.get_text().startswith(f"{np.mean([each['top_1: '] for each in lasts]):.1f} ±") for label in figure.texts)
    assert figure._repr_png_().startswith(b"\x89PNG") and matplotlib.rcParams["backend"] == "svg"


def test_each_column_of_a_tuned_study_is_ranked_by_itself(tmp_path) -> None:
    cells = [dict(zip(("selector", "batch_size", "seed"), each, strict=True)) for each in itertools.product(("random", "oort"), (1, 2), SEEDS)]
    good = {("random", 1): ([90, 90], 4.0), ("oort", 2): ([50, 90], 1.0)}
    folders = [written(tmp_path, *good.get((cell["selector"], cell["batch_size"]), ([20, 20], 1.0)), **cell) for cell in cells]
    runs = Runs(kuiper.load(*folders), [{key: str(one) for key, one in cell.items()} for cell in cells], {"over": "batch_size"})
    made = kuiper.table(runs, target=80, baseline=BASELINE)
    random, oort = made.grid().rows
    assert [shown.split()[0] for shown, _ in oort[3:]] == ["≤0.50×", "4.00×", "≤2.00×"]
    assert [best for _, best in oort[1:]] == [not best for _, best in random[1:]] == [False, True, False, True, True]
    above, below = text(made, "latex").split(r"\bottomrule")
    assert len(re.findall(r"\.[ }]", re.search(r"\\caption.*", above)[0])) == 2 and "Bold" in below and "was chosen" in below


@pytest.mark.parametrize("side", ["random", "oort"])
@pytest.mark.parametrize("score, reason, speedup", [(50, "not reached", "–"), (0, "diverged", "2 of 3 seeds")])
def test_a_seed_that_misses_the_target_is_shown(tmp_path, side, score, reason, speedup) -> None:
    folders = [written(tmp_path, [20, score if (name, seed) == (side, 2) else 90], selector=name, seed=seed) for name in ("random", "oort") for seed in SEEDS]
    rows = {row[0][0]: row[1:] for row in kuiper.table(kuiper.load(*folders), target=80, baseline=BASELINE).grid().rows}
    assert f"1 of 3 {reason}" in rows[side][0][0] and not any(best for _, best in rows[side])
    assert all(speedup in shown for shown, _ in rows["oort"][2:])


@pytest.mark.parametrize("options, expected", [
    ({}, [2, 3]), ({"rows": "attack", "columns": "selector"}, [2, 3]), ({"worst_over": "attack"}, [3]), ({"columns": "attack", "worst_over": "attack"}, [2, 3, 3]),
])
def test_each_row_follows_its_own_baseline(tmp_path, options, expected) -> None:
    seconds = {("random", "a"): 2.0, ("oort", "a"): 1.0, ("random", "b"): 12.0, ("oort", "b"): 4.0}
    runs = kuiper.load(*(written(tmp_path, [20, 90], each, selector=name, attack=attack) for (name, attack), each in seconds.items()))
    grid = kuiper.table(runs, target=80, baseline=BASELINE, at="best", **options).grid()
    assert [row[-2] for row in grid.rows] == [entry for each in expected for entry in (("1.00×", False), (f"{each}.00×", True))]
    assert {*map(len, grid.rows)} == {len(grid.header)}


@pytest.mark.parametrize("value", ["train_own", "server_own", "training_loss"])
def test_a_window_names_its_steps_and_reads_returned_numbers(tmp_path, value) -> None:
    runs = kuiper.load(written(tmp_path, [50] * 8, seed=1))
    for count, first, share in ((3, 12, []), (5, 8, ["50%"])):
        made = kuiper.table(runs, value=value, at=f"last:{count}")
        assert made.records()[0]["mean"] == (first + 16) / 2 and f"{first} to 16" in made.caption
        assert re.findall(r"\d+%", json.dumps(list(map(str, made.notes)))) == share
    within = kuiper.table(runs, value=value, at="time:7")
    assert within.records()[0]["mean"] == 6 and re.search(r"\n%.*eval_at_time: \[7\]", text(within, "latex"))


def test_a_validation_target_decides_the_tables_and_the_figure(tmp_path) -> None:
    job = JOB | {"validation": 0.15, "stop_at": {"validation_top_1": 75}}
    folders = [[simulate(tmp_path / f"{name}{seed}", job | {"selector": name, "seed": seed}) for seed in (1, 2)] for name in ("random", "oort")]
    rounds = [np.mean([pickled(folder)[-1]["round"] for folder in own]) for own in folders]
    runs = kuiper.load(*folders[0], *folders[1])
    assert [record["mean"] for record in kuiper.table(runs, baseline=BASELINE).records()] == rounds
    parts = {section.title: section.parts[0] for baseline in (None, BASELINE) for section in compose(runs, "s", baseline=baseline).sections}
    assert all("validation accuracy" in parts[title].caption for title in ("Speed-up", "Progress", "Time and data to a target"))
    assert [float(row[2][0].removeprefix("≤")) for row in parts["Time and data to a target"].rows] == rounds
    line = parts["Progress"].draw(None).axes[0].lines[0]
    assert line.get_ydata()[1] == pytest.approx(np.mean([pickled(folder)[1]["validation_top_1"] for folder in folders[0]]))


def ended(runs: Runs, cause: str = "stop_at") -> Runs:
    return runs.having([replace(run, early_end={"cause": cause, "reason": "", "step": run.rounds[-1], "steps": 20}) for run in runs])


@pytest.mark.parametrize("cause", ["stop_at", "patience"])
def test_a_seed_that_was_ended_below_the_target_is_explained(tmp_path, cause) -> None:
    runs = ended(kuiper.load(written(tmp_path, [85], seed=1), written(tmp_path, [90], seed=2)), cause)
    for target, count in ((86, 1), (80, 0)):
        made = kuiper.table(runs, target=target)
        assert made.records()[0]["ended_early"] == sum(cause in str(note) for note in made.notes) == count


def test_the_mean_cost_is_marked_beyond_the_end_of_the_shortest_seed(tmp_path) -> None:
    scores = {("random", 1): [90], ("random", 2): [20, 30, 90], ("oort", 1): [90], ("oort", 2): [50]}
    runs = ended(kuiper.load(*(written(tmp_path, each, selector=name, seed=seed) for (name, seed), each in scores.items())))
    [picture] = [part for section in compose(runs, "s", target=80).sections for part in section.parts if isinstance(part, Picture)]
    axes = picture.draw(None).axes[0]
    [mark] = [line for line in axes.lines if len(line.get_xdata()) == 1 and line.get_marker() != "|"]
    assert mark.get_xydata().tolist() == [[4, 80]] and mark.get_color() == axes.lines[0].get_color() and axes.get_xlim()[1] > 4


def test_a_method_with_one_candidate_is_named_as_not_tuned(tmp_path) -> None:
    cells = [{"selector": name, "batch_size": size} for name, size in (("random", 1), ("oort", 1), ("oort", 2))]
    loaded = kuiper.load(*(written(tmp_path, [90], **cell) for cell in cells))
    runs = Runs(loaded, [{key: str(one) for key, one in cell.items()} for cell in cells], {"over": "batch_size"})
    [note] = [str(note) for note in kuiper.table(runs).notes if "not tuned" in str(note)]
    assert "random" in note and "oort" not in note


def test_advice_at_a_budget_counts_the_runs_that_it_helps(tmp_path) -> None:
    runs = ended(kuiper.load(written(tmp_path, [90], selector="oort"), written(tmp_path, [50, 60, 90], selector="random")))
    for budget, advised, unranked in ((2, 0, 0), (4, 0, 1), (5, 1, 1), (9, 0, 1)):
        notes = list(map(str, kuiper.table(runs, at=f"time:{budget}").notes))
        assert ["1 of 2" in note for note in notes if "eval_at_time" in note] == [True] * advised
        assert sum("not ranked" in note and "oort" in note for note in notes) == unranked
    runs[1].config["conf"]["scores"] = ["client_models"]
    assert re.findall(r"eval_\w+", str(kuiper.table(runs, at="time:5").notes)) == ["eval_interval"]


def test_a_cost_from_an_extra_evaluation_has_a_note(tmp_path) -> None:
    runs = kuiper.load(written(tmp_path, [50, 60, 70], eval_interval=4, eval_at_time=[2.5]))
    for target, steps in ((50, 2), (60, 4), (70, 6)):
        made = kuiper.table(runs, target=target)
        assert (made.records()[0]["mean"], "eval_at_time" in str(made.notes)) == (steps, steps == 2)


def test_a_wrong_budget_is_refused(tmp_path) -> None:
    runs = kuiper.load(written(tmp_path, [50], seed=1))
    for at in ("time", "time:", "time:0", "time:-1", "time:nan", "time:5MB", "bytes:2h", "bytes:1Mb"):
        with pytest.raises(UsageError, match=at):
            kuiper.table(runs, at=at)


@pytest.mark.parametrize("panels", [None, "num_byzantine"])
def test_a_method_keeps_its_colour_across_attacks(tmp_path, panels) -> None:
    cells = itertools.product({"krum": 60, "median": 70}.items(), ("a", "b"), (1, 2))
    runs = kuiper.load(*(written(tmp_path, [score], aggregator=name, attack=attack, num_byzantine=count) for (name, score), attack, count in cells))
    figure = kuiper.plot(runs, x="step", panels=panels)
    drawn = {(line.get_ydata()[-1], line.get_color()) for axes in figure.axes for line in axes.lines}
    [legend] = figure.legends
    assert drawn == {(60 if "krum" in name.get_text() else 70, line.get_color()) for name, line in zip(legend.texts, legend.get_lines(), strict=True)}
    assert len(drawn) == 2 and len({(line.get_color(), line.get_linestyle()) for line in figure.axes[0].lines}) == 4


def test_a_long_name_keeps_its_seed() -> None:
    for length in range(120, 160):
        name = folder_name(f"a={'x' * length},seed=12,lr=0.1")
        assert name.count("seed=12") == 1 and len(name) <= 150


@pytest.mark.parametrize("at, has_ended", [("time:100", False), ("time:100h", True)])
def test_a_run_that_ended_within_the_budget_was_not_measured_early(study, at, has_ended) -> None:
    notes = " ".join(map(str, kuiper.table(kuiper.load(*study["random"]), at=at).notes))
    assert ("ended within" in notes, "measured before" in notes) == (has_ended, not has_ended)
