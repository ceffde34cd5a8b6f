"""Oversized jobs are refused before anything is allocated, real sizes pass, and docs/limits.md states the limits."""

import re
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from kuiper.cli.app import app
from kuiper.config.bounds import memory
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.spec import schema, source, study
from kuiper.spec.schema import InvalidSpec
from kuiper.topology import limits
from tests.support.building import PartBuilder

CONF = {"algorithm": "parameter_server", "num_workers": 2, "dataset": "iris", "model": "softmax", "steps": 2}
MANY = {"num_workers": 10**5, "dataset": {"synthetic": {"samples": 10**7}}}
GOSSIP = {**MANY, "algorithm": "d_psgd"}
TEXT = {"dataset": "synthetic_text"}
REFUSED = [
    ({"model": {"mlp": {"hidden": [10**9]}}}, "8,000,000,003 parameters, which need 32 GB"),
    ({"model": {"mlp": {"hidden": [10**9]}}, "dataset": {"npz": {"path": "/x.npz"}}}, "3,000,000,001 parameters"),
    ({**TEXT, "model": {"lstm": {"width": 10**5}}}, "parameters, which need"),
    ({**TEXT, "model": {"transformer": {"width": 4, "layers": 10**6}}}, "1,000,000 layers"),
    ({"dataset": {"synthetic": {"samples": 10**12}}}, "values, which need 84 TB"),
    ({"dataset": {"synthetic_text": {"tokens": 10**6}}, "model": "lstm"}, "values, which need 4 TB"),
    ({"dataset": "cifar10", "batch_size": 10**6}, "3,072,000,000 values"),
    ({**GOSSIP, "topology": "complete"}, "9,999,900,000 directed edges, which need at least 240.0 GB"),
    ({**GOSSIP, "topology": "dumbbell"}, "4,999,900,000 directed edges"),
    ({**GOSSIP, "topology": {"erdos_renyi": {"probability": 0.5}}}, "4,999,950,000 directed edges"),
    ({**GOSSIP, "topology": {"random_regular": {"degree": 5000}}}, "500,000,000 directed edges"),
    ({**GOSSIP, "topology": {"in_turn": {"graphs": ["complete", "ring"]}}}, "9,999,900,000 directed edges"),
    ({**GOSSIP, "topology": "ring", "num_workers": 10**7}, "10,000,000 nodes"),
    ({**MANY, "algorithm": {"elastic_gossip": {"distance_penalty": 1}}}, "directed edges"),
    ({**MANY, "algorithm": "no_comm", "model": {"mlp": {"hidden": [10**6]}}}, "their models have"),
    ({**MANY, "algorithm": "learn"}, "each node sends to all"),
    ({**MANY, "num_workers": 10**6, "aggregator": "krum"}, "4 TB"),
    ({**MANY, "num_workers": 10**7, "aggregator": "median", "f": 9 * 10**6}, "f can be at most 4999999;"),
    ({"algorithm": "robust_gossip", "num_workers": 8, "topology": "ring", "aggregator": "median", "f": 10**12}, "`f: 1`"),
    ({f"key{i}": 1 for i in range(1000)}, "more than 1000 keys"),
    ({"num_workers": 100, "aggregator": "krum", "f": 90}, "f can be at most 48;"),
    ({"algorithm": "byzsgd", "num_servers": 10**9}, "num_servers"),
]


def composed(changes: dict[str, Any]) -> dict[str, Any]:
    return compose(load({"job_name": "x", "mode": "simulate", "job_conf": CONF | changes}))


@pytest.mark.parametrize(("changes", "said"), REFUSED)
def test_an_oversized_job_is_refused(changes: dict[str, Any], said: str) -> None:
    with pytest.raises(InvalidSpec, match=said):
        composed(changes)


@pytest.mark.parametrize("changes", [
    {**TEXT, "model": {"transformer": {"width": 1600, "layers": 48, "heads": 25}}},  # GPT-2 XL
    {**GOSSIP, "topology": "complete", "num_workers": 10_000},
    {**MANY, "algorithm": "elastic_gossip"},
    {**MANY, "algorithm": "fedavg", "aggregator": "krum", "num_workers": 10**6, "steps": None, "rounds": 2},
])
def test_large_real_jobs_pass(changes: dict[str, Any]) -> None:
    assert composed(changes)["conf"]["num_workers"] == (CONF | changes)["num_workers"]


@pytest.mark.parametrize("changes", [
    {}, {"model": {"mlp": {"hidden": [9, 7]}}}, {**TEXT, "model": "lstm"}, {**TEXT, "model": "bigram"},
    {**TEXT, "model": "transformer"}, {**TEXT, "model": {"transformer": {"shared": True, "embedding": 8}}},
])
def test_the_estimate_is_a_close_lower_bound_of_what_torch_counts(changes: dict[str, Any]) -> None:
    config = composed(changes)
    builder = PartBuilder(config)
    counted = sum(tensor.numel() for tensor in builder.learner().model.module.parameters())
    assert counted / 2 < memory.parameters(config["conf"]) <= counted


def test_the_topology_command_has_the_same_limit() -> None:
    assert "240.0 GB" in str(CliRunner().invoke(app, ["topology", "complete", "-n", "100000", "-q"]).exception)


def test_a_long_spec_is_refused_before_its_end_is_read() -> None:
    with pytest.raises(InvalidSpec, match="wide.yml:2.*more than 50000 values"):
        source.parse("job_name: wide\nallow: [" + "a," * 400_000 + "\n}a syntax error", "wide.yml")
    with pytest.raises(InvalidSpec, match="at most 1048576 are read"):
        source.load("/dev/zero")


def test_the_docs_state_the_limits_of_the_code() -> None:
    page = (Path(__file__).parents[3] / "docs" / "limits.md").read_text()
    rows = re.findall(r"^\| (.+) \| ([\d,]+) \|$", page.partition("## Enforced limits")[2].partition("\n## ")[0], re.M)
    assert {name: int(value.replace(",", "")) for name, value in rows} == {
        "Bytes in a spec file": source.MAX_BYTES,
        "Values in a spec, with aliases expanded": source.MAX_NODES,
        "Keys in one mapping of a spec": source.MAX_KEYS,
        "Nesting depth of a spec": source.MAX_DEPTH,
        "Jobs in a study": study.MAX_CELLS,
        **{f"`{key}`": schema.VALUES[key].high for key in ("num_workers", "num_servers", "batch_size")},
        "Input values in a batch": memory.MAX_BATCH_VALUES,
        "Values in a synthetic dataset": memory.MAX_SYNTHETIC_VALUES,
        "Parameters of a built-in model": memory.MAX_PARAMETERS,
        "Layers of a built-in model": memory.MAX_LAYERS,
        "Parameters of all nodes in a decentralized simulation": memory.MAX_SIMULATED_PARAMETERS,
        "Inputs of an aggregator that compares pairs, such as `krum`": memory.MAX_COMPARED,
        "Nodes in `learn` and `collectives`": memory.MAX_ALL_TO_ALL,
        "Nodes in a graph": limits.MAX_NODES,
        "Directed edges in a generated graph": limits.MAX_EDGES,
    }
