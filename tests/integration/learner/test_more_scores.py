"""Scores by class and over nodes, in what a run records."""

from pathlib import Path

import numpy as np
import pytest

from kuiper.record.perf import load_perf
from tests.support import forked
from tests.support.jobs import events, write_spec


@pytest.mark.parametrize("algorithm", ["fedavg", "elastic_gossip"])
def test_they_are_on_record(algorithm: str, tmp_path: Path) -> None:
    length = {"rounds": 2, "algorithm": {"fedavg": {"clients_per_round": 2}}} if algorithm == "fedavg" else {
        "steps": 2, "algorithm": algorithm}
    conf = {**length, "dataset": "digits", "model": "softmax", "num_workers": 4, "num_byzantine": 1, "attack": "sign_flip",
            "scores": ["per_class", "confusion", "nodes"], "eval_interval": 2}
    run_dir = forked.follow(write_spec(tmp_path, "a", conf, 0), simulate=True)
    _, last = events(run_dir, "evaluation")
    assert (last["nodes_scored"], last["nodes_set"]) == (3, "test" if algorithm == "elastic_gossip" else "train") and last["nodes_worst"] <= last["nodes_mean"]
    assert np.trace(last["confusion"]) / np.sum(last["confusion"]) == pytest.approx(last["top_1"] / 100)
    assert np.diag(last["confusion"]) / np.sum(last["confusion"], 1) == pytest.approx(np.array(last["per_class"]) / 100)
    if algorithm == "elastic_gossip":  # each node's own model, on the test set
        assert [last["nodes_mean"], last["nodes_worst"]] == pytest.approx([last["top_1"], last["worst"]])
    perf = load_perf(run_dir / "ps" / "training_perf")["perf"][2]
    assert all(perf[name] == last[name] for name in ("per_class", "confusion", "nodes_mean"))
