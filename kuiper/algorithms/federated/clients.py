"""The client half of the federated skeleton: local training and client state."""

import asyncio
import copy
import math
from abc import abstractmethod
from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from functools import cached_property, partial
from typing import Any

import numpy as np
import torch

from kuiper._base.roles import SERVER
from kuiper.algorithms.attachments import attached
from kuiper.algorithms.client_states import ClientStates
from kuiper.algorithms.federated import partial_sums
from kuiper.algorithms.federated.exchanges import Exchanges
from kuiper.algorithms.federated.scoring import ClientScoring
from kuiper.algorithms.local_rounds import Updates as Updates
from kuiper.algorithms.local_rounds import steps_per_round, train_round
from kuiper.algorithms.local_work import assumed_passes, measured_passes
from kuiper.algorithms.parts import JobParts
from kuiper.algorithms.root import ROOT_NODE
from kuiper.algorithms.sent_weights import SentWeights
from kuiper.algorithms.server import ServerAlgorithm
from kuiper.boundary.messages import MAX_BYTES, check
from kuiper.compression import ErrorFeedback
from kuiper.errors import SpecError
from kuiper.learner import Learner
from kuiper.learner.engines.training import LocalTraining
from kuiper.learner.engines.user import UpdateEngine
from kuiper.learner.personal import PRIVATE, PersonalLearner
from kuiper.link import EDGE, SUM, Channel, Gathered, Link, Request
from kuiper.link.channel import ATTACHED, PASSES
from kuiper.optim import SGD, Optimizer, SplitOptimizer, State
from kuiper.optim.local_dp import LocalPrivacy

_PUBLIC = LocalPrivacy()


def takes_own_rows[Method: Callable[..., Any]](method: Method) -> Method:
    """Declare that `train` also accepts one row per client, (k, d). An override without it gets them one by one."""
    vars(method)["takes_own_rows"] = True
    return method


class Clients(ServerAlgorithm):
    """Clients that train from the server's model, and reply with their updates.

    Args:
        local_dp: what clients do to their updates before they send them.
        local_steps: optimiser steps on each client.
        local_epochs: passes of each client over its samples, rounded up to whole batches, in place of local_steps.
            A client with less than one batch takes one step per epoch.
        weighting: 'samples' or 'uniform'; only the plain average can weight, any other rule
            takes the updates as they are, with f scaled to the cohort that arrived.

    Attributes:
        guided: True if clients report their utility, for a selector that learns from rounds.
        keeps_optimizer_state: True if each client continues with its optimizer's state from its previous round.
    """

    guided: bool
    keeps_optimizer_state = False
    _workers_step = _can_tally = True

    def __init__(
        self,
        job: JobParts,
        *,
        local_dp: LocalPrivacy = _PUBLIC,
        local_steps: int = 20,
        local_epochs: float | None = None,
        weighting: str = "samples",
        **base: Any,
    ) -> None:
        super().__init__(job, **base)
        self.local_dp = local_dp
        self._sent_weights = job.own_server.sent if job.own_server else SentWeights(0)
        job.learner.model.step.keep_optimizer(self.keeps_optimizer_state)
        self.steps_of, self._repeated_steps = steps_per_round(job.learner, job.nodes, local_steps, local_epochs)
        self.weighting = weighting
        samples = job.learner.samples(job.nodes).mean() if weighting == "samples" else 1.0
        self.unit_weight = 2.0 ** round(math.log2(samples))  # division by it is exact
        if not job.learner.parameters and job.rule is not None:
            raise SpecError(
                "all trainable parameters are private",
                "share at least one, or write `algorithm: local_only`",
                key="algorithm",
            )
        self._scoring = self._client_scoring()

    @staticmethod
    def private_tensors(module: torch.nn.Module, options: Mapping[str, Any]) -> Collection[str]:
        """Return the names of the tensors that each client trains, keeps and is evaluated with, but never sends.

        It is called while the job is built, with the parameters of the algorithm's group file as `options`.
        `options["_calls_"]` lists the names of the submodules in the order in which a forward pass calls them.
        """
        return ()

    def personal_model(self, theta: torch.Tensor, own: State) -> torch.Tensor:
        """Return the whole model with which a client is scored, from the server's model (d,) and the client's state.

        Clients are scored with it if the algorithm overrides it, or has private tensors.
        """
        return theta if self._personal is None else self._personal.joined(theta, own[PRIVATE])

    def _client_scoring(self) -> ClientScoring | None:
        learner, overridden = self.job.learner, type(self).personal_model is not Clients.personal_model
        if not (self.job.node_scoring.plan.at_clients or overridden or isinstance(learner, PersonalLearner)):
            return None
        names = tuple(learner.model.slices) if overridden else learner.private
        personal = self._personal or PersonalLearner(learner)
        return ClientScoring(personal, self._evaluator, self.personal_model, names, self.job.own_server)

    @cached_property
    def _personal(self) -> PersonalLearner | None:
        if isinstance(self.job.learner, PersonalLearner):
            return self.job.learner
        return PersonalLearner(self.job.learner) if self.keeps_optimizer_state else None

    def _initial_client_state(self, clients: int) -> State:
        optimizer = self.job.optimizer if self.keeps_optimizer_state else None
        personal = {} if self._personal is None else self._personal.client_state(clients, optimizer)
        return self.client_state(clients) | personal

    @cached_property
    def _state_names(self) -> list[str]:
        return list(self._initial_client_state(0))

    @cached_property
    @abstractmethod
    def sums(self) -> bool:
        """True if a process sends the sum of its clients' updates; see `partial_sums`."""

    @abstractmethod
    def weights(self, step: int, updates: Gathered) -> np.ndarray:
        """Return the weights (m,) of updates in the mean."""

    @cached_property
    def update(self) -> Channel:
        columns = ("loss", "samples", *(["utility"] if self.guided else []), *self._number_columns)
        columns += self._tally_columns
        layout, work = SUM if self.sums else EDGE, self._samples_per_pass(self.job.nodes)
        channel = self.gradient_channel(SERVER, layout, name="update", columns=columns, work=work, unit=self.job.unit)
        channel = channel.with_passes(assumed_passes(self.job, work))
        facts = self.job.learner.model.step.facts
        if not facts.key:  # The user's step may have an upload, or return more numbers later.
            return channel
        omits_zeros = "upload" in facts.takes and layout == EDGE and channel.compressor is None
        return replace(channel, attached=MAX_BYTES, check_attached=check, omits_zeros=omits_zeros)

    @cached_property
    def _exchanges(self) -> Exchanges | None:
        own, has_several = self.job.own_server, self.job.learner.model.messages.exchanges > 1
        return Exchanges(self.job, own, self.model) if own and has_several else None

    def _planned_work(self, step: int) -> tuple[float | np.ndarray, float, float]:
        return self.steps_of, *super()._planned_work(step)[1:]

    def _samples_per_pass(self, nodes: np.ndarray) -> np.ndarray:
        return (self.steps_of[nodes] - self._repeated_steps[nodes]) * self.job.learner.batch_size

    @property
    def stateful(self) -> bool:
        return bool(self._state_names) or self.corrects_errors or self._keeps_own_state

    @property
    def reassigns(self) -> bool:
        return self._scoring is None and not self._keeps_own_state

    def warm_up_rows(self) -> None:
        if self._personal is None:
            super().warm_up_rows()
        else:
            whole = self._personal.whole
            whole.rehearse(whole.model.theta.clone(), whole.batches.hosted[:1])
        partial_sums.warm_up(self.job)

    def client_state(self, clients: int) -> State:
        """Return what so many clients keep between their rounds, tensors with a row for each."""
        return {}

    @takes_own_rows
    def train(self, row: torch.Tensor, nodes: np.ndarray, step: int, own: State, **terms: Any) -> Updates:
        """Train clients from the row that the server sent.

        Args:
            own: state of these clients (k, ...), to be changed in place.
            terms: of the loss, see `Learner.updates`.
        """
        training = LocalTraining(self.job.optimizer, self.lr_scale(step), utility=self.guided, **terms)
        learner, kept = (self.job.learner, {}) if self._personal is None else (self._personal, own)
        return train_round(learner, row, nodes, step, self.steps_of[nodes], training, kept)

    def learn_from(self, rows: torch.Tensor, row: torch.Tensor, step: int, own: State) -> None:
        """Change the state of clients (k, ...) in place, by the rows (k, d) that they send for the row they got."""

    def fresh_stored_state(self) -> State:
        """Return everything (1, ...) that the algorithm stores for one client, before it has trained."""
        return self._initial_client_state(1) | self.errors(1)

    async def work(self, link: Link) -> None:
        states = ClientStates(self.fresh_stored_state(), self.job.checkpoints.states)
        if source := self.job.checkpoints.inherited:
            states.state = source.untrained(self.job.theta, self.fresh_stored_state)
        if self.stateful:
            self._checkpointer.restore_sparse(link, states, self._saved_parts)
        exchanges = range(1, self.job.learner.model.messages.exchanges + 1)
        answering = [self._answer_requests(link, states, exchange) for exchange in exchanges]
        if self._scoring is not None:
            answering.append(self._answer_evaluations(link, self._scoring, states))
        await (asyncio.gather(*answering) if answering[1:] else answering[0])
        await self._after_requests(link)
        if self.stateful:
            self._checkpointer.save_sparse(link, self._last_step, states, self._saved_parts)

    async def _answer_evaluations(self, link: Link, scoring: ClientScoring, states: ClientStates) -> None:
        for step in filter(self.evaluates, self.steps()):
            await scoring.answer(link, step, states, partial(self._after_evaluation, link, step))

    async def _answer_requests(self, link: Link, states: ClientStates, exchange: int) -> None:
        job, errors, several = self.job, list(self.errors(0)), self._exchanges
        # On the wall clock, a client answers as soon as it has trained.
        in_a_race = not job.counts_known and getattr(job.learner, "engine", None) == "sequential"
        chunk_size = len(job.nodes) if self.sums else 1 if in_a_race else job.learner.chunk_size
        requests = several.requests(link, exchange, chunk_size) if several else link.requests(self.model, chunk_size)
        async for request in requests:
            job.checkpoints.reached = request.step
            if self.stateful and exchange == 1:
                self._checkpointer.save_sparse(link, request.step - 1, states, self._saved_parts)
            if not len(request.nodes):
                continue
            if several:
                several.check_once(self._take_factor(request), partial(self._plain_updates, request.step, states))
            self._training_step.tally.take()  # The server may have trained on root data.
            with job.recorder.phase("compute"):
                rows, columns = (self.summed if self.sums else self._answer)(self._take_factor(request), states)
            if several and job.learner.model.messages.is_report:
                del rows
                await several.report(link, exchange, request, columns)
                continue
            if self._sent_weights.size and job.learner.batches.adversary.layout is not None:  # It takes `model`.
                request = self._sent_weights.opened(request)
            left_out = states.of(request.nodes, errors)
            await self.send_reply(link, request, rows, columns, ErrorFeedback(left_out, request.nodes))
            states.keep(request.nodes, left_out)
            del rows, columns, left_out  # before the next ones are computed

    def _plain_updates(self, step: int, states: ClientStates, theta: torch.Tensor, nodes: np.ndarray) -> torch.Tensor:
        """Return updates (k, d) without the terms of a variant, and keep nothing."""
        return Clients.train(self, theta, nodes, step, states.of(nodes, self._state_names))[0]

    def _answer(self, request: Request, states: ClientStates) -> Updates:
        """Do `answer`, from each client's own weights if the request has them."""
        if not self._sent_weights.size:
            return self.answer(request, states)
        request, kind = self._sent_weights.opened(request), type(self)
        is_plain = kind.answer is Clients.answer and kind.learn_from is Clients.learn_from
        is_estimated = self.job.learner.batches.adversary.acts_on == "batches"
        if is_plain and hasattr(self.train, "takes_own_rows") and not is_estimated:
            return self.answer(request, states)
        parts = [
            Gathered(node, *self.answer(replace(request, nodes=node, row=row), states))
            for node, row in zip(request.nodes[:, None], request.row, strict=True)
        ]
        joined = Gathered.joined(parts)
        return joined.rows, joined.columns

    def answer(self, request: Request, states: ClientStates) -> Updates:
        """Return what the clients of a request send."""
        if self._adding_engine:
            self._adding_engine.changes.release()
        own = states.of(request.nodes, self._state_names)
        with self.job.learner.model.messages.training(request.nodes, request.attached) as uploads:
            rows, columns = self.train(request.row, request.nodes, request.step, own)
        if self.update.attached:
            numbers = self.job.learner.model.step.take_numbers(request.nodes, late=True)
            known = {name: numbers.pop(name) for name in self._number_columns}
            columns = columns | known | {ATTACHED: attached(list(uploads.values()), numbers)}
        if PASSES in self.update.columns:
            columns = columns | {
                PASSES: measured_passes(self.job, request.nodes, self._samples_per_pass(request.nodes))
            }
        if self.job.learner.model.messages.is_report:
            return rows, columns
        self.update._check(rows, len(request.nodes))  # a partial sum would hide another width
        rows = self.local_dp.privatise(rows, self.job.seed, request.nodes, request.step)
        self.learn_from(self.counted(rows, request) if own else rows, request.row, request.step, own)
        states.keep(request.nodes, own)
        return rows, columns

    def counted(self, rows: torch.Tensor, request: Request) -> torch.Tensor:
        """Return what the server gets of updates (k, d): with error feedback all, sooner or later."""
        if self.job.compressor is None or self.corrects_errors:
            return rows
        encoded = self.update.encoded(rows, request.nodes, request.step)
        return self.update.decoded(encoded, request.nodes, request.step, rows.device)

    @cached_property
    def _adding_engine(self) -> UpdateEngine | None:
        is_read = bool(not type(self).__module__.startswith("kuiper.") or self._state_names or self._personal)
        return partial_sums.adding_engine(self.job, self.local_dp, is_read, bool(self._sent_weights.size))

    def summed(self, request: Request, states: ClientStates) -> Updates:
        """Return the weighted sum of what the clients of a request send."""
        answer, hooks = partial(self._answer, states=states), (self.train, self.learn_from, self.answer)
        return partial_sums.summed(
            self.job, request, answer, hooks, self.weights, self.unit_weight, self._adding_engine
        )


def plain_sgd(optimizer: Optimizer) -> SGD:
    """Return the optimiser of the clients.

    Raises:
        SpecError: its updates are no weighted sums of gradients.
    """
    optimizer = optimizer.optimizer if isinstance(optimizer, SplitOptimizer) else optimizer
    if not isinstance(optimizer, SGD):
        raise SpecError(
            f"an update of {type(optimizer).__name__} is no weighted sum of gradients, as needed here",
            "write `optimizer: sgd`",
            key="optimizer",
        )
    return optimizer


class RootClient:
    """Trains with the method's own `train`, for the median number of local steps of the clients.

    Args:
        method: the algorithm of the job.
        learner: holds the root data.
        message: returns what the server sends to clients, from its model and state.

    Raises:
        SpecError: the method's clients keep state between rounds.
    """

    def __init__(
        self, method: Clients, learner: Learner, message: Callable[[torch.Tensor, State], torch.Tensor]
    ) -> None:
        if method.job.learner.private or method.keeps_optimizer_state or method.client_state(0):
            raise SpecError(
                "it needs an update from root data, and the server cannot train as this algorithm's "
                "clients do, because they keep state or private tensors",
                "choose another aggregator, or an algorithm such as fedavg",
                key="aggregator",
            )
        self.state: State = {}
        self._message = message
        self._client = copy.copy(method)
        self._client.job = replace(method.job, learner=learner)
        self._client.steps_of = np.ceil(np.median(method.steps_of, keepdims=True)).astype(np.int64)

    def row(self, step: int, theta: torch.Tensor, server_state: State) -> torch.Tensor:
        """Return the update (d,) of a round from the model theta (d,)."""
        return self._client.train(self._message(theta, server_state), ROOT_NODE, step, {})[0][0]
