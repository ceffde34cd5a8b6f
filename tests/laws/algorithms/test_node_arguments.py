"""What `mixing_weight` and `local_data` hold in each step of a job."""

import numpy as np
import pytest
import torch

from tests.support.jobs import events
from tests.support.simulating import simulate

CONF = {"algorithm": {"d_psgd": {"local_steps": 1}}, "num_workers": 3, "steps": 4, "dataset": "digits", "model": "softmax"}


def report_weights(model, neighbours, node):
    return {f"{each.id}_to_{node}": each.mixing_weight for each in neighbours}


def report_data(model, neighbours, node, step, local_data):
    x, y = torch.utils.data.default_collate([local_data[index] for index in range(40)])
    print("targets", node, step, int((y == 0).sum()))  # An attacker's numbers are not recorded.
    return {f"pixels_{node}": x.square().sum()}


def steps(folder, function, **conf):
    return events(simulate(folder, CONF | conf | {"peer_update": {"_target_": f"{__name__}.{function.__name__}"}}, allow=[__name__]), "step")


def number(step, name):
    [value] = [value for key, value in step.items() if key.endswith(name)]
    return value


def test_a_mixing_weight_is_that_of_the_edge_from_the_neighbour(tmp_path):
    weights = {(node, (node + hops) % 3): weight for node in range(3) for hops, weight in enumerate([0.5, 0.375, 0.125])}
    (tmp_path / "graph.csv").write_text("source,target,weight\n" + "".join(f"{a},{b},{weight}\n" for (a, b), weight in weights.items()))
    step = steps(tmp_path, report_weights, topology={"file": {"path": str(tmp_path / "graph.csv"), "directed": True, "weights": "given"}})[0]
    for (sender, receiver), weight in weights.items():
        assert sender == receiver or number(step, f"{sender}_to_{receiver}") == pytest.approx(weight)


@pytest.mark.quick
def test_local_data_is_poisoned_only_in_the_rounds_of_a_backdoor(tmp_path, capsys):
    attack = {"backdoor": {"fraction": 1.0, "target": 0, "start": 2, "end": 3}}
    counts = []
    for name, conf in (("clean", {}), ("attacked", {"attack": attack, "byzantine": [1], "num_byzantine": 1})):
        steps(tmp_path / name, report_data, **conf)
        counts.append(dict(map(int, line.split()[2:]) for line in capsys.readouterr().out.splitlines() if line.startswith("targets 1")))
    assert counts[1] == counts[0] | {2: 40, 3: 40} and counts[0][1] == counts[0][4] < 20


def test_local_data_is_augmented_anew_in_each_step(tmp_path):
    x, y = np.random.default_rng(0).random((150, 1, 8, 8), np.float32), np.arange(150) % 2
    np.savez(tmp_path / "images.npz", x_train=x, y_train=y, x_test=x[:10] + 1, y_test=y[:10])
    for augment, versions in ((["random_crop"], 4), ([], 1)):
        dataset = {"npz": {"path": str(tmp_path / "images.npz"), "augment": augment}}
        assert len({number(step, "pixels_0") for step in steps(tmp_path / str(versions), report_data, dataset=dataset)}) == versions


def report_role(model, neighbours, node, byzantine):
    assert byzantine is (node == 1)


def keep_default(model, neighbours, byzantine="mine"):
    assert byzantine == "mine"


@pytest.mark.parametrize("function", [report_role, keep_default])
def test_byzantine_marks_the_attackers_unless_it_has_a_default(function, tmp_path):
    assert len(steps(tmp_path, function, num_byzantine=1, byzantine=[1])) == 4
