"""Evaluation of clients with models of their own: the server sends the shared model, and clients return scores.

These messages take no virtual time and count as no traffic. Attacks and availability do not affect them.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import numpy as np
import torch

from kuiper._base.roles import SERVER, WORKER
from kuiper._base.score import CLIENTS
from kuiper._base.score.names import NODES
from kuiper._base.score.undefined import mean_over_nodes
from kuiper.algorithms.client_states import ClientStates
from kuiper.algorithms.evaluation import Evaluator, digest
from kuiper.algorithms.own_server import OwnServer
from kuiper.algorithms.sent_weights import SentWeights
from kuiper.boundary.messages import EMPTY, MAX_BYTES, check, pack, unpack
from kuiper.data.silos import ClientData
from kuiper.errors import JobFailed, SpecError
from kuiper.learner import Learner
from kuiper.learner.node_scores import NodeScorer
from kuiper.learner.personal import PersonalLearner
from kuiper.link import EDGE, SHARED, Channel, Link
from kuiper.link.channel import ATTACHED
from kuiper.link.gathered import attached_column
from kuiper.optim import State
from kuiper.topology import Exchange

PersonalModel = Callable[[torch.Tensor, State], torch.Tensor]
"""(shared model (d,), one client's state without the client dimension) -> that client's whole model."""
_POLL_SECONDS = 1.0


class ClientScoring:
    """Both ends of the evaluation. The honest clients that `local_samples` chooses are scored.

    Each is scored on its own samples and validated. The test set scores the `common_model` of the scoring plan.

    Args:
        names: of the tensors in which the model of a client differs from the server's.
        own_server: makes a message for each client, if its score depends on that message or on weights of its own.

    Raises:
        SpecError: the job asks for an output that needs the clients' models at the server.
    """

    def __init__(
        self,
        learner: PersonalLearner,
        evaluator: Evaluator,
        model_of: PersonalModel,
        names: tuple[str, ...],
        own_server: OwnServer | None = None,
    ) -> None:
        job = evaluator.job
        self._scorer = evaluator.node_scorer()
        plan = job.node_scoring.plan
        self._tests_clients = plan.common_model == CLIENTS and plan.has_common_set
        unsupported = {
            "eval_at_time": job.eval_at_time,
            "eval_at_bytes": job.eval_at_bytes,
            "save_model: best": job.saved.keep == "best",
            f"scores: {', '.join(learner.by_class)}": self._tests_clients and learner.by_class,
        }
        for key, value in unsupported.items():
            if value:
                raise SpecError(f"`{key}` is not available where each client has its own model", "leave it out")
        self._learner, self._evaluator, self._recorder = learner, evaluator, job.recorder
        self._model_of, self._names = model_of, names
        self._clients, self._star = job.nodes, Exchange.complete(job.servers, job.nodes)
        self.model = Channel("evaluated model", 100, learner.size, SERVER, WORKER, SHARED, charged=False)
        self.scores = Channel(
            "client scores", 101, 0, WORKER, SERVER, charged=False, attached=MAX_BYTES, check_attached=check
        )
        self._messages = learner.model.messages
        self._sent = own_server.sent if own_server else SentWeights(0)
        sends = own_server and own_server.code.message_function and (self._messages.read_in_scoring or self._sent.size)
        self._own_server = own_server if sends else None
        layout = EDGE if self._messages.per_client else SHARED
        message = Channel("evaluated message", 102, 0, SERVER, WORKER, layout, charged=False)
        self._message = own_server.with_message(message) if own_server else message
        readers = self._clients if isinstance(learner.data, ClientData) else np.sort(self._scorer.nodes)
        self._to_readers = Exchange.complete(job.servers, readers) if layout == EDGE else self._star

    @property
    def channels(self) -> tuple[Channel, ...]:
        return (self.model, self.scores, *([self._message] if self._own_server else []))

    def require_all(self, link: Link) -> None:
        """End the job if a process was lost: nothing can replace the private tensors of its clients."""
        if lost := self._clients[link.losses(self._clients) > 0].tolist():
            raise JobFailed(
                f"a lost process held the private tensors of {len(lost)} clients, from client {lost[0]} on",
                "continue from a checkpoint with `kuiper resume JOB`",
            )

    async def evaluate(self, link: Link, step: int, theta: torch.Tensor, counted: torch.Tensor) -> None:
        """At the server, record the scores of the clients' models with the shared values theta (d,).

        Args:
            counted: (n,) the number of rounds in which each client's update has counted.
        """
        clock = link.now()
        with self._recorder.phase("evaluate"):
            link.expect(self.scores, lambda step: self._star.back, step)
            await link.send(self.model, step, link.nodes, theta[None], along=self._star)
            if self._own_server is not None:
                await self._send_messages(link, step, self._own_server)
            gathering = asyncio.create_task(link.gather(self.scores, step, self._star.back, minimum=len(self._clients)))
            while not gathering.done():  # it would wait forever for a restarted process, which missed the model
                await asyncio.wait([gathering], timeout=_POLL_SECONDS)
                self.require_all(link)
            attached, cpu = gathering.result().gathered.columns[ATTACHED], torch.device("cpu")
            answers = {node: unpack(attached[node], cpu)["scores"] for node in self._scorer.nodes.tolist()}
            if self._tests_clients:
                scores = mean_over_nodes([each["test"] for each in answers.values()])
            else:
                with self._learner.scoring_server():
                    scores = self._evaluator.job.learner.evaluate(theta)
            scores |= self._evaluator.summarize(self._scorer, {node: each["own"] for node, each in answers.items()})
            self._evaluator.observe(step, theta[None])
        untrained = int((counted.cpu().numpy()[self._scorer.nodes] == 0).sum())
        scores |= {"nodes_untrained": untrained} if untrained else {}
        scores |= self._evaluator.server_scores
        self._recorder.evaluation(step, clock=clock, **scores, digest=digest(theta))
        if self._tests_clients:  # No score describes the saved model.
            scores = {name: value for name, value in scores.items() if name.startswith(NODES)}
        self._evaluator.save_model(step, theta, scores, "the server; clients were scored with their private tensors")

    async def _send_messages(self, link: Link, step: int, server: OwnServer) -> None:
        readers = self._to_readers.receivers[: None if self._message.to_one else 1]
        columns = {ATTACHED: attached_column(list(server.messages(readers).values()))}
        await link.send(self._message, step, link.nodes, torch.empty(len(readers), 0), self._to_readers, columns)

    async def _receive_messages(self, link: Link, step: int) -> dict[int, torch.Tensor]:
        """Keep the messages for the clients of a block, and return any weights (d,) of their own."""
        link.expect(self._message, lambda step: self._to_readers, step)
        received = await link.gather(self._message, step, self._to_readers)
        readers = np.intersect1d(link.nodes, self._to_readers.receivers).tolist()
        attached = {node: received.of(node).columns[ATTACHED][0] for node in readers}
        self._messages.keep({node: self._sent.message(each) for node, each in attached.items()}, is_first=not step)
        return {node: self._sent.weights(each) for node, each in attached.items() if self._sent.size}

    async def answer(self, link: Link, step: int, states: ClientStates, verdict: Callable[[], Awaitable[None]]) -> None:
        """Score the clients of a block after a step, and save their private tensors if the run is finished then.

        Args:
            verdict: waits until it is known whether the scores end the run.
        """
        link.expect(self.model, lambda step: self._star, step)
        [theta] = (await link.gather(self.model, step, self._star)).gathered.rows
        sent = {} if self._own_server is None else await self._receive_messages(link, step)
        packed = dict.fromkeys(link.nodes.tolist(), EMPTY)
        with self._recorder.phase("evaluate"):
            nodes = np.intersect1d(link.nodes, self._scorer.nodes)
            score = partial(_client_scores, self._scorer, self._learner.whole, self._tests_clients)
            models = (self._model(sent.get(node, theta).to(theta.device), node, states) for node in nodes.tolist())
            results = self._scorer.each(score, models, nodes)
            for node, scores in zip(nodes.tolist(), results, strict=True):
                packed[node] = pack({"scores": scores}, "evaluate")
        columns = {ATTACHED: attached_column(list(packed.values()))}
        no_rows = theta.new_empty(len(link.nodes), 0)
        if final := self._evaluator.is_final(step):  # before the server can end
            self._save(link, theta, states)
        await link.send(self.scores, step, link.nodes, no_rows, along=self._star.back, columns=columns)
        await verdict()
        if not final and self._evaluator.is_final(step):
            self._save(link, theta, states)

    def _save(self, link: Link, theta: torch.Tensor, states: ClientStates) -> None:
        saved = self._evaluator.job.saved
        if saved.keep != "none" and self._names:
            with self._recorder.phase("evaluate"):
                saved.write_private(self._private(theta, node, states) for node in states.trained(link.nodes).tolist())

    def _private(self, theta: torch.Tensor, node: int, states: ClientStates) -> State:
        """Return the tensors in which the scored model of a client differs from the server's, as `CLIENT/TENSOR`."""
        model = self._model(theta, node, states)
        tensors = self._learner.named(model, self._names, "") | self._scorer.reestimated_statistics(model, node)
        return {f"{node}/{name}": each for name, each in tensors.items()}

    def _model(self, theta: torch.Tensor, node: int, states: ClientStates) -> torch.Tensor:
        return self._model_of(theta, {name: each[0] for name, each in states.of(np.array([node])).items()})


def _client_scores(scorer: NodeScorer, learner: Learner, tests: bool, model: torch.Tensor, node: int) -> dict[str, Any]:
    """Return the scores of a client's model on the common test set if it `tests`, and its `NodeScores`."""
    with learner.model.scoring_at(node), learner.model.messages.scoring(node):
        return {"test": learner.evaluate_own(model, node) if tests else {}, "own": scorer.score(model, node)}
