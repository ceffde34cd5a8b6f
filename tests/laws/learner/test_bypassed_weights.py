"""Large convolution weights go straight from the module to an update or to the sum, with the same bits."""

import copy

import pytest
import torch
from safetensors.torch import load_file

from kuiper._base.memory.pieces import LARGE
from kuiper.aggregation.sums import divided
from tests.laws import wide_convolutions as mine
from tests.support import forked
from tests.support.jobs import write_spec
from tests.support.simulating import simulate


def own(name, **arguments):
    return {"_target_": f"{mine.__name__}.{name}", **arguments}


def job(way):
    return {"algorithm": {"fedavg": {"clients_per_round": 3, "overcommit": 1, "local_steps": 1}}, "num_workers": 3, "rounds": 3,
            "eval_interval": 2, "batch_size": 2, "model": own("net"), "client_dataset": own("client_data"),
            "local_update": own("Update", way=way), "self_check": False, "task": "classification"}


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


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize(("way", "more"), [
    ("in place", {}), ("assigns", {}), ("channels_last", {}), ("assigns", {"on_nan": "stop"}), ("in place", {"row_dtype": "bfloat16"}),
    ("in place", {"server_update": own("last_client")}),
])
def test_fedavg_has_the_bits_of_a_plain_loop(tmp_path, way, more):
    found = load_file(simulate(tmp_path, job(way) | more, allow=["tests.laws"]) / "ps/model.safetensors")
    assert sum(each.numel() for each in found.values()) > LARGE
    expected = plain_rounds(way, getattr(torch, more.get("row_dtype", "float32")), "server_update" in more)
    torch.testing.assert_close(found, expected, rtol=0, atol=0)


@pytest.mark.parametrize("is_pool", [True, False])
def test_a_pool_and_real_processes_have_these_bits_too(tmp_path, is_pool):
    spec = write_spec(tmp_path, "job", job("in place"), 2, allow=["tests.laws"])
    run_dir = forked.follow(spec, *["pool=2"] * is_pool, simulate=is_pool)
    torch.testing.assert_close(load_file(run_dir / "ps/model.safetensors"), plain_rounds("in place", torch.float32, False), rtol=0, atol=0)


@pytest.mark.parametrize("in_place", [False, True])
def test_a_large_mean_is_rounded_once(in_place):
    total = torch.randn(LARGE + 3, dtype=torch.float64)
    total[:2] = torch.tensor([1e300, 1e-42], dtype=torch.float64)
    given = total.clone()
    assert torch.equal(divided(given, 3.0, torch.float32, in_place), (total / 3).float())
    assert in_place or torch.equal(given, total)
