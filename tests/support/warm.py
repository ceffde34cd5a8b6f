"""What the CLI and jobs take time for at their start, done once, by the process that others are forked from."""

import atexit
import contextlib
import gc
import importlib
import io
import os
import pkgutil
import ssl
import tempfile
from pathlib import Path
from unittest import mock

import networkx  # noqa: F401 - each process of a gossip job would import it, and these parts of SciPy
import numpy as np
import rich.table
import scipy.sparse.csgraph
import scipy.sparse.linalg  # noqa: F401
import torch
import torch._dynamo  # every torch optimizer imports it

import kuiper.algorithms
import kuiper.attacks
import kuiper.cli.app
import kuiper.cluster.commands
import kuiper.cluster.hosts.ssh
import kuiper.cluster.runs
import kuiper.cluster.submit
import kuiper.display.notices
import kuiper.display.progress
import kuiper.link.transport.mesh.tls
import kuiper.models
import kuiper.optim
import kuiper.run
import kuiper.warm
from kuiper import aggregation
from kuiper.aggregation.kernels import moments
from kuiper.config.compose import compose, dump
from kuiper.config.load import load
from kuiper.config.tree import choice
from kuiper.data.datasets.small import digits, iris
from kuiper.identity.environment import environment

PACKAGES = (kuiper.algorithms, kuiper.attacks, kuiper.optim, kuiper.link, kuiper.models, kuiper.cluster.commands, kuiper.cluster.runs)
JOBS = [
    {"algorithm": "parameter_server", "aggregator": "average", "model": "softmax", "dataset": "iris", "steps": 2},
    {"algorithm": "all_reduce", "model": "mlp", "dataset": "digits", "steps": 2, "engine": "sequential", "compressor": "top_k"},
]
COMMON_CHOICES = {
    "algorithm": ("fedavg", "d_psgd", "byzsgd"), "aggregator": ("median", "multi_krum"), "attack": ("alie", "sign_flip"),
    "dataset": ("synthetic", "table"), "optimizer": ("adam",), "partition": ("dirichlet",),
}
"""Hydra composes each of these in most tests."""


def call(folder: str, *words: str) -> None:
    """Run a verb here, which imports what it does not need before."""
    said = io.StringIO()
    with (
        mock.patch.dict(os.environ, XDG_STATE_HOME=folder), mock.patch("sys.argv", ["kuiper", *words]),
        contextlib.redirect_stdout(said), contextlib.redirect_stderr(said),
    ):  # fmt: skip
        try:
            kuiper.cli.main()
        except SystemExit as end:
            assert not end.code, said.getvalue()


def train(folder: str, conf: dict[str, object]) -> None:
    """Run the first steps of a job, as the queue's parent process does before it forks."""
    spec = load({"job_name": "warm", "job_conf": conf | {"num_workers": 2, "checkpoint_interval": 1}}, simulate=True)
    Path(folder, "config.yaml").write_text(dump(compose(spec, True, "run")))
    kuiper.warm.prepare([folder, "0"])


for package in PACKAGES:
    for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
        importlib.import_module(module.name)
rows = torch.from_numpy(np.arange(30, dtype=np.float32).reshape(5, 6))
for rule in ("average", "multi_krum", "median", "trimmed_mean"):
    aggregation.make(rule, f=1)(rows)
moments(rows)
for group, names in COMMON_CHOICES.items():
    for name in names:
        choice(group, name, None)
ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
kuiper.cli.app.command()
digits(0), iris(0), environment()
with tempfile.TemporaryDirectory() as made:
    call(made, "init", f"{made}/conf.yml", "--local", "2")
    call(made, "check", f"{made}/conf.yml")
    call(made, "list")
    for job in JOBS:
        train(made, job)
gc.collect()
gc.freeze()  # or the first collection in each fork copies all pages
atexit.register(gc.unfreeze)  # The bindings of Triton report frozen objects as leaks.
assert rich.table and len(os.listdir("/proc/self/task")) == 1, "a fork would lack the other threads"
