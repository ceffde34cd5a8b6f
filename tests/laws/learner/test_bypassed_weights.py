"""Large convolution weights go straight from the module to an update or to the sum, with the same bits."""

import copy

import pytest
import torch
from safetensors.torch import load_file

from kuiper._base.memory.pieces import LARGE
from kuiper.aggregation.sums import divided
from tests.laws import wide_convolutions as mine
from tests.support.simulating import simulate


def own(name, **arguments):
    return {"_target_": f"{mine.__name__}.{name}", **arguments}


def plain_rounds(way, wire, takes_last):
    """FedAvg of clients with 3, 4 and 5 samples. Its terms are rounded to multiples of 2^-40."""
    weights, functions, states = mine.net().state_dict(), [mine.Update(way) for _ in range(3)], [{}, {}, {}]
    for _ in range(3):
        total = dict.fromkeys(weights, 0.0)
        for node in range(3):
            (model := mine.net()).load_state_dict(weights)
            functions[node](model, None, node, states[node])
            states[node] = copy.deepcopy(states[node])
            changes = {name: (each - weights[name]).to(wire) for name, each in model.state_dict().items()}
            for name, change in changes.items():
                total[name] += (change.double() * (3 + node) / 4 * 2.0**40).round() / 2.0**40
        weights = {name: each + (changes[name] if takes_last else (total[name] / 3).float()) for name, each in weights.items()}
    return weights


@pytest.mark.parametrize(("way", "more"), [
    ("in place", {}), ("assigns", {}), ("channels_last", {}), ("assigns", {"on_nan": "stop"}), ("in place", {"row_dtype": "bfloat16"}),
    ("in place", {"server_update": own("last_client")}),
])
def test_fedavg_has_the_bits_of_a_plain_loop(tmp_path, way, more):
    conf = {"algorithm": {"fedavg": {"clients_per_round": 3, "overcommit": 1, "local_steps": 1}}, "num_workers": 3, "rounds": 3,
            "eval_interval": 2, "batch_size": 2, "model": own("net"), "client_dataset": own("client_data"),
            "local_update": own("Update", way=way), "self_check": False, "task": "classification"}
    found = load_file(simulate(tmp_path, conf | more, allow=["tests.laws"]) / "ps/model.safetensors")
    assert sum(each.numel() for each in found.values()) > LARGE
    expected = plain_rounds(way, getattr(torch, more.get("row_dtype", "float32")), "server_update" in more)
    torch.testing.assert_close(found, expected, rtol=0, atol=0)


@pytest.mark.parametrize("in_place", [False, True])
def test_a_large_mean_is_rounded_once(in_place):
    total = torch.randn(LARGE + 3, dtype=torch.float64)
    total[:2] = torch.tensor([1e300, 1e-42], dtype=torch.float64)
    given = total.clone()
    assert torch.equal(divided(given, 3.0, torch.float32, in_place), (total / 3).float())
    assert in_place or torch.equal(given, total)
