"""The study block: its cells, their names, and what is refused with the key, the value and what to do."""

import json
import re
from pathlib import Path

import pytest

from kuiper.analysis.study import _parsed
from kuiper.cluster.prepare.compose import composed
from kuiper.cluster.runs import studies
from kuiper.cluster.runs.studies import StudyRecord
from kuiper.spec.job import Spec
from kuiper.spec.schema import InvalidSpec
from kuiper.spec.study import Axis, Study, folder_name, laid, short_values
from tests.support.small_studies import spec


def names(of: Spec) -> list[str]:
    return [one.job_name.removeprefix("s/") for one in of.each()]


def test_every_combination_has_a_name_and_its_values(tmp_path: Path) -> None:
    grid = {"aggregator": ["median", {"ctma": {"base": "rfa"}}], "optimizer.sgd.lr": [0.1, 0.01]}
    both = spec(tmp_path, {"grid": grid, "together": [{"num_byzantine": [2, 4], "f": [2, 4]}],
                           "exclude": [{"aggregator": "median", "f": 4}]}, seed=[3, 1])
    assert names(both)[:3] == [f"aggregator=median,lr={lr},num_byzantine=2,f=2,seed={seed}" for lr, seed in
                               (("0.1", 3), ("0.1", 1), ("0.01", 3))]
    assert len(names(both)) == 4 + 8 and "aggregator=ctma.rfa,lr=0.01,num_byzantine=4,f=4,seed=1" in names(both)
    for one, config in composed(both, True):
        assert one.cell and config["conf"]["optimizer"]["lr"] == one.cell.settings["optimizer.sgd.lr"]
        assert config["conf"]["optimizer"]["momentum"] == 0.9 and config["conf"]["f"] == config["conf"]["num_byzantine"]
        line = int(one.location("job_conf", "aggregator").rpartition(":")[2])
        assert (tmp_path / "conf.yml").read_text().splitlines()[line - 1].strip(" -:") in ("median", "ctma")


def test_options_fix_an_axis_or_lay_another_over_it(tmp_path: Path) -> None:
    grid = {"aggregator": ["median", "average"]}
    fixed = spec(tmp_path, {"grid": grid}, "aggregator=median", "auth.ssh_user=ann", axes=("seed=1, 2",))
    assert names(fixed) == ["seed=1", "seed=2"]
    recorded = fixed.document.with_options()  # spec.yml of each run
    assert recorded.endswith("\n# Submitted with\n# -o aggregator=median\n# --set seed=1, 2\n"), recorded
    assert names(spec(tmp_path, {"grid": grid}, axes=("aggregator=krum,{multi_krum: {m: 3}}",))) == [
        "aggregator=krum", "aggregator=multi_krum.3"]


def test_an_option_chooses_among_values_that_advance_together(tmp_path: Path) -> None:
    block = {"together": [{"num_byzantine": [1, 2, 4], "f": [2, 2, 4]}]}
    assert names(spec(tmp_path, block, "f=2")) == ["num_byzantine=1,f=2", "num_byzantine=2,f=2"]
    assert [config["conf"]["num_byzantine"] for _, config in composed(spec(tmp_path, block, "f=4"), True)] == [4]
    assert spec(tmp_path, block, "f=3", "num_byzantine=3").study is None
    with pytest.raises(InvalidSpec, match="together with num_byzantine, and no job of the study has f: 3"):
        composed(spec(tmp_path, block, "f=3"), True)


def test_exclude_and_tune_follow_an_axis_that_is_fixed(tmp_path: Path) -> None:
    block = {"grid": {"f": [0, 1], "optimizer.lr": [0.1, 0.2]}, "exclude": [{"f": 1, "optimizer.lr": 0.2}],
             "tune": {"over": "optimizer.lr", "by": "top_1", "worst_over": "f"}}
    by_option = {option: spec(tmp_path, block, option) for option in ("f=0", "f=1", "optimizer.lr=0.2")}
    assert [names(one) for one in by_option.values()] == [["lr=0.1", "lr=0.2"], ["lr=0.1"], ["f=0"]]
    assert by_option["f=0"].study.tune["worst_over"] is None and by_option["optimizer.lr=0.2"].study.tune is None


@pytest.mark.parametrize(("study", "says", "remedy"), [
    ({"grid": {"seed": list(range(1000)), "batch_size": list(range(1, 1001))}},
     "1,000,000 jobs (1000 batch_size x 1000 seed), and it may have 10,000", "cut its 1000 values"),
    ({"grid": {"agregator": ["median"]}}, "job_conf.agregator is not a key", "'aggregator'"),
    ({"grid": {"seed": 3}}, "is 3, and must be a list of values", "write `seed: [...]`"),
    ({"grid": {"seed": [3, 3]}}, "has 3 twice", "keep one"),
    ({"grid": {"aggregator": ["median", {"median": {}}]}}, "two jobs of equal configuration", "take one"),
    ({"grid": {"f": [0]}, "together": [{"f": [1], "num_byzantine": [1]}]}, "is a key of the study twice", "keep one"),
    ({"together": [{"f": [1, 2], "num_byzantine": [1]}]}, "f has 2, num_byzantine has 1", "as many values"),
    ({"grid": {"seed": [1, 2]}, "exclude": [{"sed": 1}]}, "names sed, which is no key of this study", "'seed'"),
    ({"grid": {"seed": [1, 2]}, "exclude": [{"seed": 5}]}, "no job has seed: 5", "as they stand in the grid"),
    ({"grid": {"seed": [1, 2]}, "exclude": [{"seed": [1, 2]}]}, "leaves no job", "exclude less"),
    ({"grid": {"seed": [1, 2]}, "tune": {"over": "lr"}}, "is 'lr', which is no key of this study", "known: seed"),
    ({"grid": {"f": [0, 1]}, "tune": {"over": "f"}}, "no training samples are held out", "`validation: 0.1`"),
    ({"grid": {"seed": [1, 2]}, "tune": {"over": "seed"}}, "a seed is nothing to choose", "means over the seeds"),
    ({"grid": {"f": [0, 1]}, "tune": {"over": "f", "worst_over": "f"}}, "is 'f', as `over` is", "such as attack"),
    ({"grid": {"aggregator": ["median", {"multi_krum": {"m": 99}}]}}, "(in aggregator=multi_krum.99)",
     "study.exclude: [{aggregator: {multi_krum: {m: 99}}}]"),
    ({"grid": {"on_nan": ["stop", "x"], "f": [0, 1]}}, "(in on_nan=x,f=0 and 1 more jobs)", "study.exclude: [{on_nan: x}]"),
    ({"grid": {"seed": [1, -2]}}, "(in seed=-2)", "study.exclude: [{seed: -2}]"),
    ({"parallel": 2}, "has no grid", "add what to compare"),
    ({"grid": {"aggregator": ["bulyan", "median"], "f": [5]}},  # No cell would remain.
     "(in aggregator=median,f=5)", "study.exclude: [{aggregator: median, f: 5}]"),
    ({"grid": {"aggregator": ["median"], "attack": ["none", "ipm"]}}, "num_byzantine is 0", "num_byzantine: 1"),
])
def test_what_is_wrong_is_told_with_its_remedy(study: dict, says: str, remedy: str, tmp_path: Path) -> None:
    with pytest.raises(InvalidSpec) as caught:
        composed(spec(tmp_path, study), True)
    text = str(caught.value)
    assert says in text and remedy in text and re.search(r"conf.yml:\d+", text), text


@pytest.mark.parametrize(("grid", "conf", "name", "attacked"), [
    ({"attack": ["ipm", {"alie": {"z": 2}}]}, {}, "attack=none,num_byzantine=0", 2),
    ({"attack": ["ipm", "none"]}, {}, "attack=none,num_byzantine=0", 2),
    ({"attack.z": [1, 2, 3]}, {"attack": "alie"}, "z=none,num_byzantine=0", 3),
    ({}, {"attack": "alie", "attack.z": 2}, "num_byzantine=0", 1),
])
def test_cells_with_zero_attackers_run_once_without_an_attack(grid: dict, conf: dict, name: str, attacked: int, tmp_path: Path) -> None:
    warnings: list[str] = []
    jobs = composed(spec(tmp_path, {"grid": grid | {"num_byzantine": [0, 2]}}, **conf), True, warnings.append)
    clean = [(job.job_name, config["conf"]["attack"]["_name_"]) for job, config in jobs if not config["conf"]["num_byzantine"]]
    assert clean == [(f"s/{name}", "none")] and len(jobs) == 1 + attacked and not warnings


@pytest.mark.parametrize("conf", [{}, {"algorithm": "robust_gossip", "topology": "complete"}])
def test_cells_beyond_the_bound_are_listed_and_skipped(conf: dict, tmp_path: Path) -> None:
    grid = {"aggregator": ["bulyan", "median"], "num_byzantine": [1, 2, 5]}  # 10 >= 4f + 3, and 10 >= 2f + 1
    whole = spec(tmp_path, {"grid": grid}, seed=[1, 2], attack="sign_flip", **conf)
    assert {(config["conf"]["aggregator"]["_name_"], config["conf"]["f"]) for _, config in composed(whole, True)} == {
        ("bulyan", 1), ("median", 1), ("median", 2)}
    assert [note.partition(":")[0] for note in whole.notes] == [
        f"skipping 2 jobs with aggregator={name}, num_byzantine={f}" for name, f in (("bulyan", 2), ("bulyan", 5), ("median", 5))]


def test_an_axis_of_seeds_replaces_the_list_in_job_conf(tmp_path: Path) -> None:
    assert names(spec(tmp_path, None, axes=("seed=1,4",), seed=[1, 2, 3])) == ["seed=1", "seed=4"]


def test_names_are_folders_and_settings_replace_what_was_there() -> None:
    assert short_values([{"ipm": {"eps": 0.1}}, "none", None, True, 1e-05, ["clip", "nnm"], {"clip": None}]) == [
        "ipm.0.1", "none", "none", "true", "1e-05", "clip+nnm", "clip"]
    assert short_values([{"ipm": {"eps": 1}}, {"ipm": {"scale": 1}}]) == ["ipm.eps.1", "ipm.scale.1"]
    assert short_values(["/a/x/", "/b/x", "/b/y", "/"]) == ["/a/x/", "/b/x", "y", "/"]
    odd = folder_name("root=/a b/../c")
    assert re.fullmatch(r"root=[\w.-]+-[0-9a-f]{8}", odd) and "/" not in odd and len(folder_name("x" * 999)) <= 150
    conf = {"optimizer": {"sgd": {"lr": 1, "momentum": 0.9}}, "optimizer.lr": 2, "aggregator": "krum", "aggregator.m": 3}
    assert laid(conf, {"optimizer.sgd.lr": 5, "aggregator": "median"}) == {
        "optimizer": {"sgd": {"momentum": 0.9}}, "optimizer.sgd.lr": 5, "aggregator": "median"}
    assert laid(conf, {"aggregator.m": 4, "aggregator": "krum"})["aggregator.m"] == 4  # in whatever order the axes are


def test_the_record_of_a_study_has_the_values_of_names_that_are_shortened(tmp_path: Path) -> None:
    assert short_values([{"learn": {"asynchronous": True}}, "learn"]) == ["learn.asynchronous=true", "learn"]
    long = {"seed": [1], "aggregator": ["median", {"ctma": {"base": {"multi_krum": {"m": 3}}}}],
            "attack": [[{"ipm": {"eps": 0.1}}] * 30]}
    study = Study(tuple(Axis({key: values}, {key: ("grid", key)}) for key, values in long.items()))
    record = StudyRecord("s", study.labels(), cells={cell.name: cell.labels for cell in study.cells})
    record.save(tmp_path)
    assert studies.load(tmp_path) == record
    known = json.loads((tmp_path / "study.json").read_text())
    assert [_parsed(cell.name, known) for cell in study.cells] == [cell.labels for cell in study.cells]
    known["cells"] = list(known["cells"])  # as older versions have written it
    assert [_parsed(name, known) for name in known["cells"]] == [{}, {}]


def test_a_study_goes_with_the_last_run_that_stood_for_one_of_its_cells(tmp_path: Path) -> None:
    (tmp_path / "other" / "run").mkdir(parents=True)
    (tmp_path / "s").mkdir()
    StudyRecord("s", cells={"seed=1": {}}, reused={"seed=1": str(tmp_path / "other" / "run")}).save(tmp_path / "s")
    studies.remove_reusing(tmp_path)
    assert (tmp_path / "s").exists()
    (tmp_path / "other" / "run").rmdir()
    studies.remove_reusing(tmp_path)
    assert not (tmp_path / "s").exists()
