"""Rounds of several exchanges, in which a cohort reports to the server before it trains.

The weights travel down with the first request, and each client's process holds them for the round. The change of the
weights travels up with the last answer. Each exchange has its own pair of channels, by which a client knows its number.
"""

from collections.abc import AsyncIterator, Callable
from dataclasses import replace

import numpy as np
import torch

from kuiper._base.roles import SERVER, WORKER
from kuiper.algorithms.federated.late_check import check_globals
from kuiper.algorithms.local_work import assumed_passes
from kuiper.algorithms.own_server import OwnServer
from kuiper.algorithms.parts import JobParts
from kuiper.boundary.messages import EMPTY, MAX_BYTES, check
from kuiper.link import EDGE, Channel, Gathered, Link, Request
from kuiper.link.answer_sizes import AnswerSizes
from kuiper.link.channel import ATTACHED
from kuiper.link.gathered import Attached, attached_column
from kuiper.results.caveats import EXCHANGE_MISSED
from kuiper.topology import Exchange

_FIRST_CHANNEL = 1000
TakeReports = Callable[[Link, int, int, Gathered], dict[str, float]]
"""(link, round, exchange, answers) -> the clients' numbers for the record. It calls `server_update`."""


class Exchanges:
    """Both ends of the exchanges of a round. The answers before the last one are called reports.

    Args:
        model: the channel on which a round of one exchange would send the weights. Its reply carries the updates.

    Attributes:
        numbers: those that the clients have returned with the reports of the current round.
    """

    def __init__(self, job: JobParts, server: OwnServer, model: Channel) -> None:
        assert model.reply is not None
        self._job, self._server, self._messages = job, server, job.learner.model.messages
        count = self._messages.exchanges
        self._replies = [*(self._report_channel(each, model.reply) for each in range(1, count)), model.reply]
        self._requests = [replace(model, reply=self._replies[0])]
        self._requests += [self._message_channel(each, model) for each in range(2, count + 1)]
        # Trial calls show only the first exchange. The others begin with one pass and no upload as their estimates.
        self._sizes = [server.sizes, *(AnswerSizes() for _ in range(count - 1))]
        for passes in filter(None, (each.passes for each in self._replies[1:])):
            passes.first = 1.0
        self._first_requests: dict[int, Request] = {}
        self._awaits_check = server.audit.self_check
        self.numbers: dict[str, float] = {}

    def _report_channel(self, exchange: int, update: Channel) -> Channel:
        channel = Channel(
            f"report {exchange}",
            _FIRST_CHANNEL + 2 * exchange + 1,
            0,
            WORKER,
            SERVER,
            EDGE,
            columns=("samples",),
            work=update.work,
            unit=update.unit,
            attached=MAX_BYTES,
            check_attached=check,
        )
        return channel.with_passes(assumed_passes(self._job, np.asarray(update.work)))

    def _message_channel(self, exchange: int, model: Channel) -> Channel:
        return replace(
            model,
            name=f"message {exchange}",
            number=_FIRST_CHANNEL + 2 * exchange,
            width=0,
            reply=self._replies[exchange - 1],
            attached=MAX_BYTES if model.attached else 0,
            check_attached=check,
        )

    @property
    def channels(self) -> tuple[Channel, ...]:
        return *self._requests, *self._replies

    @property
    def estimates(self) -> dict[str, AnswerSizes]:
        """The virtual clock's estimates of uploads and work in the extra exchanges, by their checkpoint prefix."""
        sizes = {f"sizes in exchange {number} ": each for number, each in enumerate(self._sizes[1:], 2)}
        passes = {f"passes in exchange {number} ": each.passes for number, each in enumerate(self._replies[:-1], 1)}
        return sizes | {prefix: each for prefix, each in passes.items() if each is not None}

    # The server's end.

    async def ask(
        self,
        link: Link,
        step: int,
        rows: torch.Tensor,
        cohort: np.ndarray,
        attached: Attached | None,
        take: TakeReports,
    ) -> Gathered:
        """Run all exchanges with a cohort, and return its updates. Their `seconds` are sums over the exchanges.

        Args:
            rows, attached: the first request (1, d), and the first message of each client.
        """
        clients, seconds, self.numbers = cohort, np.zeros(len(self._job.nodes)), {}
        for exchange in range(1, len(self._requests) + 1):
            if exchange > 1:
                with self._job.recorder.phase("communicate"):
                    rows, attached = rows[:, :0], self._server.later_request(exchange, clients)
            answers = await self._gather(link, step, exchange, rows, clients, attached)
            clients = answers.nodes
            if not len(clients):
                answers = Gathered.none(self._replies[-1])
                break
            seconds[clients] += answers.seconds
            answers = replace(answers, seconds=seconds[clients])
            if exchange < len(self._requests):
                self.numbers |= take(link, step, exchange, answers)
        lost = np.setdiff1d(cohort, clients)
        return replace(answers, missing=lost, dropped=lost)

    async def _gather(
        self, link: Link, step: int, exchange: int, rows: torch.Tensor, clients: np.ndarray, attached: Attached | None
    ) -> Gathered:
        """Return the answers of one exchange, without those that only say that a client is lost."""
        phase, star, index = self._job.recorder.phase, Exchange.complete(link.nodes, clients), exchange - 1
        with phase("communicate"):
            request = self._requests[index]
            await link.send(request, step, link.nodes, rows, star, attached=attached, answer_sizes=self._sizes[index])
        with phase("wait"):
            received = await link.gather(self._replies[index], step, star.back, len(clients))
        answers = received.of(int(link.nodes[0]))
        has_answered = answers.columns["samples"] > 0
        updates = int(has_answered.sum()) if exchange == len(self._requests) else 0
        link.traffic.add(rows=updates - len(answers.nodes))  # The link has counted every answer as an update.
        if not has_answered.all():  # A process that restarts at once leaves no other trace in the record.
            text = f"in round {step}, clients missed exchange {exchange} because their weights were lost with a process"
            self._job.recorder.set_caveats({EXCHANGE_MISSED: text})
        return answers.only(has_answered)

    # The clients' end.

    async def requests(self, link: Link, exchange: int, chunk_size: int) -> AsyncIterator[Request]:
        """Iterate over the requests of one exchange to a block. Each has the weights of its round."""
        async for request in link.requests(self._requests[exchange - 1], chunk_size):
            if exchange == 1:
                self._hold(request)
                whole: Request | None = request
            else:
                whole = self._with_weights(await self._without_lost(link, exchange, request))
            if whole is not None:
                self._messages.exchange = exchange
                yield whole
            if exchange == len(self._requests):
                for node in request.nodes.tolist():
                    self._first_requests.pop(node, None)
            del whole

    def _hold(self, request: Request) -> None:
        held = {node: first for node, first in self._first_requests.items() if first.step == request.step}
        self._first_requests = held | dict.fromkeys(request.nodes.tolist(), request)

    async def _without_lost(self, link: Link, exchange: int, request: Request) -> Request:
        """Answer with 0 samples for the clients whose weights another process has received, and return the others."""
        held = [node for node, first in self._first_requests.items() if first.step == request.step]
        lost = replace(request, nodes=np.setdiff1d(request.nodes, held))
        if count := len(lost.nodes):
            channel = self._replies[exchange - 1]
            columns = {name: np.zeros(count) for name in channel.columns} | {ATTACHED: attached_column([EMPTY] * count)}
            await link.send(
                channel, lost.step, lost.nodes, lost.row.new_zeros(count, channel.width), lost.back, columns
            )
        return replace(request, nodes=request.nodes[np.isin(request.nodes, held)])

    def _with_weights(self, request: Request) -> Request | None:
        """Return a later request as if the weights had been sent again; None if it has no clients."""
        if not len(request.nodes):
            return None
        sent, attached = self._server.sent, {}
        for node in request.nodes.tolist():
            first, message = self._first_requests[node], request.attached[node] if request.attached else EMPTY
            attached[node] = sent.joined(sent.weights(first.attached[node]), message) if first.attached else message
        return replace(request, row=first.row, attached=attached)

    def check_once(self, request: Request, train: Callable[[torch.Tensor, np.ndarray], torch.Tensor]) -> None:
        """Complete the self-check with this process's first client in a last exchange.

        Args:
            train: returns the updates of some clients (k,) from a model (d,), and changes nothing in the algorithm.
        """
        if not self._awaits_check or self._messages.is_report:
            return
        self._awaits_check, nodes, sent = False, request.nodes[:1], self._server.sent
        request = sent.opened(replace(request, nodes=nodes)) if sent.size else request
        theta = request.row.flatten()[: self._job.learner.size]
        with self._job.recorder.train_clock.paused():
            check_globals(self._job, int(nodes[0]), request.attached, lambda: train(theta, nodes))

    async def report(self, link: Link, exchange: int, request: Request, columns: dict[str, np.ndarray]) -> None:
        """Send the uploads among the columns of an answer, without its weights, loss and counts of local work."""
        channel, no_rows = self._replies[exchange - 1], request.row.new_empty(len(request.nodes), 0)
        columns = {name: columns[name] for name in (*channel.columns, ATTACHED)}
        with self._job.recorder.phase("communicate"):
            await link.send(channel, request.step, request.nodes, no_rows, request.back, columns)
