"""The default figure of a study, the names in it, and the notes and means of its runs."""

import itertools
import json
from dataclasses import replace

import pytest

import kuiper
from kuiper.analysis.choice_names import with_choices
from kuiper.analysis.curves import average
from kuiper.analysis.labels import labels
from kuiper.analysis.study import compared
from kuiper.analysis.tuning import choose
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.results.display_names import DisplayNames
from tests.support.run_dirs import write_run

ATTACKS = {"alie.1.5": {"_name_": "alie", "z": 1.5, "a": 1, "b": 5}, "alie.3": {"_name_": "alie", "z": 3.0}, "ipm.10": {"_name_": "ipm", "eps": 10.0}}


def study(folder, names=None):
    return kuiper.load(*(
        write_run(folder / f"{rule}-{attack}", 90.0, rule=rule, attack=ATTACKS[attack], job={"settings": {"labels": names or {}}},
                  record={"series": "s", "cell": {"aggregator": rule, "attack": attack}})
        for rule, attack in itertools.product(("median", "krum"), ATTACKS)
    ))


def test_attacks_get_panels_and_a_method_keeps_its_style(tmp_path):
    runs = study(tmp_path)
    figure = kuiper.plot(runs)
    assert [axes.get_title("left") for axes in figure.axes] == ["alie (z = 1.5)", "alie (z = 3)", "ipm (eps = 10)"]
    assert [text.get_text() for text in figure.legends[0].get_texts()] == ["median", "krum"]
    styles = [(line.get_color(), line.get_marker()) for line in figure.legends[0].legend_handles]
    assert all([(line.get_color(), line.get_marker()) for line in axes.lines] == styles for axes in figure.axes)
    assert len(set(styles)) == 2 and runs.axes["attack"] == list(ATTACKS)


def test_attacks_get_panels_also_if_a_method_ran_under_only_one(tmp_path):
    runs = study(tmp_path)
    kept = [run for run in runs if runs.axis(run, "aggregator") == "median" or runs.axis(run, "attack") == "alie.3"]
    assert [len(axes.lines) for axes in kuiper.plot(runs.having(kept, [], [])).axes] == [1, 2, 1]


def test_an_own_function_is_named_by_the_nested_arguments_that_tell_it_apart():
    def cell(value, name="mine.f", **args):
        choice = {"_name_": name, "_inline_": True} | ({"args": {"_target_": "argparse.Namespace", **args}} if args else {})
        return {"local_update": value}, {"local_update": choice}

    sam, plain, tuned = "mine.f.argparse.Namespace.0.1.0.5", "mine.f.argparse.Namespace.0.1.0", "mine.h.argparse.Namespace.1"
    cells = [cell(sam, lr=0.1, rho=0.5), cell(plain, lr=0.1, rho=0), cell("_target_.mine.g", "mine.g"), cell(tuned, "mine.h", tau=3)]
    names = with_choices(DisplayNames(), cells)
    assert [names.value("local_update", each["local_update"]) for each, _ in cells] == [
        "mine.f (rho = 0.5)", "mine.f (rho = 0)", "mine.g", "mine.h"]


def test_the_parameter_of_a_pre_aggregator_is_spelled_out():
    cell = {"pre_aggregator": "bucketing.2"}, {"pre_aggregator": [{"_name_": "bucketing", "s": 2}]}
    assert with_choices(DisplayNames(), [cell]).value("pre_aggregator", "bucketing.2") == "bucketing (s = 2)"


def test_the_label_of_a_choice_matches_it_with_any_parameters(tmp_path):
    names = study(tmp_path, {"attack=alie": "ALIE", "attack=ipm": "IPM"}).display_names
    assert [names.value("attack", each) for each in ATTACKS] == ["ALIE (z = 1.5)", "ALIE (z = 3)", "IPM"]
    assert not load({"job_name": "j", "mode": "simulate", "labels": {"attack=alie": "ALIE"}, "job_conf": {"seed": 1},
                     "study": {"grid": {"attack": [{"alie": {"z": 1.5}}, "none"]}}}).notes


@pytest.mark.parametrize("speed, panels", [(1.0, 1), (2.0, 2)])
def test_time_is_drawn_only_if_it_shows_something_else_than_steps(speed, panels, tmp_path):
    first, second = kuiper.load(*(write_run(tmp_path / rule, 90.0, rule=rule) for rule in ("median", "krum")))
    runs = compared([first, replace(second, clock=tuple(speed * each for each in second.clock))])
    assert len(kuiper.plot(runs).axes) == panels


@pytest.mark.parametrize("of_study", [False, True])
@pytest.mark.parametrize("digests, means", [("aaa", [80]), ("aab", [75, 90])])
def test_runs_that_read_different_versions_of_a_trace_share_no_mean(of_study, digests, means, tmp_path):
    devices = {"_name_": "trace", "_files_": {"path": ["."]}, "path": "/p/devices.csv"}
    for seed, digest in enumerate(digests):
        folder = write_run(tmp_path / str(seed), 70.0 + 10 * seed, seed=seed, devices=devices, record={"series": "s", "first": "0", "cell": {"seed": str(seed)}})
        (folder / "ps" / "inputs.json").write_text(json.dumps({"devices.path": {"digest": digest}}))
    runs = compared(kuiper.load(*sorted(tmp_path.iterdir())), {"axes": {"seed": ["0", "1", "2"]}} if of_study else {})
    curves = average(runs)
    assert [curve.values[-1] for curve in curves] == [entry.mean for entry in kuiper.table(runs).cells.values()] == means
    assert len({curve.label for curve in curves}) == len(means)
    assert any("devices.csv" in str(note) for note in runs.notes) == (len(means) > 1)
    assert not runs.where({"seed": [0, 1]}).notes


def test_a_selection_keeps_only_the_notes_of_its_methods(tmp_path):
    runs = kuiper.load(*(
        write_run(tmp_path / f"{rule}{lr}", 90.0 + lr, rule=rule, optimizer={"_name_": "sgd", "lr": lr})
        for rule in ("median", "krum") for lr in (1.0, 2.0, 3.0)
    ))
    chosen = choose(runs, {"over": "optimizer.lr", "by": "top_1"})[0]
    assert "learning rate" in str(chosen.notes[0]) and "optimizer.lr" not in str(chosen.notes[0])
    assert ["(median, krum: lr" in str(note) for note in chosen.notes] == [True, True]
    assert ["(krum: lr" in str(note) for note in chosen.where({"aggregator": "krum"}).notes] == [True, True]


def test_a_group_that_is_off_does_not_name_a_run_beside_one_without_that_group():
    shared = {"num_workers": 10, "dataset": "digits", "model": "mlp"}
    confs = {"algorithm": "fedavg", "rounds": 2}, {"algorithm": "parameter_server", "steps": 2}
    names = labels([compose(load({"job_name": "j", "job_conf": shared | conf}, simulate=True)) for conf in confs])
    assert [name.split(", ")[0] for name in names] == ["fedavg", "parameter_server"]
    assert not any(word in names[0] for word in ("no ", "always", "random")), names


@pytest.mark.parametrize("target, path, files, samples, means", [
    ("kuiper.data.npz", "/p/data", "aab", "xxy", [75, 90]),
    ("mine.load", "/p/data.npz", "aab", "xyz", [75, 90]),
    ("mine.load", "/p/data.npz", "aaa", "xyz", [80]),
    ("kuiper.data.npz", "/p/data", "abc", "xxx", [80]),
    ("mine.load", "/p/data", "abc", "xyz", [80]),
], ids=["edited", "own loader", "split by seed", "copied", "cache in the folder"])
def test_runs_on_different_versions_of_a_dataset_share_no_mean(target, path, files, samples, means, tmp_path):
    for seed in range(3):
        folder = write_run(tmp_path / str(seed), 70.0 + 10 * seed, seed=seed, dataset={"_name_": "own", "_target_": target, "path": path})
        (folder / "ps" / "inputs.json").write_text(json.dumps({"dataset.path": {"digest": files[seed]}}))
        (folder / "data.json").write_text(json.dumps({"held": {"ps": {"train": "t", "test": samples[seed]}}}))
    runs = kuiper.load(*sorted(tmp_path.iterdir()))
    assert [curve.values[-1] for curve in average(runs)] == sorted(entry.mean for entry in kuiper.table(runs).cells.values()) == means
    assert any("dataset" in str(note) for note in runs.notes) == (len(means) > 1)


def test_a_graph_is_not_labelled_with_all_its_edges(tmp_path):
    graphs = [{"_name_": "file", "path": "g.csv", "edges": [[0, node, 1.0] for node in range(first, first + 30)]} for first in (1, 2)]
    runs = kuiper.load(*(write_run(tmp_path / str(at), 70.0, topology=graph) for at, graph in enumerate(graphs)))
    assert [len(text) < 20 for text in runs.axes["topology.edges"]] == [True, True]
