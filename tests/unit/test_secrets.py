"""Which names are secret, and what masking leaves of a setting."""

import pytest
import yaml
from omegaconf import OmegaConf

from kuiper._base.secrets import is_secret, masked, with_secret_values
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.results.variables import for_trackers


@pytest.mark.parametrize("name", ["HF_TOKEN", "WANDB_API_KEY", "token", "--api-key", "PGPASSWORD", "script.flags.wandb_key", "AWS_SECRET_ACCESS_KEY"])
def test_secret_names(name):
    assert is_secret(name)


@pytest.mark.parametrize("name", ["max_tokens", "label_key", "key", "pad_token", "tokenizer", "token_file", "loss_per_token"])
def test_other_names(name):
    assert not is_secret(name)


@pytest.mark.quick
@pytest.mark.parametrize(("setting", "shown"), [
    ("API_KEY=abc python a.py --token 'x y' --lr 1", "API_KEY=*** python a.py --token *** --lr 1"),
    ("run --env HF_TOKEN=abc --hf-token=abc +db.password=abc", "run --env HF_TOKEN=*** --hf-token=*** +db.password=***"),
    (["--token", "abc", "--name", "abc"], ["--token", "***", "--name", "abc"]),
    ({"a": {"api_key": "abc", "label_key": "abc"}}, {"a": {"api_key": "***", "label_key": "abc"}}),
    ("${oc.env:HF_TOKEN,abc} ${oc.env:HF_TOKEN,null} ${oc.env:DATA,abc}", "${oc.env:HF_TOKEN} ${oc.env:HF_TOKEN,null} ${oc.env:DATA,abc}"),
    ("https://me:abc@example.org/a", "https://me:***@example.org/a"),
])
def test_a_literal_is_masked(setting, shown):
    assert masked(setting) == shown


@pytest.mark.parametrize("setting", [
    "python a.py --n_token 512 --use_token --lr 1 --token $HF_TOKEN --auth_token=true", "loss/token={loss}",
    {"hf_token": "${oc.env:HF_TOKEN}", "n_token": 5, "token": None}, ["--use_token", "--lr", "0.1"], "the token is here",
])
def test_other_settings_stay(setting):
    assert masked(setting) == setting


SPELLINGS = [
    "${oc.env:NAME,${oc.env:UNSET_,none}}", "${oc.env:UNSET_,${oc.env:NAME}}", "${oc.decode:${oc.env:NAME}}",
    "${oc.select:absent,${oc.env:NAME}}", "Bearer ${ oc.env :NAME }", "${oc.env:'NAME'}",
]


@pytest.mark.quick(rows=3)
@pytest.mark.parametrize("name", ["HF_TOKEN", "PLAIN"])
@pytest.mark.parametrize("kind", ["training", "script"])
@pytest.mark.parametrize("spelling", SPELLINGS)
def test_a_variable_in_any_spelling_has_omegaconfs_value_and_is_not_shared(spelling, kind, name, tmp_path, monkeypatch):
    monkeypatch.setenv(name, "made-up")
    given = {"given": spelling.replace("NAME", name)}
    if kind == "script":
        spec = {"job_conf": {"script": {"command": "python mine.py", "flags": given, "scores": ["acc {top_1}"]}}}
    else:
        conf = {"algorithm": "fedavg", "num_workers": 2, "rounds": 1, "dataset": "digits", "model": {"_target_": "mine.net", **given}}
        spec = {"mode": "simulate", "allow": ["mine"], "job_conf": conf}
    (tmp_path / "mine.py").write_text("def net(given): ...")
    (tmp_path / "conf.yml").write_text(yaml.safe_dump({"job_name": "job", **spec}))
    config = compose(loaded := load(tmp_path / "conf.yml"))
    stored = config["conf"]["script"]["flags"] if kind == "script" else config["conf"]["model"]
    assert with_secret_values(stored)["given"] == OmegaConf.create(given).given
    assert "made-up" not in str(for_trackers(config))
    assert (name in loaded.secrets) == ("made-up" not in str(config)) == (name == "HF_TOKEN")
