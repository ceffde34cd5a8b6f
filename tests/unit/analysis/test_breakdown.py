"""The table and the figure of a study over aggregators, attacks and numbers of attackers."""

import json
import pickle
from dataclasses import asdict
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import scipy.stats

import kuiper
from kuiper.analysis import tables
from kuiper.analysis.breakdown import Breakdown
from kuiper.analysis.report.content import compose
from kuiper.analysis.report.heatmap import heat_map
from kuiper.analysis.runs import load_runs
from kuiper.analysis.study import Runs, compared
from kuiper.analysis.style import Width
from kuiper.cluster.runs.studies import of_spec
from kuiper.errors import UsageError
from tests.support.small_studies import spec, write_run

GRID = {"aggregator": ["bulyan", "median"], "attack": [{"alie": {"z": 1.5}}, "ipm"], "num_byzantine": [0, 1, 3]}
ATTACKS = {"alie.1.5": {"_name_": "alie", "z": 1.5}, "ipm": {"_name_": "ipm"}, "none": {"_name_": "none"}}


def study(folder: Path, block: dict[str, Any], fates: dict[str, str] | None = None) -> Runs:
    """Write runs of 10 nodes with random test scores. The highest learning rate is best on the validation set."""
    record, random, folders = of_spec(spec(folder, block, seed=[1, 2, 3]), {}), np.random.default_rng(0), []
    for name, cell in record.cells.items():
        fate = next((fate for part, fate in (fates or {}).items() if part in name), "")
        if fate != "missing":
            conf = {"seed": int(cell["seed"]), "num_workers": 10, "attack": ATTACKS[cell["attack"]]}
            folders.append(write_run(folder / name, conf, diverged=fate == "diverged", top_1=random.uniform(60, 90),
                                     validation_top_1=80 + float(cell.get("optimizer.lr", 0))))
            state = "FAILED" if fate == "failed" else "SUCCEEDED"
            (folders[-1] / "job.json").write_text(json.dumps({"cell": cell, "final": {"state": state}}))
    return compared(load_runs(folders), asdict(record))


@pytest.fixture(scope="module")
def tuned(tmp_path_factory: pytest.TempPathFactory) -> Runs:
    block = {"grid": GRID | {"optimizer.lr": [0.1, 0.001]}, "tune": {"over": "optimizer.lr", "worst_over": "attack"}}
    return study(tmp_path_factory.mktemp("tuned"), block)


def drawn(axes: Any, marker: str) -> list[np.ndarray]:
    return [line.get_xydata() for line in axes.lines if line.get_marker() == marker]


def test_table_and_figure_equal_a_calculation_from_the_pickles(tuned: Runs) -> None:
    made, [axes] = kuiper.table(tuned), kuiper.plot(tuned, x="num_byzantine", worst_over="attack").axes
    bars = iter(drawn(axes, "_"))
    for name, marker, counts in (("bulyan", "o", [0, 1]), ("median", "s", [0, 1, 3])):
        for count, point in zip(counts, drawn(axes, marker)[0], strict=True):
            files = sorted(tuned[0].folder.parent.glob(f"*={name},*byzantine={count},lr=0.1,*/ps/training_perf"))
            scores = np.reshape([pickle.loads(file.read_bytes())["perf"][20]["top_1: "] for file in files], (-1, 3))
            worst, entry = scores.min(axis=0), made.cells[name, str(count)]
            low, high = scipy.stats.t.interval(0.95, 2, worst.mean(), scipy.stats.sem(worst))
            assert [*point, *next(bars)[:, 1]] == pytest.approx([10 * count, worst.mean(), low, high])
            assert (entry.mean, entry.half_width) == pytest.approx((worst.mean(), (high - low) / 2))
            assert entry.worst == (["alie.1.5", "ipm"][scores.mean(axis=1).argmin()] if count else "") and not entry.remark
            [row] = [row for row in made.grid().rows if row[0][0] == name]
            assert row[1 + [0, 1, 3].index(count)][0].endswith("and others") == (len({*scores.argmin(axis=0)}) > 1)
    assert made.grid().rows[0][-1] == ("–", False)
    assert "under alie (z = 1.5)" in tables.text(made, "md") and ",alie.1.5," in tables.text(made, "csv")


def test_the_lines_of_all_attacks_begin_with_the_run_without_attackers(tuned: Runs) -> None:
    panels, clean = kuiper.plot(tuned, x="num_byzantine").axes, kuiper.table(tuned).cells["median", "0"].mean
    assert [axes.get_title("left") for axes in panels] == ["alie (z = 1.5)", "ipm"]
    assert [drawn(axes, "s")[0][0].tolist() for axes in panels] == [[0, clean]] * 2
    assert not any(entry.best or entry.like_best for entry in Breakdown(tuned, "num_byzantine").tables[0].cells.values())


def test_a_tuned_key_as_x_shows_all_its_values_in_order(tuned: Runs) -> None:
    [axes] = kuiper.plot(tuned.where({"num_byzantine": 1}), x="optimizer.lr", y="validation_top_1", worst_over="attack").axes
    assert axes.get_xscale() == "log" and drawn(axes, "o")[0].ravel() == pytest.approx([0.001, 80.001, 0.1, 80.1])


def test_incomplete_worst_cases_are_marked(tmp_path: Path) -> None:
    fates = {"bulyan,attack=ipm": "diverged", "median,attack=ipm,num_byzantine=1,seed=2": "failed", "ipm,num_byzantine=2": "missing"}
    block = {"grid": GRID | {"num_byzantine": [0, 1, 2, 3]}, "exclude": [{"attack": "ipm", "num_byzantine": 3}]}
    made = Breakdown(study(tmp_path, block, fates), "num_byzantine", worst_over="attack")
    cells, [axes] = made.tables[0].cells, made.draw(Width.COLUMN).axes
    remarks = [cells["median", count].remark for count in "123"]
    assert remarks == ["1 of 3 failed", "missing", "worst of only 1"] and all(remark in made.caption for remark in remarks)
    assert (cells["bulyan", "1"].mean, cells["bulyan", "1"].worst, drawn(axes, "x")[0][0, 0]) == (None, "ipm", 10)
    assert [line.get_xdata()[0] for line in axes.lines if line.get_markerfacecolor() == "white"] == [10, 30]
    assert np.isnan(drawn(axes, "s")[0][:, 1]).tolist() == [False, False, True, False]


def test_an_axis_that_advances_with_the_attackers_splits_no_line(tmp_path: Path) -> None:
    block = {"grid": {"aggregator": ["average", "median"], "attack": ["ipm"]}, "together": [{"num_byzantine": [0, 1], "f": [1, 2]}]}
    runs = study(tmp_path, block)
    made = Breakdown(runs, "num_byzantine", worst_over="attack")
    assert made.tables[0].rows == kuiper.table(runs).rows == "aggregator" and "differ in f" in made.caption


def test_the_report_leads_with_the_breakdown_and_skipped_rows_have_dashes(tuned: Runs) -> None:
    grid, picture = compose(tuned, "s").sections[0].parts
    assert grid.rows == kuiper.table(tuned).grid().rows and picture.name == "breakdown"
    made = kuiper.table(tuned.where({"num_byzantine": 3}), "aggregator", "attack")
    assert [text for text, _ in made.grid().rows[0]] == ["bulyan", "–", "–"]
    [axes] = heat_map(made, Width.COLUMN).axes
    assert (axes.get_xlabel(), axes.get_ylabel()) == ("Attack", "Aggregator")


@pytest.mark.parametrize(("options", "says"), [
    ({"x": "aggregator"}, "num_byzantine"), ({"x": "seed"}, "numeric"), ({"x": "step", "worst_over": "attack"}, "setting"),
    ({"worst_over": "atack"}, "atack"), ({"panels": "atack"}, "atack"), ({"worst_over": "seed"}, "seed"),
    ({"best_so_far": True}, "best"), ({"xlim": (50, 60)}, "xlim"), ({"y": "f9"}, "f9"),
])
def test_wrong_options_are_refused(tuned: Runs, options: dict[str, Any], says: str) -> None:
    with pytest.raises(UsageError, match=says):
        kuiper.plot(tuned, **{"x": "num_byzantine", **options})
