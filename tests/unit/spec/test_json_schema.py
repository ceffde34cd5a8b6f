"""The JSON Schema for editors accepts what kuiper accepts, and flags misspelt keys and wrong types."""

import json
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlparse

import pytest
import yaml
from jsonschema import Draft7Validator

from docs import generate, spec_schema
from kuiper import registry
from kuiper.cli.init import init
from kuiper.config import compose
from kuiper.config.load import load
from kuiper.files.yaml_text import parse
from kuiper.spec import schema
from kuiper.spec.schema import InvalidSpec

ROOT = Path(__file__).parents[3]
JOB = {"algorithm": "parameter_server", "dataset": "digits", "model": "mlp", "num_workers": 8, "steps": 2}
OWN_FILES = {
    "base.yml": "job_conf: {batch_size: 4}",
    "mine.py": "from kuiper.algorithms.federated import FedAvg\nclass Method(FedAvg):\n"
    "    def __init__(self, job, *, bonus, **options): ...\ndef bonus(size): ...\ndef net(lstm): ...",
    "groups/aggregator/middle.yaml": "defaults: [median, _self_]",
    "groups/algorithm/method.yaml": "defaults: [fedavg, _self_]\n_target_: mine.Method\n"
    "_uses_: [aggregator, selector, server_optimizer, local_dp, bonus]",
    "groups/algorithm/fedper.yaml": "defaults: [method, _self_]",
    "groups/bonus/flat.yaml": "_target_: mine.bonus\nsize: 1",
}


@pytest.fixture(scope="module")
def validator() -> Draft7Validator:
    return Draft7Validator(json.loads(generate.SCHEMA.read_text()))


def spec(conf: str = "{}", top: str = "{}") -> dict[str, Any]:
    return {"job_name": "job", "mode": "simulate", "job_conf": JOB | yaml.safe_load(conf)} | yaml.safe_load(top)


def problems(folder: Path, document: dict[str, Any]) -> list[Any]:
    """Return kuiper's own objections to a spec."""
    for name, text in {**OWN_FILES, "conf.yml": yaml.safe_dump(document, sort_keys=False)}.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    try:
        return [problem for job in load(folder / "conf.yml").each() for problem in compose.problems(job)]
    except InvalidSpec as error:
        return error.problems


def test_the_schema_is_current_and_valid(validator: Draft7Validator) -> None:
    assert generate.SCHEMA.read_text() == spec_schema.text(), "run `python -m docs.generate`"
    Draft7Validator.check_schema(validator.schema)


def test_every_shipped_spec_passes(validator: Draft7Validator) -> None:
    paths = [path for folder in ("configs", "examples", "evals") for path in (ROOT / folder).rglob("*.yml")]
    specs = {path: parse(path.read_bytes()) for path in paths if "logs" not in path.relative_to(ROOT).parts}
    assert len(specs) > 50
    assert {path: error.message for path, each in specs.items() for error in validator.iter_errors(each)} == {}


def test_every_choice_passes_with_its_defaults(validator: Draft7Validator) -> None:
    for group in schema.FOLDERS:
        for name, conf in registry.table(group).items():
            defaults = {key: value for key, value in conf.items() if key[0] != "_" and value != "???"}
            validator.validate({"job_conf": {group: {name: defaults}}})


FEDERATED = "steps: null, rounds: 2, algorithm"


@pytest.mark.parametrize("document", [
    spec("{optimizer.lr: 0.1, model.mlp.hidden: [8], tracker.wandb.mode: offline}"),
    spec("{optimizer: {lr: 0.1}, worker_momentum: 0.9, seed: [1, 2], quorum: n-f, deadline: 5s}"),
    spec("{eval_interval: '${steps}', model: {mlp: {hidden: ['${num_workers}']}}}"),
    spec("{pre_aggregator: [nnm, {clip: {c: 1}}], aggregator: {ctma: {base: {median: null}}}, f: 1}"),
    spec("{pre_aggregator: clip, tracker: [tensorboard, {wandb: {project: p}}]}"),
    spec("{aggregator: {middle: {convention: lower}}}"),
    spec("{model: {_target_: mine.net, lstm: 3}, loss: {_target_: torch.nn.CrossEntropyLoss}}", "{allow: [mine]}"),
    spec(f"{{{FEDERATED}: method, num_workers: 20, bonus: flat, bonus.size: 2}}", "{allow: [mine]}"),
    spec(f"{{{FEDERATED}: method, num_workers: 20, bonus: {{flat: {{size: 2}}}}}}", "{allow: [mine]}"),
    spec(top="{defaults: [base, {aggregator: median}, _self_]}"),
    spec(top="{study: {grid: {optimizer.lr: [0.1, 1]}, tune: {over: optimizer.lr, by: top_1}}}"),
    spec(top="{ps_ip: a, worker_ips: ['b:2', {c: [1, 1]}, {host: d, port: 22}], on_failure: stop_all, limits: null}"),
    spec(top="{launcher: {slurm: {time: '48:00:00', login: {host: a}}}}"),
    spec() | {"job_conf": [{key: value} for key, value in JOB.items()]},
], ids=str)  # fmt: skip
def test_forms_that_kuiper_accepts_pass(validator: Draft7Validator, tmp_path: Path, document: dict[str, Any]) -> None:
    assert problems(tmp_path, document) == []
    validator.validate(document)


@pytest.mark.parametrize("document", [
    spec(top="{jobname: x}"), spec(top="{mode: simulated}"), spec(top="{limits: {duraton: 1h}}"),
    spec(top="{on_failure: {retry: once}}"), spec(top="{worker_ips: [{host: a, proceses: 2}]}"),
    spec(top="{launcher: {slurm: {partiton: gpu}}}"), spec(top="{study: {gird: {seed: [1, 2]}}}"),
    spec(top="{study: {grid: {sed: [1, 2]}}}"),
    spec("{agregator: median}"), spec("{agregator: median}", "{allow: [mine]}"), spec("{optimiser.lr: 0.1}"),
    spec("{learning_rate: 0.1}"), spec("{batch_size: many}"), spec("{batch_size: 0}"), spec("{seed: [1, a]}"),
    spec("{aggregator: 3}"), spec("{optimizer: {sgd: {lrr: 0.1}}}"), spec("{optimizer: {sgd: {lr: fast}}}"),
    spec("{aggregator: {ctma: {base: {median: {convention: low}}}}}"), spec("{attack: {backdoor: {targt: 1}}}"),
    spec("{pre_aggregator: [{clip: {d: 1}}]}"), spec("{tracker: {wandb: {projekt: p}}}"),
    spec(f"{{{FEDERATED}: method, num_workers: 20, bonus: flat, batchsize: 3}}", "{allow: [mine]}"),
    spec() | {"job_conf": [{key: value} for key, value in (JOB | {"agregator": "median"}).items()]},
], ids=str)  # fmt: skip
def test_mistakes_fail_as_in_kuiper(validator: Draft7Validator, tmp_path: Path, document: dict[str, Any]) -> None:
    assert problems(tmp_path, document)
    assert not validator.is_valid(document)


@pytest.mark.parametrize("local", [None, 2])
def test_init_points_to_a_schema_that_its_spec_passes(tmp_path: Path, local: int | None) -> None:
    init(tmp_path / "conf.yml", local)
    text = (tmp_path / "conf.yml").read_text()
    prefix, _, uri = text.splitlines()[0].partition("=")
    assert prefix == "# yaml-language-server: $schema" and urlparse(uri).scheme == "file"
    Draft7Validator(json.loads(Path(unquote(urlparse(uri).path)).read_text())).validate(yaml.safe_load(text))
