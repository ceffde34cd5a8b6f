"""Garfield's flags and names: docs/migrating.md#garfield answers all of them with what is there, and so do errors."""

import re
from pathlib import Path
from typing import Any

import pytest
import yaml

from kuiper import registry
from kuiper.cli.app import command
from kuiper.config import compose
from kuiper.config.advice import for_key, for_top_level
from kuiper.config.choices import catalogue
from kuiper.config.load import load
from kuiper.spec.schema import GROUPS, SPEC, VALUES, InvalidSpec
from tests.support.datasets import touch_datasets

PAGE = (Path(__file__).parents[3] / "docs" / "migrating.md").read_text()
FLAGS = {
    "--master", "--rank", "--dataset", "--batch", "--num_workers", "--num_ps", "--fw", "--fps", "--model", "--loss",
    "--optimizer", "--opt_args", "--num_iter", "--gar", "--acc_freq", "--bench", "--log", "--num_nodes", "--f", "--non_iid",
}  # fmt: skip


def rows(heading: str) -> list[list[str]]:
    """The cells of the table below a heading."""
    section = PAGE.partition(f"### {heading}\n")[2].partition("\n#")[0]
    return [line.strip("| ").split(" | ") for line in section.splitlines() if line.startswith("| ")][1:]


def test_every_flag_has_keys_that_exist() -> None:
    table = [(set(re.findall(r"`(.*?)`", row[0])), re.findall(r"`(.*?)`", row[1] if len(row) > 1 else "")) for row in rows("Flags")]
    assert set().union(*(flags for flags, _ in table)) == FLAGS
    verbs = command().commands
    for flags, words in table:
        assert words or flags == {"--rank"}
        for word in words:
            verb, *rest = word.split()
            options = {name for one in verbs[verb].params for name in one.opts} if verb in verbs else set()
            assert verb in {*SPEC, *VALUES, *GROUPS} or (verb in verbs and set(rest) - {"JOB"} <= options), word


def test_every_name_leads_to_a_choice() -> None:
    for theirs, ours, *_ in rows("Names"):
        group = {"model": "model", "gar": "aggregator", "attack": "attack"}[theirs.split()[0]]
        for name in re.findall(r"`(.*?)`", theirs):
            assert name in registry.table(group) or registry.elsewhere(group, name), name
        written = re.findall(r"`(.*?)`", ours)
        assert written or ours == "the same"
        for each in written:
            registry.chosen(group, yaml.safe_load(each))


def problems(folder: Path, **conf: Any) -> list[str]:
    lines = "".join(f"  {key}: {value}\n" for key, value in conf.items())
    (folder / "conf.yml").write_text(
        "job_name: x\nmode: simulate\njob_conf:\n  algorithm: parameter_server\n  num_workers: 8\n  steps: 2\n"
        f"  dataset: cifar10\n{lines}")  # fmt: skip
    touch_datasets(folder)
    try:
        return [one.remedy for one in compose.problems(load(folder / "conf.yml"))]
    except InvalidSpec as error:
        return [one.remedy for one in error.problems]


@pytest.mark.parametrize(("conf", "says"), [
    ({"model": "cnn", "optimizer": "adamw", "loss": "bce"}, ""), ({"model": "convnet", "optimizer": "rmsprop"}, ""),
    ({"model": "cifarnet", "optimizer": "adagrad"}, ""), ({"model": "preact_resnet18", "optimizer": "adam"}, ""),
    ({"model": "cnn", "loss": "cross-entropy"}, "did you mean 'cross_entropy'?"),
    ({"model": "cnn", "loss": "nll"}, "write `loss: cross_entropy`"),
    ({"model": "cnn", "loss": "ce"}, "did you mean 'cross_entropy'?"),
    ({"model": "cnn", "loss": "binary_cross_entropy"}, "did you mean 'bce'?"),
    ({"model": "cnn", "loss": "BCEWithLogitsLoss"}, "did you mean 'bce'?"),
    ({"model": "cnn", "optimizer": "RMSProp"}, "write `rmsprop`"),
    ({"model": "resnet18"}, ""), ({"model": "resnet50"}, ""), ({"model": "resnet34"}, "write `torchvision: {name: resnet34}`"),
    ({"model": "preactresnet18"}, "write `preact_resnet18`"), ({"model": "CNNet"}, "write `cnn`"),
    ({"model": "cnn", "aggregator": "native-bulyan"}, "write `bulyan: {m: null, variant: garfield}`"),
    ({"model": "cnn", "aggregator": "{bulyan: {m: null, variant: garfield}}", "num_byzantine": 1}, ""),
    ({"model": "cnn", "attack": "lie"}, "write `alie: {z: -1.035, knowledge: own}`"),
], ids=str)  # fmt: skip
def test_their_spelling_is_taken_or_answered(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, conf: dict[str, str], says: str
) -> None:
    monkeypatch.setenv("KUIPER_DATA", str(tmp_path))
    found = problems(tmp_path, **conf)
    assert len(found) == bool(says) and all(each.startswith(says) for each in found), found


@pytest.mark.parametrize(("flag", "says"), [
    ("fw", "'f'"), ("fps", "'f_servers'"), ("num_ps", "'num_servers'"), ("batch", "'batch_size'"), ("num_iter", "'steps'"),
    ("acc_freq", "'eval_interval'"), ("gar", "'aggregator'"), ("opt_args", "'optimizer'"), ("master", "`ps_ip: HOST`"),
    ("rank", "leave it out"), ("bench", "logs JOB --phases"), ("log", "metrics.jsonl"),
])  # fmt: skip
def test_their_flags_as_keys(flag: str, says: str) -> None:
    known = catalogue(Path.cwd())
    assert says in for_key(flag, {}, known, option=False) and says in for_top_level(flag, {}, known)
