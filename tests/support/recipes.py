"""The job on which each recipe is compared with its authors' code: three clients, and a CNN with BatchNorm."""

from collections import OrderedDict

from safetensors.torch import load_file
from torch import nn

from tests.support.jobs import events
from tests.support.simulating import simulate

CLIENTS, ROUNDS, STEPS, BATCH, LR = 3, 3, 3, 16, 0.05
CONF = {"algorithm": {"fedavg": {"clients_per_round": CLIENTS, "local_steps": STEPS}}, "num_workers": CLIENTS, "rounds": ROUNDS,
        "dataset": "digits", "partition": {"dirichlet": {"alpha": 0.3, "min_samples": 100}}, "client_holdout": 0.25, "batch_size": BATCH,
        "model": {"_target_": f"{__name__}.cnn"}, "optimizer": {"_target_": "torch.optim.SGD", "lr": LR}, "self_check": False}
UNIFORM = {"algorithm.weighting": "uniform"}
SETTINGS = {
    "apfl": {"recipe.alpha": 0.3} | UNIFORM,
    "fedala": {"recipe.eta": 50.0},
    "fedamp": {"recipe.proximal": 2.0, "recipe.alpha": 0.2, "recipe.sigma": 0.8},
    "fedbabu": {"optimizer.momentum": 0.9, "recipe.epochs": 0} | UNIFORM,
    "fediir": {"optimizer.momentum": 0.9, "recipe.penalty": 0.5} | UNIFORM,
    "fedlc": {},
    "fedntd": {"optimizer.momentum": 0.9, "recipe.tau": 3.0, "recipe.beta": 2.0},
    "fedproto": {"optimizer.momentum": 0.5},
    "fedrep": {"optimizer.momentum": 0.5, "optimizer.weight_decay": 1e-4, "optimizer.param_groups": [{"params": "*.bias", "weight_decay": 0}],
               "recipe.head_passes": 2} | UNIFORM,
    "fedrod": {},
    "fedsam": {},
    "moon": {"optimizer.momentum": 0.9, "optimizer.weight_decay": 1e-5, "recipe.mu": 5.0},
    "pfedme": {},
    "zeno": {"num_byzantine": 1, "byzantine": [1], "attack": "sign_flip"},
}
"""The optimizer and the weighting that the authors' code prescribes, and parameters that make a method act within three rounds."""


def cnn():
    base = nn.Sequential(nn.Conv2d(1, 4, 3, bias=False), nn.BatchNorm2d(4), nn.ReLU(), nn.Flatten(), nn.Linear(144, 16), nn.ReLU())
    return nn.Sequential(OrderedDict(base=base, linear=nn.Linear(16, 10)))


def run(name, folder):
    return simulate(folder, CONF | {"recipe": name} | SETTINGS[name], allow=["tests.support"])


def results(folder):
    """Return the saved tensors of the server and of the clients, and the clients' scores."""
    files = [folder / "ps" / f"{name}.safetensors" for name in ("model", "private")]
    tensors = {name: each for file in files if file.exists() for name, each in load_file(file).items()}
    scores = events(folder, "evaluation")[-1]["nodes_each"]["scores"]
    return tensors | {f"clients/{name}": each for name, each in scores.items()}
