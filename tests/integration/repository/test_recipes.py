"""Recipes with the built-in models and the user's own, in an artifact, and against their copies."""

from pathlib import Path

import pytest
import torch
import yaml
from torch import nn
from torch.nn import functional as F
from torch.utils.data import TensorDataset

from kuiper import registry
from kuiper.recipes import fedamp
from kuiper.results.caveats import caveats_in
from kuiper.run import read_config
from tests.support.artifacts import says, unpacked, written
from tests.support.building import PartBuilder
from tests.support.jobs import events
from tests.support.recipes import CONF, cnn, results
from tests.support.simulating import simulate, ungrouped

NAMES = list(registry.table("recipe"))
WITH_HEAD = ["fedala", "fedbabu", "fediir", "fedproto", "fedrep", "fedrod", "moon"]
SMALL = CONF | {"algorithm": {"fedavg": {"clients_per_round": 2, "local_steps": 1}}, "num_workers": 2, "rounds": 2, "batch_size": 4,
                "partition": "iid", "dataset": {"_target_": f"{__name__}.images"}, "optimizer": {"adam": {"lr": 0.001}}, "self_check": True}
FEWER = {"fedrep": {"head_passes": 1}, "fedbabu": {"epochs": 1}, "pfedme": {"inner_steps": 1}}


def images():
    generator = torch.Generator().manual_seed(0)
    return [TensorDataset(torch.randn(count, 1, 28, 28, generator=generator), torch.arange(count) % 3) for count in (16, 6)]


class Unusual(nn.Module):
    """Its head is defined first and has no bias. It has a frozen layer and an unused one, and returns log-probabilities."""

    def __init__(self):
        super().__init__()
        self.head = nn.Linear(8, 3, bias=False)
        self.frozen, self.hidden, self.unused = nn.Linear(784, 8).requires_grad_(False), nn.Linear(8, 8), nn.Linear(8, 3)

    def forward(self, x):
        return F.log_softmax(self.head(self.hidden(self.frozen(x.flatten(1))).tanh()), 1)


def convolutional():
    return nn.Sequential(nn.Linear(28, 28), nn.Conv2d(1, 3, 28), nn.Flatten())


MODELS = {"mlp": {"mlp": {"hidden": [8]}}, "convnet": {"convnet": {"norm": "batch"}}, "resnet": {"cifar_resnet": {"depth": 20, "width": 4}},
          "own": {"_target_": f"{__name__}.Unusual"}}


@pytest.mark.parametrize("model", MODELS)
@pytest.mark.parametrize("name", NAMES)
def test_a_recipe_trains_any_classifier_that_ends_in_a_linear_layer(name, model, tmp_path):
    simulate(tmp_path, SMALL | {"recipe": {name: FEWER.get(name, {})}, "model": MODELS[model], "self_check": model == "own"}, allow=["tests"])
    first, last = (each["nodes_mean_loss"] for each in events(tmp_path, "evaluation"))
    assert 0 < last < 5 and last != first and not caveats_in(tmp_path)


@pytest.mark.parametrize("name", WITH_HEAD)
def test_a_model_that_does_not_end_in_a_linear_layer_is_refused_before_training(name, tmp_path):
    with pytest.raises(Exception, match="ends in a linear layer"), ungrouped():
        simulate(tmp_path, SMALL | {"recipe": name, "model": {"_target_": f"{__name__}.convolutional"}}, allow=["tests"])
    assert not (tmp_path / "ps/metrics.jsonl").exists() or not events(tmp_path, "step")


def test_fedbabu_scores_each_client_after_fine_tuning_the_whole_model(tmp_path):
    """A batch holds all samples of a client, so their order does not matter."""
    simulate(tmp_path, CONF | {"recipe": {"fedbabu": {"epochs": 3, "lr": 0.05}}, "batch_size": 2000, "rounds": 1}, allow=["tests"])
    batches, found, losses = PartBuilder(read_config(tmp_path)).learner().batches, results(tmp_path), []
    x, y = batches.data.train_x, batches.data.train_y
    for shard, test in zip(torch.tensor(batches.samples).split(batches.sizes.tolist()), batches.data.held_out):
        model = cnn()
        model.load_state_dict({name: found[name] for name in model.state_dict()})
        optimizer = torch.optim.SGD(model.parameters(), 0.05, momentum=0.9)
        for _ in range(3):
            optimizer.zero_grad()
            F.cross_entropy(model(x[shard]), y[shard]).backward()
            optimizer.step()
        losses.append(F.cross_entropy(model.eval()(x[test]), y[test]).item())
    assert found["clients/loss"] == pytest.approx(losses, abs=1e-4)


def test_fedamp_keeps_the_mixture_of_many_similar_models_between_them():
    state = {client: torch.tensor([0.01 * bool(client)]) for client in range(100)}
    assert fedamp.message(None, 0, state)["mixture"].item() == pytest.approx(0.01)


def test_an_artifact_replays_a_recipe_without_consent(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    conf = CONF | {"recipe": {"moon": {"mu": 5}}, "model": {"mlp": {"hidden": [8]}}}
    Path("job.yml").write_text(yaml.safe_dump({"job_name": "job", "mode": "simulate", "job_conf": conf}))
    says("submit", "job.yml", "--follow")
    assert list(Path("logs/.code").glob("*/kuiper/recipes/moon/moon.py"))
    written("job", tmp_path / "job.zip")
    project = unpacked(tmp_path / "job.zip", tmp_path / "elsewhere", monkeypatch)
    assert yaml.safe_load((project / "job.yml").read_text())["job_conf"]["recipe"] == conf["recipe"]
    assert "all 2 digests equal" in says("run", "job", "--from-step", "0").stdout
