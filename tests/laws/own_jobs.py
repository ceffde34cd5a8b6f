"""Jobs on the objects of own_steps.py, run in this process."""


import tempfile
from pathlib import Path

import numpy as np
from safetensors.torch import load_file
from torch.utils.data import default_collate

from kuiper import random
from kuiper.boundary.seeding import seed_globals
from kuiper.config.compose import compose
from kuiper.config.load import load
from tests.laws import own_steps as mine
from tests.support.building import PartBuilder
from tests.support.jobs import write_spec
from tests.support.simulating import simulate


def own(name, **parameters):
    return {"_target_": f"tests.laws.own_steps.{name}", **parameters}


COMMON = {"algorithm": "parameter_server", "num_workers": 1, "dataset": own("data"), "model": own("net"), "buffers": "aggregate",
          "optimizer": {"sgd": {"lr": 0.05, "momentum": 0.9}}, "batch_size": 8, "steps": 6, "eval_interval": 6}
ROUNDS = {"steps": None, "rounds": 3}


def spec(folder, conf, processes=0, **keys):
    folder = Path(tempfile.mkdtemp(dir=folder))
    return write_spec(folder, "own", COMMON | conf, processes, **{"allow": ["tests.laws.own_steps"]} | keys)


def configure(folder, conf, **keys):
    return compose(load(spec(folder, conf, **keys), [], simulate=True), True, "run")


def run(folder, conf, **keys):
    """Simulate a job, and return its run directory."""
    path = spec(folder, conf, **keys)
    return simulate(path.parent, spec=path)


def weights(run_dir):
    return without_counters(load_file(run_dir / "ps" / "model.safetensors"))


def without_counters(state):
    return {name.removeprefix("_orig_mod."): each for name, each in state.items() if "num_batches_tracked" not in name}


class Plain:
    """The start of a plain loop for node 0 of a job. Only the sample indices and the seeds are taken from kuiper."""

    def __init__(self, folder, conf, make=mine.net):
        builder = PartBuilder(configure(folder, conf))
        self._indices = builder.learner().batches.indices
        self.sets = mine.data(builder.conf["dataset"].get("kind", "pairs"))
        self.collate = self.sets.get("collate_fn", default_collate)
        random.seed_torch(1, "initial weights")
        self.model = make()

    def batches(self, *numbers):
        found = [self.collate([self.sets["train"][index] for index in self._indices(np.array([0]), number)[0]]) for number in numbers]
        seed_globals(int(random.keys(1, "dropout", 0, numbers[0])))
        return found

    def train(self, optimizer, loss, scheduler=None):
        for number in range(1, 7):
            self.model.zero_grad()
            value = loss(self.model, *self.batches(number))
            if value.requires_grad:
                value.backward()
            optimizer.step()
            if scheduler:
                scheduler.step()
        return self.weights

    @property
    def weights(self):
        return without_counters(self.model.state_dict())

    @property
    def test_set(self):
        return self.collate(list(self.sets["test"]))
