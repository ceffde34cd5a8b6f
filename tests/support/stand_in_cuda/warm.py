"""The imports of jobs, done once by the process that others are forked from. It must not start CUDA, so it trains nothing."""

import gc
import importlib
import pkgutil

import torch._dynamo  # noqa: F401 - every torch optimizer imports it
import torchvision  # noqa: F401

import kuiper.cli.app
import kuiper.runtime.process
from kuiper.data.datasets.small import digits

from . import install_kernels

for package in (kuiper.algorithms, kuiper.attacks, kuiper.optim, kuiper.link):
    for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
        importlib.import_module(module.name)
digits(0)
install_kernels()
gc.collect()
gc.freeze()
