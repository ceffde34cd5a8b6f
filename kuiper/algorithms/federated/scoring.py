"""Evaluation of clients with private tensors: the server sends the shared model, and clients return scores.

These messages take no virtual time and count as no traffic. Attacks and availability do not affect them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from functools import cached_property
from typing import Any

import numpy as np
import torch

from kuiper.algorithms.evaluation import Evaluator, digest
from kuiper.errors import JobFailed, SpecError
from kuiper.learner.local_samples import local_samples
from kuiper.learner.personal import PRIVATE, PersonalLearner
from kuiper.link import SHARED, Channel, Link
from kuiper.optim import State
from kuiper.roles import SERVER, WORKER
from kuiper.topology import Exchange

_LOCAL = "on own samples"
_POLL_SECONDS = 1.0


class ClientScoring:
    """Both ends of the evaluation. The honest clients that `local_samples` chooses are scored.

    Raises:
        SpecError: the job asks for an output that needs the whole model at the server.
    """

    def __init__(self, learner: PersonalLearner, evaluator: Evaluator) -> None:
        nodes, recording = evaluator.nodes, evaluator.recording
        unsupported = {
            "eval_at_time": recording.eval_at_time,
            "eval_at_bytes": recording.eval_at_bytes,
            "save_model: best": recording.saved.keep == "best",
            f"scores: {', '.join(learner.by_class)}": learner.by_class,
        }
        for key, value in unsupported.items():
            if value:
                raise SpecError(f"`{key}` is not available for an algorithm with private tensors", "leave it out")
        self._learner, self._evaluator, self._recorder = learner, evaluator, recording.recorder
        self._clients, self._star = nodes.nodes, Exchange.complete(nodes.servers, nodes.nodes)
        honest = np.setdiff1d(nodes.nodes, nodes.byzantine)
        self._part, self._samples = local_samples(learner.data, learner.batches, honest)
        self.model = Channel("evaluated model", 100, learner.size, SERVER, WORKER, SHARED, charged=False)

    @cached_property
    def scores(self) -> Channel:
        names = self._learner.evaluate(self._learner.theta)  # a task names its scores by computing them
        return Channel("client scores", 101, 0, WORKER, SERVER, columns=(*names, _LOCAL), charged=False)

    def require_all(self, link: Link) -> None:
        """End the job if a process was lost: nothing can replace the private tensors of its clients."""
        if lost := self._clients[link.losses(self._clients) > 0].tolist():
            raise JobFailed(
                f"a lost process held the private tensors of {len(lost)} clients, from client {lost[0]} on",
                "continue from a checkpoint with `kuiper resume JOB`; `checkpoint_interval` writes them",
            )

    async def evaluate(self, link: Link, step: int, theta: torch.Tensor) -> None:
        """At the server, record the mean scores of the clients' models with the shared values theta (d,)."""
        clock = link.now()
        with self._recorder.phase("evaluate"):
            link.expect(self.scores, lambda step: self._star.back, step)
            await link.send(self.model, step, link.nodes, theta[None], along=self._star)
            gathering = asyncio.create_task(link.gather(self.scores, step, self._star.back, minimum=len(self._clients)))
            while not gathering.done():  # it would wait forever for a restarted process, which missed the model
                await asyncio.wait([gathering], timeout=_POLL_SECONDS)
                self.require_all(link)
        columns = {name: each[list(self._samples)] for name, each in gathering.result().gathered.columns.items()}
        spread = self._learner.model.task.leading.spread(columns.pop(_LOCAL).tolist())
        scores: dict[str, Any] = {name: float(each.mean()) for name, each in columns.items()}
        scores |= {**spread, "nodes_set": self._part} if self._evaluator.recording.scores_nodes else {}
        self._recorder.evaluation(step, clock=clock, **scores, digest=digest(theta))
        self._evaluator.save_model(step, theta, scores, "the server; scored with the private tensors of each client")

    async def answer(self, link: Link, steps: Iterator[int], state: State) -> None:
        """Score the clients of a block at each of the steps, with their state at that moment."""
        for step in steps:
            link.expect(self.model, lambda step: self._star, step)
            [theta] = (await link.gather(self.model, step, self._star)).gathered.rows
            columns = {name: np.full(len(link.nodes), np.nan) for name in self.scores.columns}
            with self._recorder.phase("evaluate"):
                for index in np.flatnonzero(np.isin(link.nodes, list(self._samples))).tolist():
                    samples = self._samples[int(link.nodes[index])]
                    scores, local = self._learner.client_scores(theta, state[PRIVATE][index], self._part, samples)
                    for name, value in (scores | {_LOCAL: local}).items():
                        columns[name][index] = value
                saved = self._evaluator.recording.saved
                if step == self._evaluator.training.steps and saved.keep != "none":
                    saved.write_private(self._learner.private_state_dict(link.nodes, state[PRIVATE]))
            no_rows = theta.new_empty(len(link.nodes), 0)
            await link.send(self.scores, step, link.nodes, no_rows, along=self._star.back, columns=columns)
