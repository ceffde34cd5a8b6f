"""Costs of reaching a target, speed-ups, and tuning that noise does not decide. Expected values are worked by hand."""

import itertools
from pathlib import Path

import pytest
import yaml

from kuiper.analysis.report.content import compose
from kuiper.analysis.report.page import page
from kuiper.analysis.runs import load_runs
from kuiper.analysis.study import Runs
from kuiper.analysis.tables import choose, save, table, text
from kuiper.errors import UsageError
from kuiper.record import Recorder
from kuiper.spec.study import short_values
from tests.support.run_dirs import HEADER, config


def study(folder: Path, axes: dict[str, list[str]], scores, tune=None, states=None, **conf) -> Runs:
    """Write a run for each cell. It begins at 10%, and each evaluation takes 10 steps, 2 s and 1 MB."""
    cells = [dict(zip(axes, values, strict=True)) for values in itertools.product(*axes.values())]
    folders = [folder / str(index) for index in range(len(cells))]
    for run, cell in zip(folders, cells, strict=True):
        (run / "ps").mkdir(parents=True)
        own = {key: {"_name_": value} if key == "attack" else value for key, value in cell.items()}
        (run / "config.yaml").write_text(yaml.safe_dump(config(**conf | own | {"seed": int(cell["seed"])})))
        with Recorder(run / "ps", "ps", HEADER) as recorder:
            for index, score in enumerate([10, *scores(*cell.values())]):
                if index:
                    recorder.step(10 * index, bytes_in=600_000, bytes_out=400_000)
                rate = {"attack_success_rate": score} if "backdoor" in cell.get("attack", "") else {}
                recorder.evaluation(10 * index, 2.0 * index, 1.0 if score else float("nan"), top_1=score, validation_top_1=score, **rate)
    known = {run: (states or {}).get(index, "SUCCEEDED") for index, run in enumerate(folders)}
    return Runs(load_runs(folders, known), cells, tune)


@pytest.fixture
def grid(tmp_path: Path) -> Runs:
    def scores(c, e, part, b, seed):
        late = (6 if c == "1" else 1) + 2 * (seed == "2")
        return [50] * 9 if (part, b, c, seed) == ("shards", "50", "1", "2") else [50] * (late - 1) + [98]

    return study(tmp_path, {"c": ["1", "10"], "e": ["1", "5"], "part": ["iid", "shards"], "b": ["10", "50"], "seed": ["1", "2"]}, scores)


@pytest.mark.parametrize("value, mean, shown, unit", [
    ("rounds_to_target", 20, "20.0 ± 14.1", "accuracy:"), ("time_to_target", 4, "4.00 ± 2.83", "(s)"), ("bytes_to_target", 2e6, "2.00 ± 1.41", "(MB)"),
])
def test_costs_and_speedups(grid: Runs, value: str, mean: float, shown: str, unit: str) -> None:
    made = table(grid, "c,e", "part,b", value, target=97, baseline={"c": 1}, std=True)
    fast, slow = made.cells["10, 5", "iid, 50"], made.cells["1, 5", "shards, 50"]
    assert (fast.mean, fast.speedup, made.entry_text(fast)) == (mean, 3.5, f"≤{shown} (≥3.5×)")
    assert (slow.mean, slow.best, made.entry_text(slow)) == (None, False, "1 of 2 not reached")
    assert made.cells["10, 5", "shards, 50"].speedup is None and "no speed-up" in str(made.notes[-1])
    assert unit in made.caption and "standard deviation" in made.caption


def test_two_axes_on_each_side_in_latex_and_in_a_report(grid: Runs, tmp_path: Path) -> None:
    save(table(grid, "c,e", "part,b", target=97), tmp_path / "my rounds.tex")
    latex = (tmp_path / "my rounds.tex").read_text()
    assert r"\label{tab:my-rounds}" in latex and r"\multicolumn{2}{c}{shards}" in latex and r"\cmidrule(lr){3-4}\cmidrule(lr){5-6}" in latex
    assert r"c & e & b=10 & b=50 & b=10 & b=50 \\" in latex
    report = compose(grid, "s", "c,e", "part,b", "steps_to_target", 97, baseline={"c": "1"})
    assert report.sections[0].parts[0].flat_header[2:4] == ["iid, b=10", "iid, b=50"]
    assert '<th colspan="2" scope="colgroup">iid</th>' in page(type(report)("s", [], [], report.sections[:1]))


@pytest.mark.parametrize("options, said", [
    ({"baseline": {"c": 2}}, "no run has c 2"), ({"baseline": {"x": 1}}, "no axis"), ({"baseline": {"seed": 1}}, "no axis of the table"),
    ({"value": "top_1", "baseline": {"c": 1}}, "no speed-up"), ({"value": "loss", "target": 3}, "no target"), ({"rows": "c", "columns": "c"}, "both"),
])
def test_options_that_cannot_apply_are_refused(grid: Runs, options: dict, said: str) -> None:
    with pytest.raises(UsageError, match=said):
        table(grid, **options)


ATTACKS = {"attack": ["none", "ipm"], "lr": ["0.001", "0.3"], "seed": ["1"]}


@pytest.mark.parametrize("attacked, chosen", [((12, 6), "0.3"), ((11, 0), "0.3"), ((0, 0), "0.3"), ((40, 6), "0.001")])
def test_an_attack_that_defeats_every_value_does_not_choose(tmp_path: Path, attacked: tuple, chosen: str) -> None:
    def scores(attack, lr, seed):
        return [(attacked if attack == "ipm" else (45, 92))[lr == "0.3"]]

    runs, [choice] = choose(study(tmp_path, ATTACKS, scores, {"over": "lr", "worst_over": "attack"}))
    assert choice.chosen == chosen and any("Tuning ignored" in str(note) for note in runs.notes) == (chosen == "0.3")


def test_a_method_without_a_complete_seed_shows_no_score(tmp_path: Path) -> None:
    runs = study(tmp_path, ATTACKS, lambda attack, lr, seed: [90 * ((attack == "ipm") == (lr == "0.3"))], {"over": "lr", "worst_over": "attack"})
    assert sorted((entry.remark for entry in table(runs).cells.values()), reverse=True) == ["not tuned", "diverged"]


def test_tuning_per_attack_is_told_and_has_no_worst(tmp_path: Path) -> None:
    runs = study(tmp_path, ATTACKS, lambda *_: [90], {"over": "lr"})
    [scores] = compose(runs, "s", columns="attack").sections[0].parts
    assert "worst" not in scores.header and "attack" in str(scores.notes[0]) and "reported seeds" in str(scores.notes[0])


@pytest.mark.parametrize("stop_at, chosen", [({"top_1": 80}, "b"), ({"clock": 9}, "a"), ({"loss": {"at_least": 50}}, "a"), ({"top_1": 99}, "a")])
def test_stop_at_makes_the_fastest_value_win(tmp_path: Path, stop_at: dict, chosen: str) -> None:
    scores = {"c": [50, 60, 70], "a": [50, 70, 85], "b": [81]}
    runs = study(tmp_path, {"lr": [*scores], "seed": ["1"]}, lambda lr, seed: scores[lr], {"over": "lr"}, stop_at=stop_at)
    assert choose(runs)[1][0].chosen == chosen


def test_a_stopped_run_is_not_called_failed(tmp_path: Path) -> None:
    made = table(study(tmp_path, {"seed": ["1", "2"]}, lambda seed: [90], states={1: "STOPPED"}))
    assert "90.00 (1 of 2 stopped)" in text(made, "md") and (made.records()[0]["failed"], made.records()[0]["stopped"]) == (0, 1)


def test_only_paths_are_cut_at_a_slash() -> None:
    values = ["speed km/h", "mm/day", "Qwen/Qwen2.5-0.5B", "/runs/last", "~/data/a/", "data/train.csv"]
    assert short_values(values) == [*values[:3], "last", "a", "train.csv"]


def test_worst_case_speedups_are_ranked_beside_a_method_without_one(tmp_path: Path) -> None:
    curves = {"1": [50, 98], "2": [98, 98], "3": [50, 50]}
    runs = study(tmp_path, {"c": [*curves], "attack": ["alie", "ipm"], "seed": ["1"]}, lambda c, *_: curves[c])
    assert "**≥2.00×**" in str(table(runs, worst_over="attack", target=97, baseline={"c": 1}))


def test_attack_success_leaves_out_runs_without_a_backdoor(tmp_path: Path) -> None:
    rates = {"none": 99, "backdoor.1": 30, "backdoor.2": 70}
    axes = {"attack": [*rates], "c": ["1", "2"], "e": ["1", "2"], "seed": ["1"]}
    runs = study(tmp_path, axes, lambda attack, *_: [rates[attack]])
    made = table(runs, "c", "e", "attack_success_rate", worst_over="attack")
    assert [entry.mean for entry in made.cells.values()] == [70] * 4
    scores = compose(runs, "s", "c", "e", "attack_success_rate").sections[0]
    assert [part.rows[0][-1][0] for part in scores.parts if hasattr(part, "rows")] == ["30.00", "70.00"]
