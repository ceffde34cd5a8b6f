"""Root data: a small clean set on which the server computes an update of its own, for its aggregator."""

from typing import Protocol

import numpy as np
import torch

from kuiper import random
from kuiper.attacks.adversary import Adversary
from kuiper.data.sampling import stratified_order
from kuiper.errors import SpecError
from kuiper.learner import Batches, Learner
from kuiper.optim import State

ROOT = "root "
"""Prefix of the state of a `Root` in a checkpoint."""
ROOT_NODE = np.zeros(1, np.int64)
"""The only node of a root learner."""


class Root(Protocol):
    """The server in the role of one more worker or client.

    Attributes:
        state: what it keeps between steps, such as worker momentum. It is checkpointed.
    """

    state: State

    def row(self, step: int, theta: torch.Tensor, server_state: State) -> torch.Tensor:
        """Return the gradient or update (d,) that it would send for the model theta (d,)."""


def root_learner(learner: Learner, samples: int) -> Learner:
    """Return a learner whose only node holds the root data. No attack acts on it.

    The samples are drawn by seed from those that the nodes train on, with the classes in their proportions. The nodes
    keep them, so a job has the same partition with every aggregator.

    Raises:
        SpecError: the nodes have fewer samples.
    """
    batches, data = learner.batches, learner.data
    held = np.unique(batches.samples)
    if samples > len(held):
        raise SpecError(
            f"root_samples is {samples}, and there are {len(held)} training samples",
            f"write at most {len(held)}",
            key="aggregator",
        )
    shard = held[stratified_order(data.labels.cpu().numpy()[held], batches.seed, "root samples")[:samples]]
    seed = int(random.keys(batches.seed, "root")) >> 33  # its batches and dropout are not those of node 0
    own = Batches(data, [np.sort(shard)], batches.batch_size, seed, Adversary(ROOT_NODE[:0]), batches.device)
    own.sample_device = batches.sample_device
    return Learner(learner.model, data, own, learner.engine)
