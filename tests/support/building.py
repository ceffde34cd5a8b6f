"""Build single parts of a job with the functions of a real build."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Any
from unittest import mock

import numpy as np
from torch import nn

from kuiper.data import Dataset
from kuiper.learner import Batches, Learner
from kuiper.optim import Optimizer
from kuiper.runtime.build import model
from kuiper.runtime.build.adversary import build_adversary
from kuiper.runtime.build.algorithm import private_tensors
from kuiper.runtime.build.batches import build_batches, split_data
from kuiper.runtime.build.data import Data, load_data
from kuiper.runtime.build.optimizer import build_optimizer
from kuiper.runtime.build.settings import Settings, Site
from kuiper.runtime.build.user_code import UserCode
from kuiper.runtime.build_steps import LocalParts, build_local


class PartBuilder:
    """Shortcuts from a resolved configuration to one of its parts. Each call builds a new part."""

    def __init__(self, config: Mapping[str, Any]) -> None:
        self.settings = Settings.of(config)
        self.config, self.conf = config, self.settings.conf

    def data(self) -> Data:
        return load_data(self.settings, Site())

    def dataset(self) -> Dataset:
        return self.data().dataset

    def samples(self) -> Dataset:
        """Return the dataset before a validation set is held out."""
        return load_data(self.settings.changed(validation=0), Site(), with_digests=False).dataset

    def shards(self, data: Dataset) -> list[np.ndarray]:
        return split_data(self.settings, data).shards

    def batches(self, device: str = "cpu") -> Batches:
        adversary = build_adversary(self.settings)
        return build_batches(self.settings, self.dataset(), adversary, device)

    def module(self, shape: tuple[int, ...], classes: int, offered: Mapping[str, Any]) -> nn.Module:
        return model.build_module(self.settings, shape, classes, offered)

    def learner(self, device: str = "cpu") -> Learner:
        """Return the learner, without a self-check."""
        return build_local(self.settings, Site(device, runs_self_check=False)).learner

    def checked(self, device: str = "cpu") -> LocalParts:
        """Return the learner and the verdict of its self-check."""
        return build_local(self.settings, Site(device))

    def optimizer(self, learner: Learner) -> Optimizer:
        return build_optimizer(self.settings, learner.model)

    def private_tensors(self) -> list[str]:
        built = model.build_model(self.settings, UserCode(self.settings), self.dataset(), "cpu")
        return private_tensors(self.settings, built)


@contextmanager
def wrapping_modules(wrapper: Callable[..., nn.Module]) -> Iterator[None]:
    """Call `wrapper(build_module, *arguments)` for each module of a job and of its self-check."""
    wrapped = partial(wrapper, model.build_module)
    with mock.patch.object(model, "build_module", wrapped):
        yield
