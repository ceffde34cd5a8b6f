"""A key that works in a file of Kuiper's works as an override."""

from pathlib import Path

import pytest
import yaml

from kuiper.cluster.prepare.compose import composed
from kuiper.config.load import load
from kuiper.errors import SpecError
from kuiper.spec.kuiper_keys import FEDSCALE, FEDSCALES_WORDS, OORT

FILE = {"job_name": "old", "data_set": "digits", "model": "mlp", "total_worker": 4, "learning_rate": 0.05, "epochs": 40}
OF_FEDSCALE = {"job_name": "old", "data_set": "digits", "model": "mlp", "num_participants": 4, "rounds": 40}


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def read(job_conf, **options):
    Path("conf.yml").write_text(yaml.safe_dump({"job_conf": [{key: value} for key, value in job_conf.items()]}))
    return load("conf.yml", simulate=True, **options)


def confs(job_conf, **options):
    return [config["conf"] for _, config in composed(read(job_conf, **options), True)]


@pytest.mark.parametrize("base, dialect", [(FILE, OORT), (OF_FEDSCALE, FEDSCALE)], ids=["oort", "fedscale"])
def test_every_key_gives_the_job_that_it_gives_in_the_file(base, dialect):
    compared = 0
    for word, key in dialect.keys.items():
        if not key.to or word in ("job_name", "log_path", "task") or (dialect is OORT and word in FEDSCALES_WORDS):
            continue
        for value in [each for each in (*key.only, *key.values) if each != ""][:2] or [3, 0.5]:
            others = {name: each for name, each in base.items() if dialect.keys[name] != key}
            try:
                in_file = confs(others | {word: value})
            except SpecError:
                continue
            assert confs(base, overrides=[f"{word}={value!r}"]) == in_file, word
            compared += 1
            break
    assert compared > 30


def test_the_overrides_of_a_first_try():
    [conf] = confs(FILE, arguments=["epochs=10", "learning_rate=0.1"])
    assert (conf["rounds"], conf["epochs"], conf["optimizer"]["lr"]) == (10, None, 0.1)


@pytest.mark.parametrize("options", [{"axes": ["learning_rate=0.1,0.2"]}, {"arguments": ["learning_rate=0.1,0.2"], "multirun": True}])
def test_a_sweep_gives_the_jobs_of_edited_files(options):
    assert confs(FILE, **options) == [confs(FILE | {"learning_rate": rate})[0] for rate in (0.1, 0.2)]


@pytest.mark.parametrize("arguments, rate", [
    (["learning_rate=1", "optimizer.lr=2"], 2), (["optimizer.lr=2", "learning_rate=1"], 1),
    (["optimizer=adam", "learning_rate=1"], 1), (["~learning_rate"], 0.04),
])
def test_the_last_override_wins_in_either_spelling(arguments, rate):
    assert confs(FILE, arguments=arguments)[0]["optimizer"]["lr"] == rate


def test_an_override_does_not_change_whose_defaults_apply():
    assert confs(FILE, arguments=["num_participants=3"]) == confs(FILE | {"total_worker": 3})


def test_epochs_are_ours_for_an_algorithm_without_rounds():
    file = {key.replace("total_worker", "num_workers"): value for key, value in FILE.items()}
    [conf] = confs(file, overrides=["algorithm=parameter_server", "rounds=null", "epochs=2", "selector=null", "schedule.step_every=1"])
    assert (conf["rounds"], conf["epochs"]) == (None, 2)


def test_only_warnings_are_kept_beside_the_one_line_on_the_translation():
    summary, warning = read(FILE, arguments=["proxy_mu=3"]).brief_notes
    assert "`kuiper check conf.yml --simulate`" in summary and "proxy_mu=3" in warning and "no effect" in warning


def test_the_one_line_on_the_translation_names_the_keys_without_effect():
    [summary] = read(FILE | {"proxy_mu": 0.5}).brief_notes
    assert "no effect: proxy_mu" in summary and "learning_rate" not in summary


@pytest.mark.parametrize("word, group, choice, parameter", [
    ("proxy_mu", "algorithm", "fedprox", "proximal_mu"), ("round_penalty", "selector", "kuiper", "alpha"),
    ("yogi_eta", "server_optimizer", "fedyogi_oort", "lr"),
])
def test_a_choice_in_our_keys_gets_the_parameters_of_the_file(word, group, choice, parameter):
    file = FILE | {"sample_mode": "random", word: 0.75}
    [conf] = confs(file, arguments=[f"{group}={choice}"])
    assert (conf[group]["_name_"], conf[group][parameter]) == (choice, 0.75)
    assert "no effect" not in read(file, arguments=[f"{group}={choice}"]).brief_notes[0]


@pytest.mark.parametrize("arguments", [
    ["learning_rate=0.5"], ["optimizer.lr=0.5"], ["optimizer={sgd:{lr:0.5}}"], ["optimizer.lr=2", "learning_rate=0.5"],
])
@pytest.mark.parametrize("more, least", [({"min_learning_rate": 0.01}, 0.01), ({}, 1e-4)])
def test_the_least_rate_does_not_follow_an_overridden_rate(arguments, more, least):
    [conf] = confs(FILE | more, arguments=arguments)
    assert (conf["optimizer"]["lr"], 0.5 * conf["schedule"]["floor"]) == pytest.approx((0.5, least))


def test_a_least_rate_needs_a_sweep_in_their_keys():
    with pytest.raises(SpecError, match="(?s)min_learning_rate.*optimizer.lr.*`learning_rate`"):
        read(FILE | {"min_learning_rate": 0.01}, axes=["optimizer.lr=0.1,0.2"])
