"""The virtual clock charges the work that a `local_update` does. Expected times are calculated by hand."""

import json
from itertools import islice

import numpy as np
import pytest
import torch
from torch.nn import functional as F

from kuiper.errors import KuiperError
from kuiper.results.caveats import MISJUDGED, WORK_ESTIMATED, caveats_in
from tests.support import forked
from tests.support.jobs import events, write_spec
from tests.support.simulating import simulate

ALLOW = [__name__]
BATCH = 3 * 8 / 1000
"""The seconds of one batch of 8 samples on a default device."""
ROUND = {"clients_per_round": 3, "overcommit": 1, "local_steps": 4}
ALGORITHMS = {
    "fedavg": {"algorithm": {"fedavg": ROUND}, "rounds": 3},
    "ditto": {"algorithm": {"ditto": ROUND}, "rounds": 3, "client_holdout": 0.2},
    "fedbuff": {"algorithm": {"fedbuff": {"buffer": 3, "concurrency": 3, "local_steps": 4}}, "rounds": 3},
    "diloco": {"algorithm": {"diloco": {"local_steps": 4}}, "steps": 12},
    "rounds of peers": {"algorithm": {"d_psgd": {"local_steps": 4}}, "topology": "ring", "steps": 3},
    "steps of peers": {"algorithm": "d_psgd", "topology": "ring", "steps": 3},
    "no_comm": {"algorithm": "no_comm", "steps": 3},
}


def train(model, batches, optimizer, passes=1):
    for _ in range(passes):
        for x, y in batches:
            optimizer.zero_grad()
            F.cross_entropy(model(x), y).backward()
            optimizer.step()


def varying(model, batches, optimizer, node, step):
    train(model, batches, optimizer, 1 + (node + 1) * step % 5)


def half(model, batches, optimizer):
    train(model, islice(batches, 2), optimizer)


def with_forward_pass(model, batches, optimizer, before):
    train(model, batches, optimizer, 0 if before else 1)
    with torch.no_grad():
        for x, _ in batches:
            model(x)
    train(model, batches, optimizer, 1 if before else 0)


@torch.no_grad()
def without_gradients(model, batches):
    for x, _ in batches:
        next(model.parameters()).add_(x.mean())


def two_optimizers(model, batches):
    optimizers = [torch.optim.SGD([each], 0.1) for each in model.parameters()]
    for batch in batches:
        for optimizer in optimizers:
            train(model, [batch], optimizer)


def cached(model, batches):
    train(model, list(batches), torch.optim.SGD(model.parameters(), 0.1), 3)


def own_loader(model, batches, optimizer, local_data, declared=None):
    train(model, torch.utils.data.DataLoader(local_data, 8), optimizer)
    return {"trained_samples": declared}


def beside(model, batches, optimizer, passes):
    for x, y in list(torch.utils.data.DataLoader(batches.dataset, 8)) * passes:
        F.cross_entropy(model(x), y).backward()
    for x, y in batches:
        F.cross_entropy(model(x), y).backward()  # Like SAM, it has two backward passes per batch.
        train(model, [(x, y)], optimizer)


def zipped(model, batches, optimizer, local_data):
    for pair in zip(batches, torch.utils.data.DataLoader(local_data, 8), strict=True):
        train(model, [[torch.cat(each) for each in zip(*pair, strict=True)]], optimizer)


def full_gradient(model, batches, optimizer, local_data):
    for x, y in torch.utils.data.DataLoader(local_data, len(local_data)):
        F.cross_entropy(model(x), y).backward()
    train(model, batches, optimizer)


class Wrapped(torch.utils.data.Dataset):
    def __init__(self, data):
        self.data = data

    def __len__(self):
        return len(self.data)

    def __getitem__(self, index):
        return self.data[index]


def epochs(model, batches, optimizer, local_data, way="plain"):
    """Three epochs in batches of 5, of which the last is short."""
    loader = torch.utils.data.DataLoader(Wrapped(local_data) if way == "wrapped" else local_data, 5)
    if way == "kept":
        loader = model.loader = getattr(model, "loader", loader)
    if way == "looks":
        assert {int(y) for _, y in local_data}
    if way.startswith("partial look"):
        for x, _ in torch.utils.data.DataLoader(Wrapped(local_data), int(way[-2:]), drop_last=True):
            with torch.no_grad():
                model(x)
    if way == "three at once":
        for _ in range(4):
            parts = [next(iter(torch.utils.data.DataLoader(local_data, 8))) for _ in range(3)]
            train(model, [[torch.cat(each) for each in zip(*parts, strict=True)]], optimizer)
        return
    if way == "by hand":
        for x, y in (batch for _ in range(3) for batch in loader):
            for each, gradient in zip(model.parameters(), torch.autograd.grad(F.cross_entropy(model(x), y), model.parameters()), strict=True):
                each.data -= 0.1 * gradient
        return
    train(model, list(loader) if way == "list" else loader, optimizer, 3)
    train(model, batches, optimizer, int(way == "mixed"))
    with torch.no_grad():
        for x, _ in loader if way == "scores" else ():
            model(x)


def idle(model, batches, optimizer, node, shift=0):
    if node:
        half(model, batches, optimizer)
    else:
        next(model.parameters()).data += shift


def job(algorithm, function, **arguments):
    return {"num_workers": 3, "batch_size": 8, "model": "softmax", "dataset": {"synthetic": {"samples": 96, "test_samples": 16}}, "clock": "virtual",
            "local_update": {"_target_": f"{__name__}.{function}", **arguments}, **ALGORITHMS[algorithm]}


def recorded(run_dir, *names):
    return [step.get(name) for name in names for step in events(run_dir, "step")]


@pytest.mark.parametrize("function, arguments, batches, is_estimate", [
    ("train", {"passes": 5}, 20, False), ("half", {}, 2, False), ("without_gradients", {}, 4, False), ("two_optimizers", {}, 8, False),
    ("with_forward_pass", {"before": True}, 4 + 4 / 3, False), ("with_forward_pass", {"before": False}, 4 + 4 / 3, False),
    ("beside", {"passes": 0}, 8, False), ("beside", {"passes": 1}, 4 * 12 / 8, True),  # The factor: 12 steps on 8 batches.
    ("zipped", {}, 8, False), ("full_gradient", {}, 8, False),
    ("cached", {}, 12, True), ("own_loader", {}, 4, False), ("own_loader", {"declared": 100}, 12.5, False),
    *(("epochs", {"way": way}, 12, False) for way in ("plain", "wrapped", "looks", "by hand", "kept")),
    ("epochs", {"way": "mixed"}, 16, False), ("epochs", {"way": "list"}, 12, True), ("idle", {}, 2, False), ("idle", {"shift": 1}, 4, True),
    ("epochs", {"way": "three at once"}, 12, False),
    *(("epochs", {"way": way}, 12 * round(1 + forward / 3 / 96, 2), False) for way, forward in (("scores", 32), ("partial look 10", 30), ("partial look 20", 20))),
])
def test_each_way_of_training_is_charged_or_gets_a_caveat(tmp_path, function, arguments, batches, is_estimate):
    simulate(tmp_path, job("fedavg", function, **arguments), allow=ALLOW)
    assert recorded(tmp_path, "clock") == pytest.approx(BATCH * batches * np.arange(1, 4))
    assert list(caveats_in(tmp_path)) == [WORK_ESTIMATED] * is_estimate


def test_an_own_loader_lets_the_smallest_clients_answer_first(tmp_path):
    conf = job("fedavg", "epochs") | {"partition": "dirichlet", "algorithm": {"fedavg": ROUND | {"clients_per_round": 2, "overcommit": 1.5}}}
    sizes = np.sum(json.loads((simulate(tmp_path, conf, allow=ALLOW) / "ps/labels.json").read_text())["counts"], 1)
    assert recorded(tmp_path, "clock") == pytest.approx(BATCH / 8 * 3 * np.median(sizes) * np.arange(1, 4))
    assert len(set(sizes)) == 3 and not caveats_in(tmp_path)


def test_trained_samples_cannot_be_negative(tmp_path):
    with pytest.raises(KuiperError, match="-1.* trained_samples"):
        simulate(tmp_path, job("fedavg", "own_loader", declared=-1), allow=ALLOW)


@pytest.mark.parametrize("algorithm, batches, steps", [
    ("fedavg", 4, (1, 2, 3)), ("ditto", 8, (1, 2, 3)), ("diloco", 4, (1, 5, 9)), ("rounds of peers", 4, (1, 2, 3)),
])
def test_a_round_takes_as_long_as_the_node_that_works_most(tmp_path, algorithm, batches, steps):
    simulate(tmp_path, job(algorithm, "varying"), allow=ALLOW)
    most = [max(1 + (node + 1) * step % 5 for node in range(3)) for step in steps]
    assert recorded(tmp_path, "clock") == pytest.approx(BATCH * batches * np.cumsum(most))
    assert not caveats_in(tmp_path)


@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_one_pass_has_the_times_and_bytes_of_the_built_in_step(tmp_path, algorithm):
    conf = job(algorithm, "train") | {"devices": "lognormal"}
    own, built_in = (simulate(tmp_path / name, conf | more, allow=ALLOW) for name, more in (("own", {}), ("built in", {"local_update": None})))
    assert recorded(own, "clock", "bytes_in", "bytes_out") == recorded(built_in, "clock", "bytes_in", "bytes_out")


@pytest.mark.parametrize("name, options", [("fedavg", {"clients_per_round": 2, "overcommit": 2}), ("fedbuff", {"buffer": 2, "concurrency": 4})])
def test_three_passes_choose_the_clients_of_three_times_the_steps(tmp_path, name, options):
    conf = job(name, "train", passes=3) | {"num_workers": 6, "devices": {"lognormal": {"kbit_per_s": 100}}}
    own = simulate(tmp_path / "own", conf | {"algorithm": {name: options | {"local_steps": 2}}}, allow=ALLOW)
    built_in = simulate(tmp_path / "built in", conf | {"algorithm": {name: options | {"local_steps": 6}}, "local_update": None})
    assert recorded(own, "clock", "clients", "client_seconds") == recorded(built_in, "clock", "clients", "client_seconds")
    assert not caveats_in(own)


@pytest.mark.parametrize("algorithm", [{"fedavg": ROUND | {"clients_per_round": 2, "overcommit": 1.5}}, {"fedbuff": {"buffer": 2, "concurrency": 3, "local_steps": 4}}])
def test_wrong_estimates_give_a_caveat_and_survive_a_resume(tmp_path, algorithm):
    conf = job("fedavg", "varying") | {"algorithm": algorithm, "rounds": 6, "checkpoint_interval": 2, "eval_interval": 2}
    whole = simulate(tmp_path / "whole", conf, allow=ALLOW)
    simulate(tmp_path / "paused", conf, pause_at=2, allow=ALLOW)
    resumed = simulate(tmp_path / "paused", conf, resume=True, allow=ALLOW)
    assert recorded(resumed, "clock", "clients") == recorded(whole, "clock", "clients")
    assert caveats_in(resumed)[MISJUDGED] == caveats_in(whole)[MISJUDGED]


@pytest.mark.parametrize("algorithm", [name for name in ALGORITHMS if name != "ditto"])
def test_real_processes_have_the_times_of_a_simulation(tmp_path, algorithm):
    conf = job(algorithm, "varying") | {"devices": "lognormal", "self_check": False}
    simulated = simulate(tmp_path / "simulated", conf, allow=ALLOW)
    real = forked.follow(write_spec(tmp_path, "real", conf, 2, allow=ALLOW))
    assert recorded(real, "clock") == recorded(simulated, "clock")


def test_a_pool_has_the_times_of_one_process(tmp_path):
    conf = job("fedavg", "varying") | {"devices": "lognormal"}
    pooled, alone = (simulate(tmp_path / str(pool), conf | {"pool": pool}, allow=ALLOW) for pool in (2, None))
    assert recorded(pooled, "client_seconds") == recorded(alone, "client_seconds")


def shortest(model, clients):
    return {"shortest": min(client.seconds for client in clients)}


def test_the_server_is_never_told_that_an_attacker_took_no_time(tmp_path):
    conf = job("fedavg", "train", passes=2) | {"num_byzantine": 1, "attack": "sign_flip", "server_update": {"_target_": f"{__name__}.shortest"}}
    assert recorded(simulate(tmp_path, conf, allow=ALLOW), "server_shortest") == pytest.approx([8 * BATCH] * 3)
