"""Keys in the wrong place: the remedy is what to write instead."""

from pathlib import Path
from typing import Any

import pytest
import yaml

from kuiper.config import compose
from kuiper.config.load import load
from kuiper.spec.schema import InvalidSpec, Problem

CONF = {"algorithm": "parameter_server", "model": "softmax", "dataset": "iris", "num_workers": 2, "steps": 4}


def problem(folder: Path, option: str = "", top: dict[str, Any] | None = None, **conf: Any) -> Problem:
    """The only thing wrong with a spec that has one key too many."""
    spec = {"job_name": "x", "ps_ip": "localhost", "worker_ips": ["localhost:1"], "job_conf": {**CONF, **conf}}
    path = folder / "conf.yml"
    path.write_text(yaml.safe_dump(spec | (top or {})))
    try:
        problems = compose.problems(load(path, [option] if option else []))
    except InvalidSpec as error:
        problems = error.problems
    [found] = problems
    return found


@pytest.mark.parametrize(("option", "remedy"), [
    ("lr=0.1", "write -o optimizer.lr=..."),
    ("job_conf.momentum=0.9", "write -o optimizer.momentum=..."), ("momentun=0.9", "write -o optimizer.momentum=..."),
    ("sgd.lr=1", "write -o 'optimizer={sgd: {lr: ...}}'"),
    ("median=1", "write -o aggregator=median"),
    ("eps=3", "write -o 'attack={cut: {eps: ...}}'"), ("clip.c=1", "write -o 'pre_aggregator=[{clip: {c: ...}}]'"),
    ("learning_rate=1", "write -o optimizer.lr=..."), ("optimizer.learning_rate=1", "did you mean 'lr'?"),
    ("optimizer.batch_size=1", "write -o batch_size=..."), ("aggregator.f=1", "write -o f=..."),
    ("model.lr=1", "write -o optimizer.lr=..."), ("batch=3", "did you mean 'batch_size'?"),
    ("step=3", "did you mean 'steps'?"), ("workers=3", "did you mean 'num_workers'?"),
    ("partition.alpha=0.1", "write -o 'partition={dirichlet: {alpha: ...}}'"), ("schedule.factor=1", "exponential, multistep, step"),
    ("duration=1h", "write -o limits.duration=..."), ("optimizer.foo=1", "known: lr, momentum, nesterov"),
])  # fmt: skip
def test_options(tmp_path: Path, option: str, remedy: str) -> None:
    found = problem(tmp_path, option)
    assert found.location == f"-o {option}" and remedy in found.remedy


@pytest.mark.parametrize(("conf", "remedy"), [
    ({"lr": 0.1}, "write `optimizer: {sgd: {lr: ...}}`"), ({"eps": 3}, "empire, full_gradient_negation, ipm, of optim"),
    ({"lr": 0.1, "optimizer": {"adam": {"beta1": 0.8}}}, "write `optimizer: {adam: {lr: ...}}`"),
    ({"mlp": {"hidden": [3]}}, "write `model: {mlp: {...}}`"), ({"median": None}, "write `aggregator: median`"),
    ({"optimizer": {"sgd": {"batch_size": 1}}}, "write `batch_size: ...` beside optimizer"),
    ({"optimizer": {"sgd": {"sgd.lr": 1}}}, "write `optimizer: {sgd: {lr: ...}}`"),
    ({"schedule": {"step": {"step_size": 2}}}, "did you mean 'every'?"), ({"eval_every": 2}, "'eval_interval'"),
    ({"schedule": {"step": {"gamma": 0.1}}}, "did you mean 'factor'?"), ({"optimizer": {"adam": {"eta": 1}}}, "'lr'"),
    ({"optimizer": {"adam": {"betas": [0.9, 0.99]}}}, "'beta1' and 'beta2'"),
    ({"partition": {"dirichlet": {"beta": 0.5}}}, "known: alpha"),
    ({"grace": "3s"}, "write `limits: {grace: ...}` at the top level"),
])  # fmt: skip
def test_keys_of_job_conf(tmp_path: Path, conf: dict[str, Any], remedy: str) -> None:
    found = problem(tmp_path, **conf)
    assert remedy in found.remedy and found.location.startswith(str(tmp_path))


@pytest.mark.parametrize(("key", "remedy"), [
    ("lr", "in job_conf: lr is a parameter of optimizer sgd"), ("optimiser", "in job_conf: did you mean 'optimizer'?"),
    ("batch", "in job_conf: did you mean 'batch_size'?"), ("ssh_user", "write `auth: {ssh_user: ...}` at the top level"),
    ("job_nam", "did you mean 'job_name'?"), ("steps", "move it into job_conf"), ("foo", "docs/spec.md#top-level"),
])  # fmt: skip
def test_keys_of_the_top_level(tmp_path: Path, key: str, remedy: str) -> None:
    assert problem(tmp_path, top={key: 1}).remedy.startswith(remedy) or remedy in problem(tmp_path, top={key: 1}).remedy
