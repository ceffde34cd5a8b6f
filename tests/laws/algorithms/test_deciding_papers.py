"""The rounds of five papers equal plain loops in score, and calculations by hand in bytes and time."""

from dataclasses import dataclass

import numpy as np
import pytest
import torch
from torch.nn import functional as F
from torch.nn.utils import vector_to_parameters

from kuiper.random import numpy_generator
from kuiper.results.caveats import caveats_in
from kuiper.run import read_config
from kuiper.runtime.cores import Cores
from tests.laws.deciding_servers import (
    BATCH,
    CLIENTS,
    FEDBUFF,
    JOB,
    LR,
    ROUNDS,
    SIZES,
    STEPS,
    Net,
    algorithm,
    data,
    flat,
    fn,
    random_steps,
)
from tests.laws.own_jobs import weights
from tests.support import forked
from tests.support.building import PartBuilder
from tests.support.jobs import events, write_spec
from tests.support.simulating import simulate

ALLOW, EVERYONE = ["tests.laws"], list(range(CLIENTS))
DOWN = 32 + 4 + 4 * 43  # a header, an id and the weights
UP = DOWN + 2 * 8  # with the loss and the number of samples
OWN_WEIGHTS = 8 + 4  # their length, and padding to a multiple of 8 bytes
KBIT_PER_S = 7


def seconds(client, steps=STEPS, down=DOWN):
    """Client k takes k + 1 ms per sample for a forward pass, and three times that to train."""
    return 3 * steps * BATCH * (client + 1) / 1000 + 8 * (down + UP) / (1000 * KBIT_PER_S)


@dataclass
class Round:
    clients: list[int]
    seconds: float
    bytes_out: int
    bytes_in: int


def synchronous(clients, down=DOWN, steps=lambda client: STEPS):
    count = len(set(clients))
    return Round(sorted(clients), max(seconds(client, steps(client), down) for client in clients), count * down, count * UP)


def loss_of(w, samples):
    vector_to_parameters(w.clone(), (model := Net()).parameters())
    loss = F.cross_entropy(model(samples[0]), samples[1])
    return loss.item(), torch.cat([each.flatten() for each in torch.autograd.grad(loss, list(model.parameters()))])


def trained(w, samples, steps=STEPS, velocity=None):
    for _ in range(steps):
        gradient = loss_of(w, samples)[1]
        w = w - LR * (gradient if velocity is None else velocity.mul_(0.5).add_(gradient))
    return w


def mean(models, clients=EVERYONE):
    return sum(SIZES[client] * each for client, each in zip(clients, models)) / sum(SIZES[client] for client in clients)


def shares(models, before, after):
    return (1 + F.cosine_similarity(torch.stack(models) - before, (after - before)[None])) / 2


# Each loop returns the global model, the scored models and the rounds.


def shapfed(w, shards):
    own, g = [w] * CLIENTS, [1] * CLIENTS
    for _ in range(ROUNDS):
        starts = [g[i] * w + (1 - g[i]) * own[i] for i in EVERYONE]
        own = list(map(trained, starts, shards))
        before, w = w, w + mean(own) - mean(starts)
        g = shares(own, before, w)
    return w, own, [synchronous(EVERYONE, DOWN + OWN_WEIGHTS)] * ROUNDS


def asyncdrop(w, shards):
    starts, ends, now, rounds = [w] * CLIENTS, list(map(seconds, EVERYONE)), 0, []
    for _ in range(2 * ROUNDS):
        i = int(np.argmin(ends))
        starts[i] = w = (w + trained(starts[i], shards[i])) / 2
        rounds.append(Round([i], ends[i] - now, DOWN * (1 if rounds else CLIENTS), UP))
        now, ends[i] = ends[i], ends[i] + seconds(i)
    return w, [w], rounds


def fair_yet_equal(w, shards):
    received, velocities, scores, explores, rounds = {}, torch.zeros(CLIENTS, len(w)), torch.zeros(CLIENTS), True, []
    for step in range(1, ROUNDS + 1):
        chances = scores.double().softmax(0).numpy()
        clients = EVERYONE if explores else numpy_generator(1, "select", 0, step).choice(CLIENTS, 2, False, chances).tolist()
        received |= dict.fromkeys(clients, w)
        models = [trained(w, shards[i], velocity=velocities[i]) for i in clients]
        before, w = w, mean(models, clients)
        if explores:
            change = (shares(models, before, w) - scores) / 2
            scores, explores = scores + change, change.abs().max() >= 0.25
        rounds.append(synchronous(clients))
    assert [len(each.clients) for each in rounds] == [5, 5, 2, 2, 2, 2]
    return w, received.values(), rounds


def fedagrac(w, shards):
    rounds = []
    for step in range(1, ROUNDS + 1):
        clients = numpy_generator(1, "select", 0, step).choice(CLIENTS, 4, p=np.divide(SIZES, sum(SIZES))).tolist()
        steps = {i: random_steps(i, step) for i in clients}
        w = sum(trained(w, shards[i], steps[i]) for i in clients) / 4
        rounds.append(synchronous(clients, steps=steps.get))
    assert any(len(set(each.clients)) < 4 for each in rounds)
    return w, [w], rounds


def fedgloss(w, shards):
    ascent = 0
    for _ in range(ROUNDS):
        gradient = w + ascent - mean([trained(w + ascent, each) for each in shards])
        w, ascent = w - gradient, 0.2 * gradient / gradient.norm()
    return w, [w], [synchronous(EVERYONE)] * ROUNDS


KEPT = {"evaluate": fn("score_kept"), "scores": ["client_models"]}
PAPERS = {
    shapfed: KEPT | {"server_update": fn("contributions"), "server_message": fn("blend"), "local_update": fn("train_and_keep")},
    asyncdrop: {"algorithm": FEDBUFF, "server_update": fn("mix_half"), "rounds": 2 * ROUNDS},
    fair_yet_equal: KEPT | {"server_update": fn("explore"), "server_select": fn("by_contribution"), "local_update": fn("KeepAndTrain"),
                            "label_noise": {"clients": EVERYONE, "rate": [0.2 * i / CLIENTS for i in EVERYONE]}},
    fedagrac: {"algorithm": algorithm(clients_per_round=4, local_steps=10, weighting="uniform"), "server_select": fn("with_replacement"),
               "local_update": fn("train_randomly")},
    fedgloss: {"server_update": fn("pseudo_gradient"), "server_message": fn("ascend")},
}


def conf_of(paper, folder):
    (folder / "devices.csv").write_text("computation,communication\n" + "".join(f"{i + 1},{KBIT_PER_S}\n" for i in EVERYONE))
    return JOB | {"devices": {"trace": {"path": str(folder / "devices.csv")}}} | PAPERS[paper]


def shards_of(run_dir):
    """Return each client's samples. Only the draw of the noisy labels is taken from kuiper."""
    (x, y), config = data()[0].tensors, read_config(run_dir)
    labels = y.split(SIZES)
    if config["conf"].get("label_noise"):
        builder = PartBuilder(config)
        noise = builder.learner().batches.noise
        labels = [noise.apply(i, index.numpy(), y[index]) for i, index in enumerate(torch.arange(len(y)).split(SIZES))]
        assert (torch.cat(labels) != y).any()
    return list(zip(x.split(SIZES), labels))


def assert_like(paper, run_dir):
    w, scored, rounds = paper(flat(Net().state_dict()), shards_of(run_dir))
    saved, steps = weights(run_dir), events(run_dir, "step")
    torch.testing.assert_close(flat({name: saved[name] for name in Net().state_dict()}), w, rtol=0, atol=1e-5)
    assert events(run_dir, "evaluation")[-1]["loss"] == pytest.approx(np.mean([loss_of(each, data()[1].tensors)[0] for each in scored]), abs=1e-5)
    assert [(each["clients"], each["bytes_out"], each["bytes_in"]) for each in steps] == [(each.clients, each.bytes_out, each.bytes_in) for each in rounds]
    assert [each["clock"] for each in steps] == pytest.approx(np.cumsum([each.seconds for each in rounds]))
    assert not caveats_in(run_dir)


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("paper", PAPERS)
def test_a_simulation_with_a_resume(paper, tmp_path, caplog):
    conf = conf_of(paper, tmp_path) | {"self_check": True}
    simulate(tmp_path, conf, pause_at=3, allow=ALLOW)
    assert_like(paper, simulate(tmp_path, conf, resume=True, allow=ALLOW))
    assert [each["step"] for each in events(tmp_path, "resumed")] == [3]
    assert not [each.getMessage() for each in caplog.records if each.levelname == "WARNING"]


@pytest.mark.parametrize("paper", PAPERS)
def test_the_pool(paper, tmp_path, caplog):
    assert_like(paper, simulate(tmp_path, conf_of(paper, tmp_path) | {"pool": 2}, pool=Cores(1), allow=ALLOW))
    assert not [each.getMessage() for each in caplog.records if each.levelname == "WARNING"]


@pytest.mark.parametrize("paper", PAPERS)
def test_real_processes(paper, tmp_path):
    assert_like(paper, forked.follow(write_spec(tmp_path, "real", conf_of(paper, tmp_path), 2, allow=ALLOW)))
