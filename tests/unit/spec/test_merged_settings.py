"""A study's setting keeps the parameters that job_conf gives the same choice, object or mapping."""

from dataclasses import replace
from pathlib import Path

import pytest
import yaml

from kuiper.config.compose import compose
from kuiper.config.load import load

CONF = {"algorithm": "fedavg", "num_workers": 10, "rounds": 1, "dataset": "digits", "model": "mlp"}
SGD = {"optimizer": {"sgd": {"lr": 0.003, "momentum": 0.9}}}
OWN = {"optimizer": {"_target_": "torch.optim.SGD", "lr": 0.003, "momentum": 0.9}}
EPOCHS = {"algorithm": {"fedavg": {"local_epochs": 2, "clients_per_round": 3}}}
ONE_STEP = {"algorithm": {"fedavg": {"local_steps": 1, "clients_per_round": 3}}}
NOISE = {"label_noise": {"clients": 0.2, "rate": 0.5}}


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def spec(conf, study=None, arguments=(), **rest):
    Path("conf.yml").write_text(yaml.safe_dump({"job_name": "job", "mode": "simulate", "job_conf": CONF | conf, "study": study, **rest}))
    return load("conf.yml", arguments=arguments, multirun=True)


def confs(spec):
    return [compose(job)["conf"] for job in spec.each()]


@pytest.mark.quick
@pytest.mark.parametrize("base, key, value, expected", [
    (SGD, "optimizer", "sgd", SGD),
    (SGD, "optimizer", {"sgd": {"lr": 1}}, {"optimizer": {"sgd": {"lr": 1, "momentum": 0.9}}}),
    ({"optimizer.adam.lr": 0.5}, "optimizer", {"adam": {"beta1": 0.1}}, {"optimizer": {"adam": {"lr": 0.5, "beta1": 0.1}}}),
    ({"optimizer": "sgd", "optimizer.lr": 0.5, "optimizer.momentum": 0.9}, "optimizer", {"sgd": {"lr": 1}}, {"optimizer": {"sgd": {"lr": 1, "momentum": 0.9}}}),
    (SGD, "optimizer", "adam", {"optimizer": "adam"}),
    (OWN, "optimizer", {"_target_": "torch.optim.SGD", "lr": 1}, {"optimizer": OWN["optimizer"] | {"lr": 1}}),
    (OWN, "optimizer", {"_target_": "torch.optim.Adam"}, {"optimizer": {"_target_": "torch.optim.Adam"}}),
    ({"compressor": {"top_k": {"ratio": 0.2}}}, "compressor", {"top_k": {"error_feedback": False}}, {"compressor": {"top_k": {"ratio": 0.2, "error_feedback": False}}}),
    (NOISE, "label_noise", {"rate": 0.9}, {"label_noise": {"clients": 0.2, "rate": 0.9}}),
    (NOISE, "label_noise", None, {}),
    ({"aggregator": {"ctma": {"base": {"rfa": {"nu": 0.5}}}}}, "aggregator.base", {"rfa": {"iterations": 7}},
     {"aggregator": {"ctma": {"base": {"rfa": {"nu": 0.5, "iterations": 7}}}}}),
    ({"aggregator": {"ctma": {"base": {"rfa": {"nu": 0.5}}}}}, "aggregator.base", {"median": {}}, {"aggregator": {"ctma": {"base": "median"}}}),
    ({"stop_at": {"top_1": 90}}, "stop_at", {"loss": 0.1}, {"stop_at": {"loss": 0.1}}),
    (EPOCHS, "algorithm.local_steps", 1, ONE_STEP),
    (EPOCHS, "algorithm", {"local_steps": 1}, ONE_STEP),
    (EPOCHS, "algorithm", {"fedavg": {"local_steps": 1}}, ONE_STEP),
    (ONE_STEP, "algorithm.local_epochs", 2, EPOCHS),
    (ONE_STEP, "algorithm.local_epochs", None, ONE_STEP),
])
def test_a_method_and_a_grid_value_give_the_job_that_is_written_out(base, key, value, expected):
    job = confs(spec(expected))
    assert confs(spec(base, {"grid": {key: [value]}})) == job
    assert confs(spec(base, {"methods": {"Base": {}, "Other": {key: value}}})) == confs(spec(base)) + job


def test_a_sweep_keeps_the_parameters_for_their_own_choice():
    jobs = confs(spec({"server_optimizer": {"fedadam": {"lr": 0.03}}}, arguments=["server_optimizer=average,fedadam"]))
    assert [job["server_optimizer"]["lr"] for job in jobs] == [1, 0.03]


@pytest.mark.parametrize("study", [{"grid": {"optimizer": ["heavy", "light"]}}, {"methods": {"A": {}, "B": {"optimizer": "light"}}}])
def test_a_file_takes_nothing_from_the_file_that_it_replaces(study):
    Path("optimizer").mkdir()
    Path("optimizer/heavy.yml").write_text("sgd: {lr: 0.5, momentum: 0.9}")
    Path("optimizer/light.yml").write_text("sgd: {lr: 0.25}")
    jobs = confs(spec({}, study, defaults=[{"optimizer": "heavy"}]))
    assert [(job["optimizer"]["lr"], job["optimizer"]["momentum"]) for job in jobs] == [(0.5, 0.9), (0.25, 0)]
    if "grid" in study:
        Path("stored.yml").write_text(load("conf.yml").document.text)
        assert confs(load("stored.yml")) == jobs


def test_a_stored_study_keeps_the_settings_that_it_ran_with():
    stored = replace(spec(NOISE, {"methods": {"A": {"label_noise": {"rate": 0.9}}}}), rules=(0, 11, 0))
    assert confs(stored) == confs(spec({"label_noise": {"rate": 0.9}}))
    study = {"methods": {"A": {"label_noise": {"rate": 0.9}, "optimizer": "adamw"}}}
    stored = replace(spec(NOISE | {"optimizer": {"adam": {"lr": 0.5}}}, study), rules=(0, 12, 0))
    assert confs(stored) == confs(spec({"label_noise": {"clients": 0.2, "rate": 0.9}, "optimizer": "adamw"}))


@pytest.mark.parametrize("base", [
    {"model": {"_target_": "torch.nn.Identity", "opts": {"width": 64, "p": 0.1}}},
    {"model": {"_target_": "torch.nn.Identity"}, "model.opts": {"width": 64, "p": 0.1}},
    {"model": {"_target_": "torch.nn.Identity"}, "model.opts.width": 64, "model.opts.p": 0.1},
])
def test_a_mapping_under_a_dotted_key_is_merged(base):
    jobs = confs(spec(base, {"methods": {"A": {}, "B": {"model.opts": {"p": 0.2}}}}))
    assert [job["model"]["opts"] for job in jobs] == [{"width": 64, "p": 0.1}, {"width": 64, "p": 0.2}]
