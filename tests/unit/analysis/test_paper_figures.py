"""Figures for a paper: panels, limits, the target, best-so-far curves, the default y range and the legend's size."""

import itertools
import json
import shutil
from pathlib import Path

import numpy as np
import pytest
from matplotlib.figure import Figure
from typer.testing import CliRunner

import kuiper
from kuiper.analysis.study import Runs
from kuiper.cli.app import app
from kuiper.errors import UsageError
from kuiper.record.metrics import MetricsLog
from tests.support.commands import ended
from tests.support.run_dirs import config, run_dir, write_run

RISING = [10.0, 50.0, 80.0, 90.0, 95.0]


def write(folder: Path, scores: list[float], labels: dict[str, str] | None = None, rule: str = "average", **conf) -> Path:
    settings = config(rule, **conf)
    settings["job"]["settings"] = {"labels": labels or {}}
    return run_dir(folder, scores, settings)


def two_by_two(folder: Path, labels: dict[str, str] | None = None) -> Runs:
    """Runs whose last scores are 91 to 94, in the order of (partition, batch size)."""
    cells = enumerate(itertools.product(("iid", "shards"), (10, 600)), start=1)
    return kuiper.load(*(
        write(folder / str(index), [*RISING[:-1], 90.0 + index], labels, partition={"_name_": partition}, batch_size=size)
        for index, (partition, size) in cells
    ))


def curves_of(axes) -> list:
    return [line for line in axes.lines if line.get_markeredgecolor() == "white" and line.get_transform() == axes.transData]


def legend_of(figure: Figure) -> list[str]:
    return [text.get_text() for text in figure.legends[0].get_texts()]


def test_each_value_of_an_axis_has_a_panel_and_a_line_keeps_its_style(tmp_path: Path) -> None:
    labels = {"batch_size": "B", "batch_size=600": "∞", "partition=shards": "Non-IID"}
    figure = kuiper.plot(two_by_two(tmp_path, labels), panels="partition", width="page", output=tmp_path / "f.pdf")
    left, right = figure.axes
    assert [axes.get_title("left") for axes in figure.axes] == ["iid", "Non-IID"]
    assert legend_of(figure) == ["B=10", "B=∞"]
    assert [[line.get_ydata()[-1] for line in curves_of(axes)] for axes in figure.axes] == [[91, 92], [93, 94]]
    colours = [handle.get_color() for handle in figure.legends[0].legend_handles]
    assert [line.get_color() for line in curves_of(left)] == [line.get_color() for line in curves_of(right)] == colours
    assert left.get_ylim() == right.get_ylim()
    assert (tmp_path / "f.pdf").read_bytes().startswith(b"%PDF")


def test_a_panel_that_lacks_a_line_keeps_the_styles_and_the_legend_says_where_a_run_diverged(tmp_path: Path) -> None:
    folders = [run.folder for run in two_by_two(tmp_path)]
    MetricsLog(folders[3] / "ps" / "metrics.jsonl").event("diverged", step=30)
    figure = kuiper.plot(kuiper.load(*folders[:2], folders[3]), panels="partition", width="page")
    assert [line.get_color() for line in curves_of(figure.axes[1])] == [curves_of(figure.axes[0])[1].get_color()]
    assert legend_of(figure) == ["batch_size=10", "batch_size=600 (shards: diverged at step 30)"]


def test_a_tuned_study_is_drawn_at_the_values_that_its_table_has(tmp_path: Path) -> None:
    runs = two_by_two(tmp_path)
    runs.tune = {"over": "batch_size", "by": "top_1"}
    drawn = [line.get_ydata()[-1] for line in curves_of(kuiper.plot(runs, width="column").axes[0])]
    assert drawn == [entry.mean for entry in kuiper.table(runs).cells.values()] == [92, 94]
    assert sum(len(curves_of(axes)) for axes in kuiper.plot(runs, panels="batch_size").axes) == 4


@pytest.mark.parametrize("width", [None, "column"])
def test_the_target_is_a_line_within_the_axis_whose_label_overlaps_no_other(tmp_path: Path, width: str | None) -> None:
    figure = kuiper.plot(two_by_two(tmp_path), x="step", target=99.5, width=width)
    figure.draw_without_rendering()
    [axes] = figure.axes
    assert [list(line.get_ydata()) for line in axes.lines].count([99.5, 99.5]) == 1 and axes.get_ylim()[1] >= 99.5
    ticks = [text for text in axes.get_yticklabels(which="both") if text.get_text()]
    assert "99.5 %" in [text.get_text() for text in ticks]
    assert not any(a.get_window_extent().overlaps(b.get_window_extent()) for a, b in itertools.combinations(ticks, 2))


def test_best_so_far_is_the_mean_of_each_seeds_running_best(tmp_path: Path) -> None:
    scores = np.array([[10.0, 80.0, 20.0, 70.0, 90.0], [10.0, 20.0, 80.0, 30.0, 40.0]])
    runs = kuiper.load(*(write(tmp_path / str(seed), each.tolist(), seed=seed) for seed, each in enumerate(scores)))
    [axes] = kuiper.plot(runs, best_so_far=True, width="column").axes
    assert list(curves_of(axes)[0].get_ydata()) == np.maximum.accumulate(scores, axis=1).mean(axis=0).tolist()
    assert axes.get_ylabel() == "Best test accuracy so far"


def test_best_so_far_of_a_loss_falls_and_ignores_values_after_divergence(tmp_path: Path) -> None:
    folder = write(tmp_path / "run", [10.0, 60.0, 50.0, 99.0])
    log = MetricsLog(folder / "ps" / "metrics.jsonl")
    for step, loss in ((3, 2.0), (4, 1.0), (5, 1.5)):
        log.event("step", step=step, loss=loss)
    log.event("diverged", step=25)
    accuracy, loss = kuiper.plot(kuiper.load(folder), y=["top_1", "training_loss"], best_so_far=True).axes
    assert list(curves_of(accuracy)[0].get_ydata()) == [10, 60, 60, 60]
    assert list(curves_of(loss)[0].get_ydata())[-3:] == [2, 1, 1]


def test_limits_are_kept_and_an_open_one_fits_the_visible_part(tmp_path: Path) -> None:
    runs = two_by_two(tmp_path)
    [axes] = kuiper.plot(runs, x="step", xlim=(5, 35), ylim=(40, 99), width="column").axes
    assert (axes.get_xlim(), axes.get_ylim()) == ((5, 35), (40, 99))
    assert all(line.get_clip_on() and line.get_markevery() == [3, 2, 1] for line in curves_of(axes))
    [axes] = kuiper.plot(runs, x="step", xlim=(None, 10), ylim=(20, None)).axes
    assert axes.get_xlim() == (0, 10) and axes.get_ylim()[0] == 20 and 50 < axes.get_ylim()[1] < 60


def test_the_default_y_range_is_where_the_curves_differ(tmp_path: Path) -> None:
    steps = np.arange(41)
    rising = {rule: (top - (top - 10) * np.exp(-steps)).tolist() for rule, top in (("a", 97.0), ("b", 94.0))}
    folders = [write(tmp_path / rule, scores, rule=rule) for rule, scores in rising.items()]
    low, high = kuiper.plot(kuiper.load(*folders), width="column").axes[0].get_ylim()
    assert 90 < low < 94 and 97 < high < 99
    for name, scores in (("flat", [10.0] * 41), ("collapses", [*rising["a"][:30], *[10.0] * 11])):
        runs = kuiper.load(*folders, write(tmp_path / name, scores, rule=name))
        assert kuiper.plot(runs, width="column").axes[0].get_ylim()[0] <= 10


@pytest.mark.parametrize(("width", "rules", "tallest"), [("column", 1, 3), ("column", 3, 3.3), ("column", 5, 7), ("page", 5, 3.3)])
def test_the_legend_takes_at_most_a_fifth_of_the_figure(tmp_path: Path, width: str, rules: int, tallest: float) -> None:
    names = ["median", "multi_krum", "trimmed_mean", "bulyan", "centered_clipping", "rfa"][:rules]
    cells = list(itertools.product(names, (10, 600), (0, 3)))
    runs = kuiper.load(*(
        write(tmp_path / str(index), RISING, rule=rule, batch_size=size, num_byzantine=count)
        for index, (rule, size, count) in enumerate(cells)
    ))
    figure = kuiper.plot(runs, x="step", width=width)
    figure.draw_without_rendering()
    box = figure.legends[0].get_window_extent()
    assert box.y1 <= figure.bbox.height / 5 and box.x0 >= 0 and box.x1 <= figure.bbox.width and box.y0 >= 0
    assert box.y1 <= figure.axes[0].xaxis.label.get_window_extent().y0
    assert len(set(legend_of(figure))) == len(cells) and figure.get_figheight() <= tallest
    assert min(text.get_fontsize() for text in figure.legends[0].get_texts()) >= 6
    written = figure.legends[0].get_title().get_text() + legend_of(figure)[0]
    assert "batch_size" in written and "num_byzantine" in written


@pytest.mark.parametrize(("options", "said"), [
    ({"panels": "partiton"}, "no axis"), ({"panels": "seed"}, "seeds"), ({"xlim": (0, 5)}, "x axis"),
    ({"ylim": (0.9, 1)}, "shows nothing"), ({"ylim": (95, 20)}, "shows nothing"), ({"x": "step", "xlim": (99, None)}, "shows nothing"),
    ({"y": ["loss", "top_5"], "ylim": (0, 1)}, "several metrics"), ({"x": "rounds"}, "choose one of"),
    ({"width": "half"}, "column, page"), ({"output": "figure.gif"}, "no format"), ({"ylim": 90}, "two numbers"),
])
def test_options_that_cannot_be_drawn_are_refused(tmp_path: Path, options: dict, said: str) -> None:
    with pytest.raises(UsageError, match=said):
        kuiper.plot(two_by_two(tmp_path), **options)


def test_the_command_takes_the_same_options(tmp_path: Path) -> None:
    files = [str(run.folder / "ps" / "training_perf") for run in two_by_two(tmp_path)][:1]
    words = ["plot", *files, "--x", "step", "--best-so-far", "--target", "85", "--json", "-o", str(tmp_path / "f.svg")]
    done = CliRunner().invoke(app, [*words, "--xlim", ",30", "--ylim", "70,"])
    assert json.loads(done.stdout)["caption"].startswith("Best test accuracy so far")
    assert "<!-- 85 % -->" in (tmp_path / "f.svg").read_text() and "<!-- 60 % -->" not in (tmp_path / "f.svg").read_text()
    for text in ("70", "a,b", "1,2,3", "nan,"):
        assert "two numbers" in str(CliRunner().invoke(app, [*words, "--ylim", text]).exception)


def methods(folder: Path, labels: dict[str, str], is_study: bool = True) -> Runs:
    """Two methods whose aggregator and batch size change together."""
    return kuiper.load(*(
        write_run(
            folder / rule, 90.0, job={"settings": {"labels": labels}}, rule=rule, batch_size=size,
            record={"series": "s", "cell": {"aggregator": rule, "batch_size": str(size)}} if is_study else {},
        )
        for rule, size in (("average", 10), ("median", 20))
    ))


@pytest.mark.parametrize(("more", "is_study", "legend"), [
    ({"aggregator=median": "Mine"}, True, ["Base", "Mine"]),
    ({}, True, ["Base", "median, batch_size=20"]),
    ({"aggregator=median": "Mine", "batch_size": "B"}, True, ["Base, B=10", "Mine, B=20"]),
    ({"aggregator=median": "Mine"}, False, ["Base, batch_size=10", "Mine, batch_size=20"]),
])
def test_a_label_also_names_the_keys_that_change_with_it(tmp_path: Path, more: dict, is_study: bool, legend: list) -> None:
    runs = methods(tmp_path, {"aggregator=average": "Base", **more}, is_study)
    assert legend_of(kuiper.plot(runs, width="column")) == legend


@pytest.mark.parametrize("options", [[], ["--panels", "attack"]])
def test_table_and_legend_name_what_a_study_varies_and_not_what_follows_from_it(
        tmp_path: Path, monkeypatch: pytest.MonkeyPatch, options: list[str]) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.chdir(tmp_path)
    for name, step, buffers in (("none", None, "reestimate"), ("mine.nearest", {"_name_": "mine.nearest"}, "aggregate")):
        job = ended(tmp_path, f"s/server_update={name}", series="s", cell={"server_update": name, "attack": "ipm"})
        record = run_dir(tmp_path / name, RISING, config(server_update=step, buffers=buffers))
        shutil.copytree(record, job.run_dir, dirs_exist_ok=True)
    done = CliRunner().invoke(app, ["plot", "s", *options, "--width", "page", "--json", "-o", "f.svg"])
    labels = {row["label"] for row in json.loads(done.stdout)["configurations"]}
    assert labels == {"built-in server_update", "mine.nearest"}
    assert all(f"<!-- {label} -->" in Path("f.svg").read_text() for label in labels)


@pytest.mark.parametrize("share", ["attackers_rejected", "honest_rejected"])
def test_a_rejection_rate_has_a_time_only_to_a_given_target(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, share: str) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.chdir(tmp_path)
    folder = ended(tmp_path, "job").run_dir
    shutil.copytree(write(tmp_path / "record", RISING), folder, dirs_exist_ok=True)
    for step in (10, 20):
        MetricsLog(folder / "ps" / "metrics.jsonl").event("step", step=step, clock=float(step), **{share: 50.0})
    words = ["plot", "job", "--y", share, "-o", "f.svg"]
    assert CliRunner().invoke(app, words).stdout.splitlines()[0].rstrip().endswith("rejected")
    assert "time to 40 %" in " ".join(CliRunner().invoke(app, [*words, "--target", "40"]).stdout.split())


@pytest.mark.parametrize("target, is_cut, is_marked", [(80, False, True), (80, True, False), (93, False, False)])
def test_the_mean_cost_is_marked_on_the_target_line(tmp_path: Path, target: int, is_cut: bool, is_marked: bool) -> None:
    runs = kuiper.load(write(tmp_path / "a", RISING, seed=1), write(tmp_path / "b", [10.0, 20.0, 30.0, 85.0, 90.0], seed=2))
    steps = runs[0].rounds
    [axes] = kuiper.plot(runs, x="step", target=target, xlim=(0, steps[2]) if is_cut else None).axes
    marks = [line.get_xdata()[0] for line in axes.lines if list(line.get_ydata()) == [target]]
    assert marks == [(steps[2] + steps[3]) / 2] * is_marked


@pytest.mark.parametrize("last, has_spread", [(1.35, False), (1.35 + 2e-16, False), (1.35 + 1e-7, True)])
def test_rounding_errors_are_no_spread(tmp_path: Path, last: float, has_spread: bool) -> None:
    runs = kuiper.load(*(write(tmp_path / str(seed), [1.0, score], seed=seed) for seed, score in enumerate([1.35, 1.35, last])))
    [entry] = kuiper.table(runs).cells.values()
    assert (entry.half_width > 0) == (entry.std > 0) == has_spread
