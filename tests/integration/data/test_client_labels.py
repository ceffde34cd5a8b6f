"""With `client_dataset`, a causal model whose labels equal its input ids is scored on the next token."""

import math

import pytest
import torch
from safetensors.torch import load_file
from torch import nn
from torch.nn import functional as F
from torch.utils.data import TensorDataset

from tests.support.jobs import events
from tests.support.simulating import simulate

TOKENS = 7


def counting(seed):
    """Return sequences in which each token is followed by the next number."""
    starts = torch.randint(TOKENS, (24, 1), generator=torch.Generator().manual_seed(seed))
    ids = (starts + torch.arange(5)) % TOKENS
    return TensorDataset(ids, ids.clone())


def of_client(client):
    return {"train": counting(client), "test": counting(10 + client), "classes": TOKENS}


def of_server():
    return {"train": counting(20), "test": counting(21), "classes": TOKENS}


def model():
    return nn.Embedding(TOKENS, TOKENS)


def step(model, batch):
    ids, labels = batch
    return F.cross_entropy(model(ids)[:, :-1].flatten(0, 1), labels[:, 1:].flatten())


def own(function):
    return {"_target_": f"{__name__}.{function.__name__}"}


@pytest.mark.parametrize("self_check", [True, False])
def test_the_scores_are_those_of_the_next_token(tmp_path, self_check):
    run = simulate(tmp_path, {
        "algorithm": {"fedavg": {"clients_per_round": 2, "local_steps": 5}}, "num_workers": 2, "steps": None, "rounds": 3,
        "client_dataset": own(of_client), "dataset": own(of_server), "partition": "natural", "model": own(model), "train_step": own(step),
        "task": "language", "optimizer": {"sgd": {"lr": 2.0}}, "batch_size": 8, "self_check": self_check,
    }, allow=[__name__])
    scores, trained, ids = events(run, "evaluation")[-1], model(), counting(21).tensors[0]
    trained.load_state_dict(load_file(run / "ps" / "model.safetensors"))
    assert scores["perplexity"] == pytest.approx(math.exp(step(trained, (ids, ids)).item()), rel=1e-5)
    assert scores["top_1"] == pytest.approx(100 * (trained(ids)[:, :-1].argmax(2) == ids[:, 1:]).float().mean().item())
