"""What the CLI and jobs take time for at their start, done once, by the process that others are forked from."""

from __future__ import annotations

import contextlib
import gc
import importlib
import io
import os
import pkgutil
import tempfile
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
import kuiper.cluster.hosts.ssh
import kuiper.cluster.submit
import kuiper.config.compose
import kuiper.display.notices
import kuiper.display.progress
import kuiper.link.transport.mesh.tls
import kuiper.models
import kuiper.optim
import kuiper.run
from kuiper import aggregation
from kuiper.aggregation.kernels import moments
from kuiper.data import kept
from kuiper.data.datasets.small import digits, iris
from kuiper.identity.environment import environment
from kuiper.runtime.process import Process  # noqa: F401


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


torch.set_num_threads(1)
torch.autograd.set_multithreading_enabled(False)  # as in kuiper.runtime.process: a fork has no other thread
for package in (kuiper.algorithms, kuiper.attacks, kuiper.optim, kuiper.link, kuiper.models):
    for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
        importlib.import_module(module.name)
rows = torch.from_numpy(np.arange(30, dtype=np.float32).reshape(5, 6))
for rule in ("average", "multi_krum", "median", "trimmed_mean"):
    aggregation.make(rule, f=1)(rows)
moments(rows)
kept.keep()
kuiper.cli.app.command()
digits(0), iris(0), environment()
with tempfile.TemporaryDirectory() as made:
    call(made, "init", f"{made}/conf.yml", "--local", "2")
    call(made, "check", f"{made}/conf.yml")
    call(made, "list")
gc.collect()
gc.freeze()  # or the first collection in each fork copies all pages
assert rich.table and len(os.listdir("/proc/self/task")) == 1, "a fork would lack the other threads"
