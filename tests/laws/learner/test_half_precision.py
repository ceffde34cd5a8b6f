"""A `local_update` with a GradScaler, and the `state` of nodes on a GPU."""

import pytest
import torch

from kuiper.boundary.state import from_tensors, to_tensors
from kuiper.learner.node_states import NodeStates
from kuiper.record.state_store import StateStore
from tests.emulated_gpu import counted, emulated_gpu
from tests.laws import own_steps as mine
from tests.laws.own_jobs import ROUNDS, Plain, own, run, weights, without_counters

SMALL = {"clients_per_round": 2, "local_steps": 3}
TERMS = {
    "clipping": ROUNDS | {"algorithm": {"fedavg": SMALL}, "clip_grad_norm": 0.3},
    "proximal term": ROUNDS | {"algorithm": {"fedprox": SMALL | {"proximal_mu": 3.0}}},
    "private proximal term": ROUNDS | {"algorithm": {"ditto": SMALL | {"proximal_mu": 3.0}}, "client_holdout": 0.2},
    "offsets": ROUNDS | {"algorithm": {"feddyn": SMALL | {"alpha": 1.0}}},
    "inner schedule": {"algorithm": {"diloco": {"local_steps": 3}}, "schedule": "cosine", "clip_grad_norm": 0.3},
    "gossip": {"algorithm": "d_psgd", "topology": "complete", "clip_grad_norm": 0.3},
}


def job(terms, fused, **function):
    optimizer = {"_target_": "torch.optim.SGD", "lr": 0.05, "fused": fused}
    common = {"num_workers": 2, "model": own("mlp"), "task": "classification"}
    return common | TERMS[terms] | {"optimizer": optimizer, "local_update": own("scaling", **function)}


def trained(folder, conf):
    return weights(run(folder, conf, allow=["tests.laws.own_steps", "torch.optim"]))


@pytest.mark.parametrize("terms", TERMS)
def test_the_loss_scale_does_not_reach_the_terms_that_kuiper_adds(terms, tmp_path):
    expected = trained(tmp_path, job(terms, False, scale=1))
    for fused, unscales in ((True, False), (True, True), (False, False)):
        torch.testing.assert_close(trained(tmp_path, job(terms, fused, scale=1024.0, unscales=unscales)), expected)


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("fused", [True, False])
def test_a_call_whose_steps_all_overflow_leaves_the_weights_alone(fused, tmp_path):
    conf = job("gossip", fused, scale=2.0**127, weight=2.0**20)
    start = Plain(tmp_path, {"model": own("mlp")}, mine.mlp).model
    torch.testing.assert_close(trained(tmp_path, conf), without_counters(start.state_dict()))


def test_states_stay_on_the_gpu_up_to_the_limit_and_checkpoints_hold_the_same(tmp_path):
    with emulated_gpu():
        gpu, states, plain = torch.device("cuda", 0), NodeStates(StateStore(tmp_path, 1100)), NodeStates(StateStore(tmp_path, 0))
        made = [{"mean": [torch.full((100,), float(node), device=gpu)], "count": torch.ones(1), "step": 3} for node in range(3)]
        for node in (0, 1, 2, 0, 1, 2):
            with counted() as usage:
                states.put(node, made[node])
                found = states.get(node, gpu)
            assert bool(usage.waits) == (node == 2)
            assert found["mean"][0].is_cuda and found["count"].is_cpu and found["step"] == 3
            plain.put(node, made[node])
            found["mean"][0].add_(1)
        made[0]["mean"][0].add_(1)
        assert states.state.keys() == plain.state.keys()
        assert all(each.versions[0].read() == plain.state[node].versions[0].read() for node, each in states.state.items())


def test_a_cpu_tensor_in_the_state_of_a_function_stays_there_after_a_resume_on_a_gpu():
    with emulated_gpu():
        stored = to_tensors({"counts": torch.ones(2), "mean": torch.ones(2, device="cuda")})
        state = from_tensors({name: each.to("cuda") for name, each in stored.items()})
        assert state["counts"].is_cpu and state["mean"].is_cuda
