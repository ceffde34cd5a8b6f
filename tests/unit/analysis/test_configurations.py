"""Seeds of one configuration are grouped alike in plots, tables and reports; other runs are named, never dropped."""

import itertools
import random
from pathlib import Path
from statistics import mean

import pytest

import kuiper
from kuiper.analysis.cells import joined
from kuiper.analysis.report.content import arrange
from kuiper.analysis.report.progress import curve_parts
from kuiper.analysis.report.scores import tables
from kuiper.analysis.summary import compare
from tests.support.curves import load_curves
from tests.support.run_dirs import write_run


def groups(folders: list[Path]) -> dict[str, list[str]]:
    return {curve.label: [run.folder.name for run in curve.runs] for curve in load_curves(folders)}


def means(folders: list[Path]) -> dict[str, float | None]:
    return {row: entry.mean for (row, _), entry in kuiper.table(kuiper.load(*folders), columns="").cells.items()}


@pytest.mark.parametrize("other", [
    {"host": "b"}, {"unused": "u2"}, {"join_timeout": 600}, {"steps": 20.0},
    {"job": {"git": {"commit": "abc"}, "retry": 2, "launcher": {"slurm": {}}, "weights": {"digest": "w", "file": "/b"}}},
])
def test_hosts_of_simulations_folders_and_unused_files_do_not_split_seeds(other: dict, tmp_path: Path) -> None:
    shared = {"join_timeout": 60, "job": {"weights": {"digest": "w", "file": "/a"}}}
    runs = [write_run(tmp_path / "x", 20, seed=1, **shared), write_run(tmp_path / "y", 30, seed=2, **shared | other)]
    assert groups(runs) == {"job": ["x", "y"]}
    assert list(means(runs).values()) == [25]
    assert list(kuiper.load(*runs).notes) == []


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("shared, other, axis, names", [
    ({}, {"model": "m2"}, "code", ["m1u1", "m2u1"]),
    ({"mode": "cluster"}, {"host": "b"}, "hosts", ["a", "b"]),
    ({}, {"job": {"weights": {"digest": "other"}}}, "variant", ["1", "2"]),
    ({"lr": 0.12345671}, {"lr": 0.12345672}, "variant", ["1", "2"]),
    ({}, {"seed": 1}, "variant", ["1", "2"]),
])
def test_other_runs_get_a_line_and_a_row_of_their_own(shared: dict, other: dict, axis: str, names: list, tmp_path: Path) -> None:
    runs = [write_run(tmp_path / "x", 20, seed=1, **shared), write_run(tmp_path / "y", 30, **{"seed": 2} | shared | other)]
    found = groups(runs)
    assert list(found.values()) == [["x"], ["y"]]
    assert axis == "variant" or [label.rpartition(", ")[2] for label in found] == [f"{axis}={name}" for name in names]
    assert kuiper.load(*runs).axes[axis] == names and means(runs) == {names[0]: 20, names[1]: 30}


def test_a_study_that_accepted_other_code_keeps_its_mean_and_names_the_file(tmp_path: Path) -> None:
    runs = [write_run(tmp_path / f"s{seed}", 10 * seed, seed=seed, model=f"m{seed}", record={"series": "study"})
            for seed in (1, 2)]
    note = "The runs used different code: spec/model.py."
    assert list(groups(runs).values()) == [["s1", "s2"]] and list(means(runs).values()) == [15]
    assert list(map(str, kuiper.load(*runs).notes)) == [note] and note in map(str, kuiper.table(kuiper.load(*runs)).notes)


def test_settings_that_follow_the_seed_do_not_split_a_cell(tmp_path: Path) -> None:
    runs = [
        write_run(tmp_path / f"s{seed}", 10 * seed, seed=seed, dataset={"_name_": "synthetic", "seed": seed},
                  record={"series": "study", "first": "s1", "cell": {"seed": str(seed)}})
        for seed in (1, 2)
    ]
    assert list(groups(runs).values()) == [["s1", "s2"]] and list(means(runs).values()) == [15]


def test_a_repetition_takes_the_place_of_a_degraded_seed(tmp_path: Path) -> None:
    runs = [write_run(tmp_path / "one", 90, seed=1), write_run(tmp_path / "lost", 30, seed=2, fate="degraded"),
            write_run(tmp_path / "again", 94, seed=2)]
    assert list(groups(runs).values()) == [["one", "again"], ["lost"]]


@pytest.mark.parametrize("seed", range(25))
def test_every_figure_shows_the_runs_and_the_final_value_of_its_table(seed: int, tmp_path: Path) -> None:
    draw = random.Random(seed)
    mode, include = draw.choice(["simulate", "cluster"]), draw.random() < 0.3
    options = [["average", "median", "krum"], [1, 2], [8, 16], ["m1", "m2"]]
    made: dict[Path, tuple[tuple, str, float]] = {}
    for rule, f, batch, model in itertools.product(*(some[: draw.randint(1, len(some))] for some in options)):
        for run_seed in draw.sample(range(5), draw.randint(1, 3)):
            host, final = draw.choice("aaab"), draw.uniform(20, 99)
            fate = draw.choice(["clean"] * 5 + ["degraded", "degraded", "failed", "diverged"])
            folder = write_run(tmp_path / f"r{len(made)}", final, host=host, model=model, unused=draw.choice("uv"),
                               fate=fate, mode=mode, rule=rule, f=f, batch_size=batch, seed=run_seed)
            made[folder] = (rule, f, batch, model, host if mode == "cluster" else ""), fate, final
    expected: dict[tuple, set[Path]] = {}
    for folder, (key, _, _) in made.items():
        expected.setdefault(key, set()).add(folder)
    folders = draw.sample(list(made), len(made))

    def counted(group: set[Path]) -> set[Path]:
        fates = ("clean", "degraded") if include or len(group) == 1 else ("clean",)
        return {folder for folder in group if made[folder][1] in fates}

    runs, layout = arrange(kuiper.load(*folders, include_degraded=include), None, None)
    entries = {}
    for (_, part), (_, table, _) in zip(layout.parts(runs), tables(runs, layout, None), strict=True):
        for run in part:
            column = part.axis(run, layout.columns) if layout.columns else ""
            entries[run.folder] = table.cells[joined(part.cell(run), layout.rows), column]
    for group in expected.values():
        [entry] = {id(entries[folder]): entries[folder] for folder in group}.values()
        assert sorted(entry.values.values()) == pytest.approx(sorted(made[folder][2] for folder in counted(group)))

    parts = curve_parts(runs, layout)
    drawn = [curve for part in parts if not isinstance(part, str) for panel in part.draw.args[0] for curve in panel.curves]
    for curve in drawn:
        group, entry = expected[made[curve.runs[0].folder][0]], entries[curve.runs[0].folder]
        assert {run.folder for run in (*curve.runs, *curve.left_out)} == group
        if entry.mean is None:
            assert curve.remarks and not counted(group)
        else:
            assert {run.folder for run in curve.runs} == counted(group) and curve.values[-1] == pytest.approx(entry.mean)
    if not any(isinstance(part, str) for part in parts):  # else the report says that lines are too many
        assert {run.folder for curve in drawn for run in curve.runs} >= set().union(*map(counted, expected.values()))

    curves = load_curves(folders, include_degraded=include)
    assert len({curve.label for curve in curves}) == len(curves) == len(expected)
    for curve, row in zip(curves, compare(curves), strict=True):
        group = expected[made[curve.runs[0].folder][0]]
        assert set(map(Path, row["run_dirs"] + row["left_out"])) == group
        assert curve.values[-1] == pytest.approx(row["top_1"])
        if counted(group):
            assert row["top_1"] == pytest.approx(mean(made[folder][2] for folder in counted(group)))
