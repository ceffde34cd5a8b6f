"""Specs of jobs with several servers: their processes, and what is refused before anything starts."""

from pathlib import Path
from typing import Any

import pytest
import yaml

from kuiper.config.compose import compose, problems
from kuiper.config.load import load
from kuiper.spec.job import Spec

CONF = {"algorithm": "byzsgd", "aggregator": "median", "num_workers": 6, "num_servers": 4, "num_byzantine_servers": 1,
        "model": "softmax", "dataset": "digits", "steps": 2}


def written(folder: Path, ps_ip: Any = "localhost", failure: Any = None, **conf: Any) -> Spec:
    spec = {"job_name": "s", "ps_ip": ps_ip, "worker_ips": ["localhost:2"],
            "job_conf": {key: value for key, value in {**CONF, **conf}.items() if value is not None}}
    path = folder / "conf.yml"
    path.write_text(yaml.safe_dump(spec | ({"on_failure": failure} if failure else {})))
    return load(path)


@pytest.mark.parametrize(("ps_ip", "blocks"), [
    ("localhost", [[6, 7, 8, 9]]),
    (["localhost:2"], [[6, 7], [8, 9]]),
    (["localhost", "localhost:2"], [[6], [7], [8, 9]]),
])
def test_servers_are_shared_out_to_the_processes_of_ps_ip(tmp_path: Path, ps_ip: Any, blocks: list) -> None:
    config = compose(written(tmp_path, ps_ip))
    servers, workers = config["processes"][: len(blocks)], config["processes"][len(blocks) :]
    assert [one["nodes"] for one in servers] == blocks and {one["role"] for one in servers} == {"server"}
    assert [one["name"] for one in servers] == ["ps", "ps_2", "ps_3"][: len(blocks)]
    assert [(one["name"], one["role"], one["nodes"]) for one in workers] == [
        ("worker_1", "worker", [0, 1, 2]), ("worker_2", "worker", [3, 4, 5])]
    assert (config["conf"]["num_servers"], config["conf"]["f_servers"]) == (4, 1)


REFUSED = {
    "processes without a server": ({"ps_ip": ["localhost:5"]}, "num_servers", "ps_ip starts 5 processes, and num_servers is 4"),
    "an algorithm with one server": (
        {"ps_ip": ["localhost:2"], "algorithm": "parameter_server", "num_servers": None, "num_byzantine_servers": None},
        "algorithm", "ps_ip starts 2 processes, and algorithm parameter_server has one server"),
    "a key that it does not use": (
        {"algorithm": "parameter_server", "num_byzantine_servers": None}, "num_servers", "does not use it"),
    "only Byzantine servers": ({"num_byzantine_servers": 4}, "num_byzantine_servers", "must be less than num_servers, 4"),
    "a worker among the servers": ({"byzantine_servers": [0]}, "byzantine_servers", "names node 0, and servers are nodes 6 to 9"),
    "too many listed": ({"byzantine_servers": [6, 7]}, "byzantine_servers", "names 2 nodes, and num_byzantine_servers is 1"),
    "an attack without attackers": (
        {"num_byzantine_servers": None, "server_attack": "reverse"}, "server_attack", "no server would attack"),
    "an attack on data": ({"server_attack": "label_flip"}, "server_attack", "servers send models only"),
    "an unknown attack": ({"server_attack": "revrse"}, "server_attack", "there is no such attack"),
    "too few models": ({"num_servers": 3}, "num_servers", "of the models of 3 servers 2 are gathered"),
    "a rule for models that needs more": (
        {"algorithm": {"byzsgd": {"model_rule": "krum"}}}, "algorithm.model_rule", "needs n >= 2 f + 3"),
    "an unknown rule for models": (
        {"algorithm": {"byzsgd": {"model_rule": "krm"}}}, "algorithm.model_rule", "there is no such aggregator"),
    "gradients of too few workers": ({"num_workers": 4, "num_byzantine": 2}, "num_byzantine", "asynchronous: n - f, 4 - 2"),
    "retry": ({"failure": {"retry": 1}}, "checkpoint_interval", "on_failure.retry is 1"),
}


def test_a_smaller_f_is_offered_with_the_rows_that_then_arrive(tmp_path: Path) -> None:
    [problem] = problems(written(tmp_path, aggregator="multi_krum", num_workers=10, num_byzantine=4, num_servers=6))
    assert "12 rows" not in problem.message and "f can be at most 2; or write `num_workers: 15`" in problem.remedy


@pytest.mark.parametrize("case", REFUSED)
def test_what_does_not_fit_is_refused(tmp_path: Path, case: str) -> None:
    changes, key, says = REFUSED[case]
    found = problems(written(tmp_path, **changes))
    assert any(one.key == f"job_conf.{key}" and says in one.message and one.remedy for one in found), found
