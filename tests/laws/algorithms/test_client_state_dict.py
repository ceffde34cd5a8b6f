"""A `server_update` that treats its clients as state dicts."""

import copy
import io

import pytest
import torch
from safetensors.torch import load_file
from torch import nn

from kuiper.boundary import client_weights
from kuiper.errors import KuiperError
from tests.laws.own_server_jobs import ALLOW, algorithm
from tests.support.jobs import events, trajectory
from tests.support.resuming import forget_last_checkpoint
from tests.support.simulating import simulate


class Net(nn.Module):
    """Has a tied layer, a frozen layer, BatchNorm, and constant buffers of three dtypes."""

    def __init__(self):
        super().__init__()
        self.frozen, self.first, self.last = nn.Linear(64, 16).requires_grad_(False), nn.Linear(16, 16), nn.Linear(16, 10)
        self.body = nn.Sequential(self.first, nn.BatchNorm1d(16), nn.ReLU())
        self.register_buffer("order", torch.arange(64).flip(0))
        self.register_buffer("scale", torch.rand(64))
        self.register_buffer("mask", torch.rand(64) > 0.1)

    def forward(self, x):
        return self.last(self.body(self.frozen(x.flatten(1)[:, self.order] * self.scale * self.mask)))


def mean(tensors):
    tensors = list(tensors)
    return sum(each * (1 / len(tensors)) for each in tensors)


def averaged(clients):
    states = [each.state_dict() for each in clients]
    return {name: mean(each[name] for each in states) for name in states[0]}


def state_dicts(model, clients):
    assert list(clients[0].state_dict()) == list(model.state_dict())
    model.load_state_dict(averaged(clients))


def indexed(model, clients):
    model.load_state_dict({name: mean(each.weights[name] for each in clients) for name in model.state_dict()})


def in_place(model, clients):
    for name, tensor in model.state_dict().items():
        tensor.copy_(mean(each.state_dict()[name] for each in clients))


def zeroed_first(model, clients):
    for name, parameter in model.named_parameters():
        parameter.data.zero_()
        for each in clients:
            parameter.data += each.weights[name] * (1 / len(clients))


def into_the_first(model, clients):
    total = clients[0].state_dict()
    for name in total:
        if total[name].is_floating_point():
            for each in clients[1:]:
                total[name] += each.state_dict()[name]
            total[name] /= len(clients)
    model.load_state_dict(total)


def listed_names(model, clients, global_model, stale=False):
    weights = (global_model if stale else model).state_dict()
    model.load_state_dict(weights | {name: mean(each.weights[name] for each in clients) for name in clients[0].weights})


def remembering(model, clients, state):
    state["mean"] = averaged(clients)


def sending(model, state, send):
    send.update(state.get("mean", {}))


def shrinking(model, clients, key):
    weights = averaged(clients)
    model.load_state_dict(weights | {key: weights[key] * 0.9})


def as_a_dict(model, clients, state):
    weights = clients[0].weights
    shared = ["first.weight", "first.bias", "last.weight", "last.bias", *(f"body.1.{name}" for name in ("weight", "bias", "running_mean", "running_var"))]
    for name in model.state_dict():
        assert weights[name].shape == copy.deepcopy(weights)[name].shape == model.state_dict()[name].shape
        assert (name in weights) == (weights.get(name) is not None) == (name in shared)
    assert isinstance(weights, dict) and sorted(weights) == sorted(shared) and len(weights) == len(shared)
    with pytest.raises(KeyError, match="other"):
        weights["other"]
    torch.save(weights, file := io.BytesIO())
    torch.testing.assert_close(dict(torch.load(io.BytesIO(file.getvalue()), weights_only=True)), dict(weights))
    assert torch.func.grad(lambda each: each["last.bias"].sum())(weights)["last.bias"].tolist() == [1] * 10
    weights["first.bias"] = weights["first.bias"] + 1
    assert torch.equal(clients[0].state_dict()["body.0.bias"], weights["first.bias"])
    state["kept"] = weights


class OneRoundLate:
    earlier = best = None

    def __call__(self, model, clients):
        model.load_state_dict(averaged(self.earlier or clients))
        if self.best is not None:
            model.last.bias.data += 0.1 * self.best.last.bias.data
        self.earlier, self.best = clients, copy.deepcopy(model)


def own(name, **arguments):
    return {"_target_": f"tests.laws.algorithms.test_client_state_dict.{name}", **arguments}


def run(folder, resume=False, **conf):
    base = {"algorithm": algorithm("fedavg", clients_per_round=7, weighting="uniform"), "num_workers": 7, "dataset": "digits",
            "model": own("Net"), "buffers": "aggregate", "rounds": 2, "save_model": "last"}
    return simulate(folder, base | conf, resume=resume, allow=ALLOW)


def saved(run_dir):
    return load_file(run_dir / "ps" / "model.safetensors")


def warnings_in(caplog):
    return [each.getMessage() for each in caplog.records if each.levelname == "WARNING"]


@pytest.fixture(scope="module")
def fedavg(tmp_path_factory):
    return saved(run(tmp_path_factory.mktemp("fedavg")))


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize(("server", "is_large"), [
    *((name, False) for name in ("state_dicts", "indexed", "in_place", "zeroed_first", "into_the_first", "listed_names")), ("in_place", True)])
def test_a_mean_of_state_dicts_is_fedavg_and_leaves_frozen_tensors_bitwise_identical(tmp_path, caplog, monkeypatch, fedavg, server, is_large):
    if is_large:
        monkeypatch.setattr(client_weights, "_COPIED_IN_ADVANCE", 0)
    found = saved(run(tmp_path, server_update=own(server)))
    torch.testing.assert_close(found, fedavg)
    assert not torch.equal(mean([fedavg["frozen.weight"]] * 7), fedavg["frozen.weight"])
    assert all(torch.equal(found[name], fedavg[name]) for name in ("frozen.weight", "frozen.bias", "order", "scale", "mask"))
    assert not warnings_in(caplog)


def test_private_tensors_may_be_averaged_too(tmp_path):
    conf = {"algorithm": algorithm("fedper", clients_per_round=7, weighting="uniform"), "client_holdout": 0.2}
    torch.testing.assert_close(saved(run(tmp_path / "own", **conf, server_update=own("state_dicts"))), saved(run(tmp_path / "built-in", **conf)))


def test_a_mean_of_state_dicts_may_be_sent(tmp_path, fedavg):
    torch.testing.assert_close(saved(run(tmp_path, server_update=own("remembering"), server_message=own("sending"))), fedavg)


@pytest.mark.parametrize("name", ["frozen.weight", "scale", "order"])
def test_a_real_change_of_a_frozen_tensor_stops_the_job(tmp_path, name):
    with pytest.raises((KuiperError, ExceptionGroup)) as raised:
        run(tmp_path, server_update=own("shrinking", key=name))
    assert name in repr(raised.value) and "frozen" in repr(raised.value)


def test_different_values_under_two_names_of_a_tensor_draw_one_warning(tmp_path, caplog):
    run(tmp_path, server_update=own("listed_names", stale=True))
    (warning,) = [each for each in warnings_in(caplog) if "client.state_dict()" in each]
    assert "first.weight and body.0.weight" in warning


def test_weights_remain_a_dict_of_the_shared_tensors(tmp_path, fedavg):
    torch.testing.assert_close(saved(run(tmp_path, server_update=own("as_a_dict"), checkpoint_interval=1)), fedavg)


def test_kept_clients_have_their_state_dicts_after_a_resume(tmp_path):
    conf = {"server_update": own("OneRoundLate"), "rounds": 4, "checkpoint_interval": 2}
    whole = trajectory(run(tmp_path, **conf))
    forget_last_checkpoint(tmp_path)
    assert trajectory(run(tmp_path, resume=True, **conf)) == whole
    assert [event["step"] for event in events(tmp_path, "resumed")] == [2]
