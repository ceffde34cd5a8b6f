"""Which names are secret, and what masking leaves of a setting."""

import pytest

from kuiper._base.secrets import is_secret, masked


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
