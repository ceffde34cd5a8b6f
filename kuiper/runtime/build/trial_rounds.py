"""Two trial rounds, which fix the names, shapes and dtypes of the user's messages."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from itertools import cycle, repeat
from typing import Any

import numpy as np
import torch
from torch import Tensor
from torch.utils._pytree import keystr, tree_flatten_with_path

from kuiper import random
from kuiper._base.kernel_settings import exact_kernels
from kuiper._base.user_code import trial_calls
from kuiper.algorithms.own_server import OwnServer
from kuiper.boundary.sandbox import sandbox
from kuiper.data.source import cloned, to_device
from kuiper.data.whole_batch import whole_batch
from kuiper.learner import FlatModel, Learner
from kuiper.learner.module.probe import eager
from kuiper.learner.personal import PersonalLearner
from kuiper.learner.server_code import Client
from kuiper.learner.user_code.messages import MessageFormat, Tensors, described
from kuiper.learner.user_code.steps import UserStep
from kuiper.runtime.build import inferred
from kuiper.runtime.build.own_step import mixed_batch

_NOISE = 1e-3
"""The standard deviation of the made-up updates in trial rounds. A defence may not be defined for equal models."""
_DISTINCT_BYTES = 1 << 25
"""Beyond this size, the answers of a trial round repeat."""


class TrialRounds:
    """Two rounds in which one client trains on copies of one batch, and its upload stands for that of every client.

    Every process runs them on the same batch and finds the same format, so frames are validated from the first one.

    Args:
        theta: (d,) the server's initial model.
        cohort: the number of clients in a round.
    """

    def __init__(self, server: OwnServer, learner: Learner, theta: Tensor, cohort: int) -> None:
        self._server, self._learner, self._theta, self._cohort = server, learner, theta, cohort
        self._messages = learner.model.messages

    @trial_calls()
    def run(self, updates: bool) -> dict[str, Any]:
        """Run the rounds, and leave only the formats behind.

        Args:
            updates: False to leave out `server_update`.

        Returns:
            The final `model` and `state`, and the values that the rounds would have `recorded`.
        """
        server, theta, recorded = self._server, self._theta, dict[str, Any]()
        if update := server.code.update_function if updates else None:  # An instance must not remember these rounds.
            untouched, update.function = update.function, update.function.copy()
        model = self._learner.model
        with eager(), exact_kernels(theta.device), _restoring(model), model.step.without_state(is_trial=False):
            for step in (1, 2):
                self._send(step, theta)
                upload = self._train(step, theta)
                self._messages.upload_format.learn(upload)
                if updates and server.code.update_function is not None:
                    theta, values = server.call(step, theta, theta, self._clients(step, theta, upload))
                    recorded |= values
            self._send(3, theta)
        if update:
            update.function = untouched
        state, server.code.values = server.code.values, {}
        server.begin(1, self._theta)
        return {"model": theta, "state": state, "recorded": recorded}

    def _send(self, step: int, theta: Tensor) -> None:
        if self._server.code.message_function is not None:
            clients = range(self._cohort if self._messages.per_client else 1)
            for message in self._server.code.messages(step, theta, clients):
                self._messages.message_format.learn(message)
        self._server.begin(step, theta)

    def _train(self, step: int, theta: Tensor) -> Tensors:
        """Train client 0 from the model theta (d,), and return its upload."""
        learner, model = self._learner, self._learner.model
        if not isinstance(own := model.step, UserStep) or not own.facts.takes & {"received", "upload"}:
            return {}
        model.theta.copy_(learner.with_initial(theta) if isinstance(learner, PersonalLearner) else theta)
        model.refresh()
        model.train_mode()
        model.seed(int(random.keys(0, "trial round", step)))
        size = learner.batch_size if own.facts.gives_update else learner.batch_size // model.accumulation
        batch = whole_batch(*to_device(mixed_batch(learner.data, size), theta.device))
        copies = map(cloned, repeat(batch))
        return own.trial_round(step, copies)

    def _clients(self, step: int, theta: Tensor, upload: Tensors) -> list[Client]:
        format_, code = self._messages.upload_format, self._server.code
        packed, generator = format_.pack(upload), torch.Generator().manual_seed(step)
        answers = []
        for _ in range(min(self._cohort, max(2, _DISTINCT_BYTES // max(1, theta.nbytes + len(packed))))):
            update = torch.randn(len(theta), generator=generator).mul_(_NOISE).to(theta.device)
            update[self._learner.parameters :] = 0
            answers.append((format_.unpack(packed, theta.device), code.weights(theta, update)))
        samples = self._learner.samples(np.arange(self._cohort))
        return [
            Client(node, int(count), *map(dict, answer))
            for (node, count), answer in zip(enumerate(samples), cycle(answers))
        ]


@contextmanager
def _restoring(model: FlatModel) -> Iterator[None]:
    theta = model.theta.clone()
    with sandbox(model.module):
        yield
    model.theta.copy_(theta)
    model.refresh()


def first_difference(first: Mapping[str, Any], second: Mapping[str, Any]) -> str:
    """Return the name of the first tensor in which the results of two `TrialRounds.run` differ; "" if there is none."""
    for part in ("model", "state"):
        found, again = (dict(tree_flatten_with_path(each[part])[0]) for each in (first, second))
        for path, value in found.items():
            if isinstance(value, Tensor) and not _is_close(value, again.get(path)):
                return part + keystr(path)
    return ""


def _is_close(first: Tensor, second: Any) -> bool:
    alike = isinstance(second, Tensor) and (first.shape, first.dtype) == (second.shape, second.dtype)
    return alike and torch.allclose(first, second, 1e-4, 1e-6, equal_nan=True)


def announce(name: str, format_: MessageFormat) -> None:
    """Show the format that the trial rounds have found for a message."""
    if tensors := [f"{name} {described(*each)}" for name, each in format_.tensors.items()]:
        more = f" and {len(tensors) - 4} more" if len(tensors) > 4 else ""
        inferred.log.info("%s takes %s bytes per client: %s%s", name, f"{format_.size:,}", ", ".join(tensors[:4]), more)
