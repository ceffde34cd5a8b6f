"""The shares of attackers and of honest nodes that an aggregator rejects, in records, tables and plots."""

import csv
import io

import numpy as np
import pytest
import torch

from kuiper.aggregation import make
from kuiper.algorithms.rejection import rejection
from kuiper.algorithms.synchronous import ParameterServer
from tests.support.jobs import events, follow, manager, write_spec
from tests.support.recorded import of, play

JOB = {"dataset": "iris", "model": "softmax", "num_workers": 9, "num_byzantine": 2, "batch_size": 8,
       "aggregator": "multi_krum", "attack": {"ipm": {"eps": 1000}}}


def test_a_selected_attacker_is_not_rejected(tmp_path):
    """Krum takes the attacker's 4 and leaves out 0, 9 and 30."""
    rule = {"rule": make({"multi_krum": {"m": 1}}, f=0), "averages": False, "f": 0}
    [line] = of(play(tmp_path, [(0.0, 0.0), (9.0, 0.0), (30.0, 0.0), (4.0, 0.0)], ParameterServer, **rule), "step")
    assert (line["attackers_rejected"], line["honest_rejected"]) == (0, 100)


def test_a_clipped_input_is_rejected_in_part():
    """Clipping at 1 gives the weights 1, 1, 1 and 1/10: the attacker has 1/31 of them in place of 1/4."""
    rule = make({"centered_clipping": {"tau": 1, "iterations": 1}}, f=1)
    rule(torch.tensor([[1.0], [0.5], [-1.0], [10.0]]))
    found = rejection(rule, np.array([True, True, True, False]))
    assert found == pytest.approx({"attackers_rejected": 100 * (1 - 4 / 31), "honest_rejected": 0})


def test_gossip_compares_with_the_weights_of_the_graph():
    """The own input is not judged. One neighbour keeps its weight, and the other is clipped from 4 to 1."""
    rule, graph = make({"clipped_gossip": {"tau": 1}}, f=1), np.array([0.5, 0.1, 0.4])
    rule(torch.tensor([[0.0], [0.5], [4.0]]), own=0, weights=graph)
    found = rejection(rule, np.array([True, True, False]), 0, graph)
    assert found == pytest.approx({"attackers_rejected": 75, "honest_rejected": 0})


@pytest.mark.parametrize(
    ("conf", "honest"),
    [
        ({"algorithm": "parameter_server", "steps": 2}, 2 / 7),
        ({"algorithm": "collectives", "steps": 2}, 2 / 7),
        ({"algorithm": "byzsgd", "steps": 2, "quorum": 9}, 2 / 7),
        ({"algorithm": {"diloco": {"local_steps": 2}}, "steps": 2}, 2 / 7),
        ({"algorithm": {"fedavg": {"clients_per_round": 9, "overcommit": 1}}, "rounds": 2}, 2 / 7),
        ({"algorithm": "robust_gossip", "steps": 2, "topology": "complete", "aggregator": "monna"}, 0),
        ({"algorithm": "robust_gossip", "steps": 2, "topology": "complete", "aggregator": "gts",
          "attack": {"gaussian": {"scale": 1000}}}, 0),
    ],
    ids=["server", "peers", "servers", "diloco", "federated", "gossip", "gossip-graph-weights"],
)
def test_every_family_records_whom_it_rejects(tmp_path, conf, honest):
    """Multi-Krum keeps n - f - 2 = 5 of the 7 honest inputs. The gossip aggregators leave out just the f farthest."""
    job = follow(write_spec(tmp_path, "rejects", JOB | conf, 1, mode="simulate"))
    steps = events(job["run_dir"], "step")
    assert steps
    for step in steps:
        assert (step["attackers_rejected"], step["honest_rejected"]) == pytest.approx((100, 100 * honest))


def test_tables_and_plots_offer_both_shares(tmp_path):
    conf = {name: value for name, value in JOB.items() if name != "aggregator"} | {"steps": 3}
    study = {"grid": {"aggregator": ["multi_krum", "krum", "median"]}}
    spec = write_spec(tmp_path, "shares", conf | {"algorithm": "parameter_server"}, 1, mode="simulate", study=study)
    assert manager("submit", str(spec), "--follow").returncode == 0
    table = tmp_path / "table.csv"
    assert manager("report", "shares", "--value", "honest_rejected", "-o", str(table)).returncode == 0
    means = {row["aggregator"]: row["mean"] for row in csv.DictReader(io.StringIO(table.read_text()))}
    assert means.pop("median") == ""
    assert {name: float(mean) for name, mean in means.items()} == pytest.approx({"multi_krum": 200 / 7, "krum": 600 / 7})
    plotted = manager("plot", "shares", "--y", "attackers_rejected", "--y", "honest_rejected", "-o", str(tmp_path / "p.png"))
    assert plotted.returncode == 0 and "median" in plotted.stderr
