"""Every way to set one parameter gives the job that an edit of the file gives. The cases come from the declarations."""

import json
import shutil
from pathlib import Path

import hydra
import pytest
from omegaconf import OmegaConf

from kuiper import registry
from kuiper.config import metadata
from kuiper.config.compose import compose
from kuiper.config.composition import checks, defaults, groups, keys, recipe, resolve
from kuiper.config.composition.draft import Draft
from kuiper.config.composition.steps import used_settings
from kuiper.config.load import load
from kuiper.spec import schema

BASE = {"algorithm": "fedavg", "num_workers": 20, "dataset": "digits", "model": "mlp", "rounds": 5}
CANDIDATES = [None, False, True, 0, 0.5, 3, [], [2], "word", "1-2"]
LORA = {"model": {"pretrained": {"name": "a/b", "lora": {"r": 4, "targets": ["query"]}, "config": {"name": 1, "inner": {"n": 1}}}}}
INLINE = {"optimizer": {"_target_": "torch.optim.SGD", "lr": 0.5, "foreach": True, "param_groups": [{"params": "*bias"}]}}


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def spec(conf, **keys):
    return {"job_name": "j", "mode": "simulate", "job_conf": BASE | conf, **keys}


def resolved(content, *options, **more):
    """Resolve a job without the checks across groups, which would refuse most generated jobs."""
    [job] = load(content, options, **more).each()
    recipe.apply_recipe(draft := Draft(job, True))
    defaults.fill_in_defaults(draft, written := keys.sort_keys(draft))
    values = written.values
    if composed := groups.compose_groups(draft, values):
        resolve.resolve(draft, composed, values)
        checks.check_values(draft, composed.conf)
        checks.check_choices(draft, composed)
    return composed and used_settings(draft, composed), sorted((problem.key, problem.message) for problem in draft.problems)


def overridden(conf, key, value):
    """Return the job with `key` changed in each way that leaves the file alone."""
    text = f"{key}={json.dumps(value)}"
    Path("base.yml").write_text(json.dumps(spec(conf)))
    return {
        "inherited": resolved({"defaults": ["base"], "job_conf": {key: value}}),
        "option": resolved(spec(conf), text),
        "argument": resolved(spec(conf), arguments=[text]),
        "grid": resolved(spec(conf, study={"grid": {key: [value]}})),
        "--set": resolved(spec(conf), axes=[text]),
    }


def legal(key):
    candidates = [None, "median", "krum"] if key.kind == "choice" else [*CANDIDATES, *key.choices, *([one] for one in key.choices)]
    words = [word for word in key.literals if "$" not in word]
    return [value for value in (*candidates, *words) if not schema.check(key, value)[1]]


def cases():
    """Yield every declared parameter."""
    declared = [(group, name, parameter, key) for group in schema.GROUPS for name, conf in registry.table(group).items()
                for parameter, key in metadata.keys(conf).items()]
    declared += [("", "", name, key) for name, key in schema.VALUES.items()]
    for group, name, parameter, key in declared:
        if legal(key):
            yield pytest.param(group, name, parameter, key, id=f"{group}.{name}.{parameter}".lstrip("."))


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("group, name, parameter, key", list(cases()))
def test_every_legal_value(group, name, parameter, key):
    users = [one for one, conf in registry.table("algorithm").items() if group in conf["_uses_"]]
    context = {"algorithm": users[0]} if users else {}
    if not group and parameter in ("steps", "epochs"):  # On the command line, these would replace the rounds.
        context = {"rounds": None}
    dotted, full = (f"{group}.{parameter}", f"{group}.{name}.{parameter}") if group else (parameter, parameter)

    def nested(value):
        return context | ({group: {name: {parameter: value}}} if group else {parameter: value})

    values = legal(key)
    for index, value in enumerate(values):
        earlier = {"r": 4} if key.kind == "mapping" else values[index - 1]
        expected = resolved(spec(nested(value)))
        if group and key.kind != "choice":
            assert expected[0][group].get(parameter) == value
        found = overridden(nested(earlier), dotted, value)
        found["inherited, nested"] = resolved({"defaults": ["base"], "job_conf": nested(value)})
        if group:
            chosen = context | ({group: name} if group in (*BASE, "recipe") else {})
            found["dotted"] = resolved(spec(context | {group: name, dotted: value}))
            found["dotted with the choice"] = resolved(spec(chosen | {full: value}))
            found |= {f"{way}, over a dotted key": job for way, job in overridden(chosen | {full: earlier}, dotted, value).items()}
        for way, job in found.items():
            assert job == expected, (way, value)


@pytest.mark.parametrize("conf, key, edited", [
    ({"optimizer": {"adam": {"lr": 0.5}}}, "optimizer.lr", {"optimizer": "adam"}),
    ({"optimizer.lr": 0.5}, "optimizer.lr", {}),
    ({"optimizer": "adam", "optimizer.momentum": 0.5}, "optimizer.momentum", {"optimizer": "adam"}),
    ({}, "topology.weights", {}),
    ({}, "steps", {}),
    ({"algorithm": "parameter_server"}, "algorithm.worker_momentum", {"algorithm": "parameter_server"}),
    ({"model": "pretrained"}, "model.lora.r", {"model": "pretrained"}),
    ({"model": {"pretrained": {"lora": {"r": 4}}}}, "model.lora.r", {"model": {"pretrained": {"lora": {}}}}),
    ({"model": "pretrained", "model.pretrained.lora.r": 4}, "model.lora", {"model": "pretrained"}),
    (INLINE, "optimizer.param_groups", {"optimizer": {"_target_": "torch.optim.SGD", "lr": 0.5, "foreach": True}}),
])
def test_null_removes_a_setting(conf, key, edited):
    for way, job in overridden(conf, key, None).items():
        assert job == resolved(spec(edited)), way


@pytest.mark.parametrize("conf, path, value", [
    (LORA, "model.pretrained.lora", None), (LORA, "model.pretrained.lora.targets", None), (LORA, "model.pretrained.config.name", 0),
    (LORA, "model.pretrained.config.inner.n", None), (INLINE, "optimizer.foreach", None), (INLINE, "optimizer.foreach", False),
])
def test_values_within_mappings_change_as_in_omegaconf(conf, path, value):
    edited = OmegaConf.create(conf)
    OmegaConf.update(edited, path, value)
    for way, job in overridden(conf, path.replace(".pretrained", ""), value).items():
        assert job == resolved(spec(OmegaConf.to_container(edited))), way


def test_axes_that_end_in_the_same_word_both_apply():
    grid = {"compression_cost.top_k.encode": [1], "compression_cost.qsgd.encode": [2]}
    assert resolved(spec({}, study={"grid": grid}))[0]["compression_cost"] == {"top_k": {"encode": 1}, "qsgd": {"encode": 2}}


@pytest.mark.quick
def test_an_axis_keeps_the_users_choice():
    Path("groups/optimizer").mkdir(parents=True)
    shutil.copy(registry.GROUPS / "optimizer/adam.yaml", "groups/optimizer/own.yaml")
    for way, (conf, _) in overridden({"optimizer.own.lr": 1}, "optimizer.lr", 2).items():
        assert (conf["optimizer"]["_name_"], conf["optimizer"]["lr"]) == ("own", 2), way


@pytest.mark.parametrize("arguments", [
    ["algorithm.local_epochs=null", "++devices.kbit_per_s=NULL", "model.hidden=[]", "optimizer.nesterov=false", "optimizer.momentum=0"],
    ["algorithm={local_epochs:null}", "model.hidden=[3,4]", "optimizer.lr=1e-3", "algorithm.weighting='uniform'"],
    ["algorithm.local_epochs=null", "algorithm.local_epochs=3", "devices.kbit_per_s=${devices.server_kbit_per_s}"],
])
def test_hydra_composes_the_same_parameters_from_the_group_files(arguments, tmp_path):
    chosen = {"algorithm": "fedavg", "devices": "uniform", "model": "mlp", "optimizer": "sgd"}
    written = {"algorithm": {"local_epochs": 2}, "devices": {"kbit_per_s": 100}, "model": {"hidden": [5]},
               "optimizer": {"nesterov": True, "momentum": 0.9}}
    for group in chosen:
        shutil.copytree(registry.GROUPS / group, tmp_path / "app" / group)
    Path("app/conf.yaml").write_text(json.dumps({"defaults": [*({group: name} for group, name in chosen.items()), "_self_"], **written}))
    with hydra.initialize_config_dir(str(tmp_path / "app"), version_base="1.3"):
        expected = OmegaConf.to_container(hydra.compose("conf", arguments), resolve=True)
    conf = compose(load(spec({group: {name: written[group]} for group, name in chosen.items()}), arguments=arguments))["conf"]
    for group in chosen:
        assert registry.target_parameters(conf[group]) == registry.target_parameters(expected[group])
