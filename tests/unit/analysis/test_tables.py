"""Tables over seeds: known answers, marks, what diverged or is missing, and the choice of a tuned value."""

import csv
import itertools
import json
from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import scipy.stats

from kuiper.analysis import loading, tables, tuning
from kuiper.analysis.comparison.layout import Layout
from kuiper.analysis.figure import plot
from kuiper.analysis.formats import Grid, latex_table
from kuiper.analysis.loading import load
from kuiper.analysis.runs import load_runs
from kuiper.analysis.statistics import holm, paired_p
from kuiper.analysis.study import Runs, compared
from kuiper.errors import UsageError
from kuiper.results.display_names import DisplayNames
from tests.support.small_studies import write_run

NOISE = {1: 0.0, 2: 0.5, 3: -0.25, 4: 0.125}
"""By seed, the same for every method: pairs differ less than seeds."""


def study(folder: Path, axes: Mapping[str, list[str]], about: Callable[[Mapping[str, str]], dict[str, Any]], **more: Any) -> Runs:
    """Runs of every combination of axes; `about` gives the scores of a cell, or {} for no run."""
    cells, folders, gaps = [], [], []
    for index, values in enumerate(itertools.product(*axes.values())):
        cell = dict(zip(axes, values, strict=True))
        if scores := about(cell):
            folders.append(write_run(folder / str(index), {"seed": int(cell["seed"])}, **scores))
            cells.append(cell)
        else:
            gaps.append(cell)
    return Runs(load_runs(folders), cells, gaps=gaps, **more)


def test_statistics_agree_with_scipy_and_with_an_example_by_hand() -> None:
    first, second = np.random.default_rng(1).normal(size=(2, 5))
    assert paired_p(first, second) == pytest.approx(scipy.stats.ttest_rel(first, second).pvalue)
    assert (paired_p([1, 2], [1, 2]), paired_p([1, 2], [2, 3]), paired_p([1, 1], [2, 2])) == (1, 0.5, 0.5)
    assert holm([0.01, 0.04, 0.03, 0.005]) == pytest.approx([0.03, 0.06, 0.06, 0.02])
    assert holm([]) == []


@pytest.mark.quick
def test_entries_have_the_mean_and_students_interval_and_the_best_are_marked(tmp_path: Path) -> None:
    base = {"median": 90.0, "krum": 90.1, "average": 70.0}
    wobble = {"median": 0.0, "krum": 1.0, "average": 0.0}  # krum differs from median by chance
    runs = study(
        tmp_path, {"aggregator": [*base], "attack": ["alie", "ipm"], "seed": ["1", "2", "3"]},
        lambda cell: {"top_1": base[cell["aggregator"]] + NOISE[int(cell["seed"])] * (1 + wobble[cell["aggregator"]])},
    )  # fmt: skip
    made = tables.table(runs)
    assert (made.rows, made.columns, made.row_values) == ("aggregator", "attack", [*base])
    entry, values = made.cells["krum", "ipm"], [90.1 + 2 * NOISE[seed] for seed in (1, 2, 3)]
    low, high = scipy.stats.t.interval(0.95, 2, np.mean(values), scipy.stats.sem(values))
    assert (entry.mean, entry.half_width, entry.count) == pytest.approx((np.mean(values), (high - low) / 2, 3))
    assert [made.cells[row, "alie"].best for row in base] == [False, True, False]
    assert [made.cells[row, "alie"].like_best for row in base] == [True, False, False]
    assert "over 3 seeds" in made.caption and "Holm" in made.caption


@pytest.mark.quick
def test_what_diverged_failed_or_is_missing_never_wins_and_is_counted(tmp_path: Path) -> None:
    def about(cell: Mapping[str, str]) -> dict[str, Any]:
        score = {"top_1": {"a": 50.0, "b": 99.0, "c": 98.0, "d": 97.0}[cell["aggregator"]]}
        if cell["seed"] != "1":
            return score
        return {"a": score, "b": {**score, "diverged": True}, "c": {**score, "state": "FAILED"}, "d": {}}[cell["aggregator"]]

    runs = study(tmp_path, {"aggregator": ["a", "b", "c", "d"], "seed": ["1", "2", "3"]}, about)
    made = tables.table(runs)
    assert {row: made.cells[row, ""].remark for row in made.row_values} == {
        "a": "", "b": "1 of 3 diverged", "c": "1 of 3 failed", "d": "1 of 3 missing"}  # fmt: skip
    assert [row for row in made.row_values if made.cells[row, ""].best] == ["d"]
    assert "99.00 ± 0.00 (1 of 3 diverged)" in tables.text(made, "md")


@pytest.mark.quick
def test_the_worst_is_taken_for_each_seed_and_a_gap_in_it_is_a_gap(tmp_path: Path) -> None:
    scores = {("alie", "1"): 80.0, ("ipm", "1"): 60.0, ("alie", "2"): 50.0, ("ipm", "2"): 90.0, ("alie", "3"): 1.0}
    runs = study(tmp_path, {"attack": ["alie", "ipm"], "seed": ["1", "2", "3"]},
                 lambda cell: {"top_1": scores[tuple(cell.values())]} if tuple(cell.values()) in scores else {})  # fmt: skip
    [entry] = tables.table(runs, worst_over="attack").cells.values()
    assert (entry.mean, entry.values, entry.missing) == (55.0, {1: 60.0, 2: 50.0}, 1)


def test_a_worst_of_fewer_attacks_is_told_and_is_not_best(tmp_path: Path) -> None:
    axes = {"attack": ["alie", "ipm"], "aggregator": ["average", "median"], "seed": ["1", "2"]}
    runs = study(tmp_path, axes, lambda cell: {"top_1": 99.0 - 40 * (cell["attack"] == "ipm")})
    made = tables.table(runs.having([run for run in runs if [*runs.cell(run).values()][:2] != ["ipm", "average"]]), worst_over="attack")
    assert [made.cells[row, ""].best for row in made.row_values] == [False, True]
    assert list(map(str, made.notes)) == ["average was run with attack alie only, and is not compared in that column."]


@pytest.mark.quick
def test_a_value_is_chosen_for_each_method_by_validation_and_the_test_set_is_reported(tmp_path: Path) -> None:
    # (validation, test) by method and learning rate: what is best on the test set is not chosen
    scores = {("a", "0.1"): (70, 90), ("a", "0.01"): (80, 75), ("b", "0.1"): (60, 65), ("b", "0.01"): (99, 99)}

    def about(cell: Mapping[str, str]) -> dict[str, Any]:
        validation, test = scores[cell["aggregator"], cell["optimizer.lr"]]
        drop = 5 * (cell["attack"] == "ipm")
        diverged = (cell["aggregator"], cell["optimizer.lr"], cell["seed"]) == ("b", "0.01", "2")
        return {"validation_top_1": validation - drop, "top_1": test - drop, "diverged": diverged}

    axes = {"attack": ["alie", "ipm"], "aggregator": ["a", "b"], "optimizer.lr": ["0.1", "0.01"], "seed": ["1", "2"]}
    tune = {"over": "optimizer.lr", "by": "validation_top_1", "worst_over": "attack"}
    runs = study(tmp_path, axes, about, tune=tune)
    left, choices = tables.choose(runs)
    assert {choice.method["aggregator"]: choice.chosen for choice in choices} == {"a": "0.01", "b": "0.1"}
    assert {value: result.mean for value, result in choices[0].tried.items()} == {"0.1": 65, "0.01": 75}
    assert [(result.mean, result.mark) for result in choices[1].tried.values()] == [(55, ""), (94, "1 of 2 diverged")]
    made = tables.table(runs, worst_over="attack")  # a tuned study is tabulated at the chosen values
    assert [made.cells[row, ""].mean for row in "ab"] == [70, 60]
    assert made.notes == tables.table(left).notes and "by the highest validation accuracy" in str(made.notes[0])
    _, choices = tables.choose(runs, tune | {"by": "top_1"})
    assert choices[0].chosen == "0.1"
    assert "optimistic" in str(tables.choose(runs, tune | {"by": "top_1"})[0].notes[0])


def test_several_studies_are_compared_each_at_its_chosen_values(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def about(cell: Mapping[str, str]) -> dict[str, Any]:
        return {"validation_top_1": 100 * float(cell["optimizer.lr"]), "top_1": 50}

    tune = {"over": "optimizer.lr", "by": "validation_top_1"}
    known = {name: study(tmp_path / name, {"aggregator": [name], "optimizer.lr": rates, "seed": ["1", "2"]}, about, tune=tune)
             for name, rates in (("a", ["0.1", "0.2"]), ("b", ["0.3", "0.1"]))}
    known["a"].study_name, known["b"].study_name = known
    monkeypatch.setattr(loading, "load_one", lambda name, *_: known[name])
    both = loading.load_chosen(["a", "b"])
    assert len(both) == 4
    assert {run.evaluations[-1]["validation_top_1"] for run in both} == {20, 30}
    how, edge = map(str, both.notes)
    assert "a: lr 0.2; b: lr 0.3" in how and "a: lr above 0.2; b: lr above 0.3" in edge


def tuned_studies(folder: Path, monkeypatch: pytest.MonkeyPatch, attacks: list[str]) -> Runs:
    """Two studies at their chosen values. Mine has the best scores, and its values depend on the attack."""
    def tuned(name: str, over: str, best: Mapping[str, float], score: float) -> Runs:
        cells, folders = [], []
        for attack, value, seed in itertools.product(attacks, (0.1, 0.5), (1, 2)):
            rule, lr = ({"tau": value}, 0.7) if name == "mine" else ({}, value)
            conf = {"aggregator": {"_name_": name, **rule}, "attack": {"_name_": attack}, "optimizer": {"_name_": "sgd", "lr": lr}}
            top_1 = score + seed - 10 * (attack == "ipm") - 30 * (value != best[attack])
            folders.append(write_run(folder / f"{name}{len(cells)}", {**conf, "seed": seed}, top_1=top_1, validation_top_1=top_1))
            cells.append({"attack": attack, over: str(value), "seed": str(seed)})
        return Runs(load_runs(folders), cells, tune={"over": over})

    known = {"mine": tuned("mine", "aggregator.tau", {"alie": 0.1, "ipm": 0.5}, 90),
             "median": tuned("median", "optimizer.sgd.lr", {"alie": 0.5, "ipm": 0.1}, 70)}
    monkeypatch.setattr(loading, "load_one", lambda name, *_: known[name])
    return loading.load_chosen([*known])


def test_methods_of_two_tuned_studies_are_compared_in_one_column(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    runs = tuned_studies(tmp_path, monkeypatch, ["alie"])
    made = tables.table(runs)
    assert {at: (entry.mean, entry.best) for at, entry in made.cells.items()} == {
        ("mine", ""): (91.5, True), ("median", ""): (71.5, False)}
    assert "Runs that were not tuned over the learning rate have the value 0.7." in map(str, made.notes)
    shown = tables.table(runs, "aggregator,optimizer.lr", target=50, baseline={"aggregator": "median"})
    assert shown.bases == dict.fromkeys([("mine, 0.7", ""), ("median, 0.5", "")], ("median, 0.5", ""))


def test_values_that_were_chosen_per_attack_do_not_split_a_method(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    runs = tuned_studies(tmp_path, monkeypatch, ["alie", "ipm"])
    made = tables.table(runs, columns="attack", worst_over="attack")
    assert {row: [made.cells[row, column].mean for column in made.column_values] for row in made.row_values} == {
        "mine": [91.5, 81.5, 81.5], "median": [71.5, 61.5, 61.5]}
    [legend] = plot(runs, panels="attack").legends
    assert [text.get_text() for text in legend.get_texts()] == ["mine", "median"]


@pytest.mark.parametrize("rows", [None, "local_update"])
def test_keys_that_change_together_give_no_diagonal_table(tmp_path: Path, rows: str | None) -> None:
    methods = [("none", "average", 70.0), ("mine", "clipped", 90.0)]
    folders = [write_run(tmp_path / step, {"seed": 1}, top_1=score) for step, _, score in methods]
    runs = Runs(load_runs(folders), [{"local_update": step, "aggregator": rule} for step, rule, _ in methods])
    made = tables.table(runs, rows)
    names = ["none, average", "mine, clipped"] if rows else ["average, none", "clipped, mine"]
    assert {at: entry.best for at, entry in made.cells.items()} == {(names[0], ""): False, (names[1], ""): True}
    costs = tables.table(runs, rows, target=50, baseline={"local_update": "none"})
    assert [costs.bases[at] for at in costs.cells] == [(names[0], "")] * 2


def test_a_method_that_differs_from_each_baseline_in_another_key_shares_their_column(tmp_path: Path) -> None:
    methods = [("none", "d_psgd", 70.0), ("mine", "d_psgd", 90.0), ("none", "sgp", 60.0)]
    folders, cells = [], []
    for (step, algorithm, score), topology in itertools.product(methods, ("ring", "complete")):
        folders.append(write_run(tmp_path / str(len(cells)), {"seed": 1}, top_1=score - 5 * (topology == "ring")))
        cells.append({"train_step": step, "algorithm": algorithm, "topology": topology})
    runs = Runs(load_runs(folders), cells)
    assert {at: (entry.mean, entry.best) for at, entry in tables.table(runs, worst_over="topology").cells.items()} == {
        ("d_psgd, none", ""): (65, False), ("d_psgd, mine", ""): (85, True), ("sgp, none", ""): (55, False)}
    assert tables.table(runs).columns == "topology"
    assert Layout.of(runs) == Layout("algorithm,train_step", "topology")
    tuned = Runs(runs, [{**cell, "lr": str(index)} for index, cell in enumerate(cells)])
    tuned.chosen_axes = ["lr"]
    assert Layout.of(tuned) == Layout("algorithm,train_step", "topology", bound=("lr",))


@pytest.mark.parametrize(("step", "axis"), [({"_name_": "mine.step"}, "train_step"), (None, "engine")])
def test_an_engine_that_follows_from_the_method_is_shown_only_on_request(tmp_path: Path, step: dict[str, str] | None, axis: str) -> None:
    confs = [{"train_step": None, "engine": "batched"}, {"train_step": step, "engine": "sequential"}]
    runs = load(*(write_run(tmp_path / conf["engine"], {**conf, "seed": 1}, top_1=50.0) for conf in confs))
    assert (tables.table(runs).rows, tables.table(runs).columns) == (axis, "") and Layout.of(runs) == Layout(axis, "")
    assert tables.table(runs, rows="engine", columns="").row_values == ["batched", "sequential"]
    assert Layout.of(runs, rows="engine").rows.startswith("engine")
    assert [row["engine"] for row in runs.where({"engine": "batched"}).rows()] == ["batched"]


def test_notes_on_privacy_count_the_compared_runs_and_exclude_the_tuning(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    private = []
    for clip in (0.1, 1.0):
        conf = {"central_dp": {"_name_": "gaussian", "clip": clip, "epsilon": 2, "randomness": "seed"}, "seed": 1}
        [run] = load_runs([write_run(tmp_path / str(clip), conf, top_1=50 * clip, validation_top_1=50 * clip)])
        evaluations = tuple({**each, "epsilon": 2.0, "noise_multiplier": 1.0} for each in run.evaluations)
        private.append(replace(run, evaluations=evaluations, epsilons=(0.0, 2.0)))
    both = compared(private)
    known = {"private": Runs(both, [*map(both.cell, both)], {"over": "central_dp.clip"}, notes=both.notes),
             "plain": load(write_run(tmp_path / "plain", {"seed": 1}, top_1=90.0))}
    monkeypatch.setattr(loading, "load_one", lambda name, *_: known[name])
    notes = list(map(str, loading.load_chosen([*known]).notes))
    assert [note.partition(" runs")[0] for note in notes if "noise from the seed" in note] == ["1 of 2"]
    assert any(note.startswith("Epsilon is that of one run.") for note in notes)


def test_labels_of_values_with_parameters_hold_beside_other_jobs(tmp_path: Path) -> None:
    runs = []
    for text, attack in (("ipm.10", {"_name_": "ipm", "eps": 10.0}), ("alie", {"_name_": "alie"})):
        folder = write_run(tmp_path / text, {"attack": attack, "seed": 1}, top_1=50.0)
        (folder / "job.json").write_text(json.dumps({"final": {"state": "SUCCEEDED"}, "series": text, "cell": {"attack": text}}))
        runs += [replace(run, display_names=DisplayNames({"attack=ipm.10": "Strong"})) for run in load_runs([folder])]
    assert "| Strong " in tables.text(tables.table(compared(runs)), "md")


def test_the_caption_counts_the_seeds_of_the_means_that_are_shown(tmp_path: Path) -> None:
    runs = study(tmp_path, {"aggregator": ["a", "b"], "seed": ["1", "2"]},
                 lambda cell: {"top_1": 40.0 if [*cell.values()] == ["b", "2"] else 90.0})  # fmt: skip
    assert "over 2 seeds" in tables.table(runs, target=80).caption


def test_total_time_is_shown_in_a_unit_that_suits_it(tmp_path: Path) -> None:
    runs = study(tmp_path, {"aggregator": ["median"], "seed": ["1", "2"]}, lambda cell: {"top_1": 50.0})
    made = tables.table(runs, value="clock")
    entry = made.cells["median", ""]
    entry.mean, entry.half_width = 672.0, 822.0
    assert made.entry_text(entry) == "11.2 ± 13.7" and made.caption.startswith("Clock (min)")


def test_a_value_that_the_user_selected_is_not_called_chosen(tmp_path: Path) -> None:
    axes, tune = {"lr": ["0.1", "0.2"], "seed": ["1"]}, {"over": "lr", "by": "top_1"}
    runs = study(tmp_path, axes, lambda cell: {"top_1": 50 - float(cell["lr"])}, tune=tune)
    assert "learning rate was chosen" in str(tables.table(runs))
    assert "was chosen" not in str(tables.table(runs.where({"lr": 0.2})))


def test_the_training_loss_is_tabulated_at_the_last_step(tmp_path: Path) -> None:
    runs = study(tmp_path, {"aggregator": ["median"], "seed": ["1"]}, lambda cell: {"top_1": 50.0})
    made = tables.table(runs, value="training_loss")
    assert made.cells["median", ""].mean == 2.0 and made.score.lower_is_better


def test_a_number_of_the_users_step_displaces_no_axis_or_score(tmp_path: Path) -> None:
    [run] = load_runs([write_run(tmp_path / "run", {}, top_1=50.0, train_error=0.25)])
    run = replace(run, step_numbers={"train_step": 7.0, "train_error": 0.5, "train_margin": 1.5})
    [row] = Runs([run], [{"train_step": "mine.step"}]).rows()
    assert (row["train_step"], row["train_error"], row["train_margin"]) == ("mine.step", 0.25, 1.5)


def test_axes_of_jobs_are_the_settings_that_differ(tmp_path: Path) -> None:
    ipm = {"_name_": "ipm", "_target_": "x"}
    settings = [{"attack": {**ipm, "eps": 10.0}}, {"attack": {**ipm, "eps": 0.5}}, {"attack": {"_name_": "none"}, "loss": "mse"}]
    folders = [
        write_run(tmp_path / f"{index}{seed}", {"loss": "nll", **conf, "seed": seed}, top_1=50.0)
        for index, conf in enumerate(settings) for seed in (1, 2)
    ]  # fmt: skip
    runs = load(*folders)
    assert runs.axes == {"attack": ["ipm eps=10", "ipm eps=0.5", "none"], "loss": ["nll", "mse"], "seed": ["1", "2"]}
    assert len(runs.where({"attack": "none"})) == 2 and runs.axis(runs[0], "seed") == "1"
    summary = runs.summary()
    assert [*summary["job_conf.loss"].unique()] == ["nll", "mse"] and [*summary["loss"].unique()] == [0.5]
    assert len(runs.evaluations()) == 12 and [*runs.steps()["bytes_in"].unique()] == [10]
    assert tables.table(runs, "loss").columns == "attack"
    with pytest.raises(UsageError, match="differ in attack too"):
        tables.table(runs, "loss", "")
    with pytest.raises(UsageError, match="'rule' is no axis"):
        tables.table(runs, "rule")


def test_a_table_of_runs_from_different_environments_says_so(tmp_path: Path) -> None:
    folders = [write_run(tmp_path / str(seed), {"seed": seed}, top_1=50.0) for seed in (1, 2)]
    for folder, version, device in zip(folders, ("2.12", "2.13"), ("cpu", "NVIDIA H200"), strict=True):
        (folder / "environment.json").write_text(json.dumps({"packages": {"torch": version}, "cpu": "x", "device": device}))
    assert list(map(str, tables.table(load(*folders)).notes)) == ["The runs had different environments: torch 2.12 -> 2.13, cpu and NVIDIA H200."]


def test_every_format_holds_the_same_numbers(tmp_path: Path) -> None:
    runs = study(tmp_path, {"pre_aggregator": ["a_b|c", "100%"], "seed": ["1", "2"]},
                 lambda cell: {"top_1": 50.0 + NOISE[int(cell["seed"])]})  # fmt: skip
    made = tables.table(runs)
    assert "**50.25 ± 3.18**" in (shown := tables.text(made, "md")) and r"a_b\|c" in shown
    assert r"a\_b$|$c & \textbf{50.25 $\pm$ 3.18} \\" in (shown := tables.text(made, "latex")) and r"100\% &" in shown
    [first, _] = csv.DictReader(tables.text(made, "csv").splitlines())
    assert (first["pre_aggregator"], float(first["mean"]), first["seeds"]) == ("a_b|c", 50.25, "2")
    for name in ("t.md", "t.tex", "t.csv", "t.parquet"):
        tables.save(made, tmp_path / name)
    pandas = pytest.importorskip("pandas")
    assert pandas.read_parquet(tmp_path / "t.parquet").equals(made.frame())
    with pytest.raises(UsageError, match=r"\.docx"):
        tables.save(made, tmp_path / "t.docx")


def test_a_table_longer_than_a_page_goes_on_in_further_ones() -> None:
    lines = latex_table(Grid(["run"], [[(f"run-{index}", False)] for index in range(81)], "All runs: 81."), "l")
    assert [line for line in lines if line.startswith("run-")] == [rf"run-{index} \\" for index in range(81)]
    assert (lines.count(r"\begin{table}"), lines.count(r"run \\"), lines.count(r"\caption{All runs: 81.}")) == (3, 3, 1)


def test_a_wide_table_breaks_its_lines_and_is_fitted_to_the_text() -> None:
    text = "\n".join(latex_table(Grid(["first error of the run"], [[("word " * 20, False)]] * 21, "Failures."), "l"))
    assert r"first error of\\the run" in text and text.count(r"word\\word") == 21
    assert text.count(r"\resizebox") == 2 and text.count("{") == text.count("}")  # 42 lines are more than a page


def test_a_number_selects_its_label_however_it_is_spelled(tmp_path: Path) -> None:
    runs = study(tmp_path, {"lr": ["1", "1e-3", "0.1"], "seed": ["1"]}, lambda cell: {"top_1": 50.0})
    assert [runs.axis(run, "lr") for run in runs.where({"lr": [1.0, 0.001]})] == ["1", "1e-3"]
    assert "No run has lr 0.5." in map(str, runs.where({"lr": [0.1, 0.5]}).notes)


@pytest.mark.parametrize(("name", "chosen", "is_guessed"), [("err", "0.1", False), ("spread", "1", True), ("acc", "1", False)])
def test_a_direction_that_is_guessed_is_named(name: str, chosen: str, is_guessed: bool, tmp_path: Path) -> None:
    runs = study(tmp_path, {"lr": ["0.1", "1"], "seed": ["1"]}, lambda cell: {"top_1": 50.0, name: float(cell["lr"])})
    tuned, [choice] = tuning.choose(runs, {"over": "lr", "by": name})
    assert choice.chosen == chosen
    for notes in (tuned.notes, tables.table(runs, "lr", value=name).notes):
        assert any("is better" in str(note) for note in notes) == is_guessed
