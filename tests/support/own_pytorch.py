"""Specs that name plain PyTorch code."""

import shutil

from tests.laws import plain_pytorch as mine
from tests.support.jobs import write_spec

SGD = {"lr": 0.05, "momentum": 0.9, "weight_decay": 0.1}


def own(name, **parameters):
    return {"_target_": f"plain_pytorch.{name}", **parameters}


def of_torch(name, **parameters):
    return {"_target_": f"torch.{name}", **parameters}


def spec(folder, processes=0, name="own", **conf):
    shutil.copy(mine.__file__, folder)
    common = {"algorithm": "parameter_server", "num_workers": 1, "dataset": own("data"), "model": own("mlp"),
              "optimizer": {"sgd": SGD}, "buffers": "aggregate", "batch_size": 8, "steps": 10, "eval_interval": 5}
    return write_spec(folder, name, common | conf, processes, allow=["plain_pytorch"])
