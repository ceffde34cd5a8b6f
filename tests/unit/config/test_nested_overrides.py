"""Dotted keys that reach into the arguments of an inline object."""

import pytest
import yaml
from omegaconf import OmegaConf

from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.spec.schema import InvalidSpec
from tests.support.jobs import write_spec

OBJECT = {"_target_": "nested.make", "width": 8, "hidden": 5, "lstm": {"hidden": 6},
          "config": {"width": 4, "n_layer": 2, "inner": {"n_layer": 7}},
          "activation": {"_target_": "torch.nn.LeakyReLU", "negative_slope": 0.1}, "blocks": [{"width": 1}, {"width": 2}]}
KEYS = ["config.n_layer", "config.width", "config.inner.n_layer", "config.new", "absent.new", "activation.negative_slope",
        "blocks.1.width", "lstm.hidden"]


@pytest.fixture
def write(tmp_path):
    (tmp_path / "nested.py").write_text("def make(*args, **kwargs): ...\n")
    common = {"algorithm": "parameter_server", "num_workers": 1, "steps": 2, "dataset": "synthetic", "model": OBJECT}
    return lambda conf={}, name="job", **keys: write_spec(tmp_path, name, common | conf, 0, allow=["nested"], **keys)


def resolved(path, *options, group="model", **more):
    groups = [compose(each, True)["conf"][group] for each in load(path, list(options), simulate=True, **more).each()]
    return [{key: value for key, value in each.items() if key == "_target_" or key[0] != "_"} for each in groups]


def updated(*pairs):
    """Apply the keys with OmegaConf, as Hydra does."""
    conf = OmegaConf.create(OBJECT)
    for key, value in pairs:
        OmegaConf.update(conf, key, value, merge=False)
    return OmegaConf.to_container(conf)


@pytest.mark.parametrize("key", KEYS)
def test_every_spelling_sets_the_same_value(key, write, tmp_path):
    expected, dotted = updated((key, 3)), f"model.{key}"
    assert resolved(write(), f"{dotted}=3") == [expected]
    assert resolved(write(), arguments=[f"{dotted}=3"]) == [expected]
    assert resolved(write({dotted: 3})) == [expected]
    assert resolved(write({dotted: 9}), f"{dotted}=3") == [expected]
    both = [expected, updated((key, 9))]
    assert resolved(write(study={"grid": {dotted: [3, 9]}})) == both
    assert resolved(write(), arguments=[f"{dotted}=3,9"], multirun=True) == both
    write(name="base")
    (tmp_path / "child.yml").write_text(yaml.safe_dump({"defaults": ["base", "_self_"], "job_conf": {dotted: 3}}))
    assert resolved(tmp_path / "child.yml") == [expected]


@pytest.mark.parametrize("group", ["dataset", "loss", "optimizer", "schedule", "train_step", "evaluate"])
def test_every_inline_group(group, write):
    spec, expected = write({group: OBJECT}), [updated(("config.n_layer", 1))]
    assert resolved(spec, f"{group}.config.n_layer=1", group=group) == expected
    assert resolved(spec, arguments=[f"{group}={{config:{{n_layer:1}}}}"], group=group) == expected


def test_axes_that_end_in_the_same_word_are_independent(write):
    grid = {"model.config.n_layer": [1], "model.config.inner.n_layer": [3, 4], "model.width": [16], "model.config.width": [32]}
    fixed = ("config.n_layer", 1), ("width", 16), ("config.width", 32)
    assert resolved(write(study={"grid": grid})) == [updated(*fixed, ("config.inner.n_layer", n)) for n in (3, 4)]


def test_a_mapping_and_a_key_within_it(write):
    spec = write({"model.config.n_layer": 1})
    assert resolved(spec, "model.config={a: 1}") == [updated(("config", {"a": 1}))]
    assert resolved(spec, "model.config={a: 1}", "model.config.b=2") == [updated(("config", {"a": 1, "b": 2}))]
    assert resolved(spec, arguments=["model.config={a:1}"]) == [updated(("config.n_layer", 1), ("config.a", 1))]
    assert resolved(write(), arguments=["~model.lstm.hidden"]) == [updated(("lstm", {}))]
    study = write({"model.config.a": 0}, study={"grid": {"model.config": [{"a": 1}, {"a": 2}]}})
    assert resolved(study, arguments=["model.config.b=3"]) == [updated(("config.a", a), ("config.b", 3)) for a in (1, 2)]


def test_a_key_that_has_dots_itself(write):
    spec = write({"model": {"_target_": "nested.make", "rates": {"head.weight": 1}}})
    assert resolved(spec, "model.rates.head.weight=2")[0]["rates"] == {"head.weight": 2}


@pytest.mark.parametrize("key, says", [("width.n", "model.width is 8"), ("blocks.2.width", "index"), ("blocks.last", "index")])
def test_a_key_that_leads_nowhere_is_refused(key, says, write):
    with pytest.raises(InvalidSpec) as raised:
        resolved(write(), f"model.{key}=1")
    [problem] = raised.value.problems
    assert (problem.key, problem.location) == (f"job_conf.model.{key}", f"-o model.{key}=1") and says in str(problem)


def test_a_dotted_key_keeps_the_other_defaults_of_a_group_file(write, tmp_path):
    (tmp_path / "groups/model").mkdir(parents=True)
    (tmp_path / "groups/model/own.yaml").write_text("_target_: nested.make\n_engine_: sequential\nconfig: {a: 1, b: 2}\n")
    assert resolved(write({"model": "own"}), "model.config.a=5") == [{"_target_": "nested.make", "config": {"a": 5, "b": 2}}]


@pytest.mark.parametrize("group, target", [("server_update", "nested.make"), ("train_step", "nested.make"),
                                           ("client_dataset", "nested.make"), ("loss", "torch.nn.BCEWithLogitsLoss")])
def test_a_dotted_target_adds_an_object_with_the_defaults_that_it_implies(group, target, write):
    def jobs(conf, *options, **keys):
        spec = write({"algorithm": "fedavg", "num_workers": 10, "steps": None, "rounds": 2} | conf)
        return [compose(each, True)["conf"] for each in load(spec, list(options), simulate=True, **keys).each()]

    options = [f"{group}.reduction=sum", f"{group}._target_={target}"]
    expected = jobs(OmegaConf.to_container(OmegaConf.from_dotlist(options)))
    assert jobs({}, *options) == expected
    assert jobs({group: None}, *options) == expected
    assert jobs({}, arguments=[f"+{each}" for each in options]) == expected
