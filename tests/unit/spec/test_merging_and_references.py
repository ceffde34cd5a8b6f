"""Inherited mappings merge and references resolve as in OmegaConf, and values that are lost are named."""

from pathlib import Path
from typing import Any

import pytest
import yaml
from omegaconf import OmegaConf

from kuiper.cluster.prepare.compose import composed
from kuiper.config.choices import catalogue
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.spec import schema, source
from kuiper.spec.inheritance import inherit
from kuiper.spec.job import Spec

CONF = {"algorithm": "fedavg", "num_workers": 10, "dataset": "digits", "model": "mlp", "rounds": 2,
        "optimizer": {"sgd": {"lr": 0.05}}}
CHOICES = catalogue(Path(__file__).parent).files
MANUAL = (Path(__file__).parents[3] / "docs" / "spec.md").read_text()
PRIVATE = {"mode": "offline", "project": "paper", "entity": "lab"}


def spec_of(folder: Path, parent: dict, child: dict | None = None, *overrides: str, **top: Any) -> Spec:
    (folder / "mine.py").write_text("def step(model, batch, given): ...\ndef net(width): ...\n")
    whole = {"job_name": "demo", "mode": "simulate", "allow": ["mine"], "job_conf": CONF | parent, **top}
    (folder / "base.yml").write_text(yaml.safe_dump(whole))
    (folder / "child.yml").write_text(yaml.safe_dump({"defaults": ["base"], "job_conf": child or {}}))
    return load(folder / "child.yml", overrides)


def lines_of(spec: Spec) -> list[str]:
    lines = list(spec.notes)
    composed(spec, progress=lambda line, host="": lines.append(str(line)))
    return lines


def mapping_keys(keys: dict, *path: str) -> list[tuple[str, ...]]:
    own = [(*path, name) for name, key in keys.items() if key.kind in ("mapping", "choice")]
    return own + [inner for name, key in keys.items() for inner in mapping_keys(key.keys, *path, name)]


@pytest.mark.parametrize("path", [
    *mapping_keys(schema.SPEC), *mapping_keys(schema.STUDY, "study"), *mapping_keys(schema.VALUES, "job_conf"),
    *(("job_conf", group, next(iter(names))) for group, names in CHOICES.items()),
    ("job_conf", "loss"), ("job_conf", "train_step"), ("job_conf", "tracker", "wandb"), ("job_conf", "server_attack", "alie"),
], ids=".".join)
def test_every_mapping_merges_as_in_omegaconf_or_is_a_listed_exception(path: tuple[str, ...], tmp_path: Path) -> None:
    parent: dict = {"kept": 1, "changed": [1, 2], "inner": {"a": 1, "b": 1}}
    child: dict = {"changed": [3], "inner": {"b": 2}, "added": 4}
    for key in reversed(path):
        parent, child = {key: parent}, {key: child}
    (tmp_path / "base.yml").write_text(yaml.safe_dump(parent))
    document = source.written({"defaults": ["base"], **child}, "child.yml")
    inherit(document, tmp_path, CHOICES, [], [])
    [rule] = (line for line in MANUAL.splitlines() if line.startswith("- Mappings merge"))
    assert document.data == (child if f"`{path[-1]}`" in rule else OmegaConf.to_container(OmegaConf.merge(parent, child)))


@pytest.mark.parametrize("parent", [
    {"tracker": {"wandb": PRIVATE, "tensorboard": None}}, {"tracker": [{"wandb": PRIVATE}, "tensorboard"]},
    {"tracker": "tensorboard", **{f"tracker.wandb.{key}": value for key, value in PRIVATE.items()}}])
@pytest.mark.parametrize(("child", "names", "options"), [
    ({"tracker": {"wandb": {"tags": ["a"]}}}, {"wandb", "tensorboard"}, PRIVATE | {"tags": ["a"]}),
    ({"tracker.wandb.tags": ["a"]}, {"wandb", "tensorboard"}, PRIVATE | {"tags": ["a"]}),
    ({"tracker": [{"wandb": {"project": "p", "entity": None}}]}, {"wandb"}, {"mode": "offline", "project": "p"}),
    ({"tracker": "wandb"}, {"wandb"}, PRIVATE),
    ({"tracker": "tensorboard"}, {"tensorboard"}, None),
    ({"tracker": "none"}, set(), None),
])
def test_a_tracker_keeps_its_options_in_every_form(parent: dict, child: dict, names: set, options: Any, tmp_path: Path) -> None:
    config = compose(spec_of(tmp_path, parent, child))
    assert (set(config["conf"]["tracker"]), config["job"].get("wandb")) == (names, options)


def test_an_option_another_target_and_another_choice_replace(tmp_path: Path) -> None:
    parent = {"tracker": {"wandb": PRIVATE}, "metrics": {"a": {"_target_": "mine.a", "k": 1}}, "server_attack": {"alie": {"z": 1}}}
    child = {"metrics": {"a": {"_target_": "mine.b"}}, "server_attack": {"gaussian": {"scale": 2}}}
    spec = spec_of(tmp_path, parent, child, "tracker={wandb: {name: n}}")
    assert spec.job_conf == CONF | child | {"tracker": {"wandb": {"name": "n"}}}


def test_dropped_entries_of_stop_at_are_named(tmp_path: Path) -> None:
    parent = {"stop_at": {"top_1": 90, "clock": 600}}
    [line] = spec_of(tmp_path, parent, {"stop_at": {"top_1": 80}}).notes
    assert "clock: 600" in line and "base.yml" in line and "top_1" not in line
    assert not spec_of(tmp_path, parent, {"stop_at": {"top_1": 80, "clock": None}}).notes


@pytest.mark.parametrize("text", ["${model}-${dataset}", "${dataset}", "${..dataset}", "${optimizer.sgd.lr}", "${job_name}/${rounds}",
                                  "${oc.select:model,x}", "${oc.select:optimizer.sgd.lr,1}", r"\${model}", "${oc.env:UNSET_,${model}}"])
def test_references_give_what_omegaconf_gives_for_the_written_spec(text: str, tmp_path: Path) -> None:
    written = {"train_step": {"_target_": "mine.step", "given": text}, "task": "classification", "seed": [1, 2]}
    conf = compose(spec_of(tmp_path, written).each()[0])["conf"]
    assert conf["train_step"]["given"] == OmegaConf.create({"job_name": "demo", **CONF, **written}).train_step.given


def test_a_reference_copies_an_object_or_a_choice_where_one_fits(tmp_path: Path) -> None:
    written = {"model": {"_target_": "mine.net", "width": 3}, "train_step": {"_target_": "mine.step", "given": "${model}"},
               "task": "classification", "tracker": {"wandb": {"tags": ["${model}", "${optimizer}", "${dataset._name_}"]}}}
    config = compose(spec_of(tmp_path, written))
    assert config["conf"]["train_step"]["given"].items() >= written["model"].items()
    assert config["job"]["wandb"]["tags"] == ["mine.net", "sgd", "digits"]
    written = {"algorithm": "byzsgd", "rounds": None, "steps": 2, "num_servers": 5, "num_byzantine_servers": 1, "num_byzantine": 1,
               "aggregator": "median", "attack": {"gaussian": {"scale": 3.0}}, "server_attack": "${attack}"}
    assert compose(spec_of(tmp_path, written))["conf"]["server_attack"]["scale"] == 3.0


@pytest.mark.parametrize(("child", "key"), [
    ({"aggregator": "average"}, "aggregator"), ({"optimizer": {"lr": 0.5}}, "optimizer.lr"), ({"optimizer.lr": 0.1}, "optimizer.lr"),
    ({"rounds": 9}, "rounds"), ({"optimizer": {"momentum": 0.5}, "batch_size": 8}, None)])
def test_a_value_under_an_inherited_grid_draws_a_warning(child: dict, key: str | None, tmp_path: Path) -> None:
    grid = {"aggregator": ["median", "krum"], "optimizer.lr": [0.1, 0.01], "rounds": [3]}
    spec = spec_of(tmp_path, {}, child, study={"grid": grid})
    lines = [line for line in lines_of(spec) if "child.yml" in line]
    assert len(spec.each()) == 4 and len(lines) == bool(key)
    assert all(line.startswith("warning") and f" {key} " in line and "base.yml" in line for line in lines)


@pytest.mark.parametrize(("option", "warns"), [("aggregator=", True), ("aggregator= ", True), ("aggregator=null", False)])
def test_an_empty_option_draws_a_warning_and_removes_the_setting(option: str, warns: bool, tmp_path: Path) -> None:
    spec = spec_of(tmp_path, {"aggregator": "median"}, {}, option)
    assert compose(spec)["conf"]["aggregator"]["_name_"] == "average"
    assert ["-o aggregator=" in line for line in spec.notes] == [True] * warns
