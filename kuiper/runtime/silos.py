"""Both ends of the side connections of a job with `client_dataset`.

The model and the mesh depend on the clients' data, so the processes exchange their reports before they build either.
Later, rank 0 uses the same connections to have a model scored and to move the clients of a lost process. The others
answer between two operations of their role, so this works with every algorithm. It counts as no traffic.
"""

import asyncio
import logging
import socket
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from typing import Any

import torch

from kuiper.data.silos import Report, Silos
from kuiper.errors import HostError, JobFailed, KuiperError
from kuiper.learner import FlatModel
from kuiper.learner.client_scorer import ClientScorer
from kuiper.learner.server_attributes import with_sent_attributes
from kuiper.link.transport.attendance import SEE_LOGS, Attendance
from kuiper.link.transport.mesh import handshake, side
from kuiper.link.transport.mesh.acceptor import Acceptor
from kuiper.link.transport.mesh.peers import Mesh
from kuiper.runtime.pulse import Pulse

log = logging.getLogger(__name__)
Reports = dict[str, Report]
_POLL_SECONDS = 0.5


class _Caller:
    """Sends requests to one process in order, from a thread of its own."""

    def __init__(self, connection: socket.socket) -> None:
        self.connection, self._thread = connection, ThreadPoolExecutor(1)
        self.overdue: Future[Any] | None = None

    def call(self, message: Any, vector: torch.Tensor | None = None) -> Future[Any]:
        def exchange() -> Any:
            side.send(self.connection, message, vector)
            return side.receive(self.connection)[0]

        return self._thread.submit(exchange)


class Coordinator:
    """The end on rank 0.

    Args:
        plan: the processes of the resolved configuration.
        patience: seconds to wait for the answer to a request; None waits for as long as the process lives.
        pulse: of this process, which does not hang while it waits for an answer.
    """

    def __init__(self, plan: list[Mapping[str, Any]], patience: float | None, pulse: Pulse) -> None:
        self._plan, self._patience, self._pulse = plan, patience, pulse
        self._reported: dict[int, Reports] = {}
        self._shared: Reports | None = None
        self._callers: dict[int, _Caller] = {}
        self._refused: set[tuple[int, int]] = set()
        self._changed = threading.Condition()

    def collect(
        self,
        listener: socket.socket,
        handshaker: handshake.Handshaker,
        retry: int,
        timeout: float,
        ended: Callable[[int], str],
    ) -> Reports:
        """Return the reports of the processes that join within the timeout (seconds)."""

        def failed(hello: handshake.Hello, host: str, *connections: socket.socket) -> None:  # see `report_failure`
            self._reported.setdefault(hello.rank, {})
            for connection in connections:
                connection.close()

        acceptor = Acceptor(0, 0, retry, handshaker, failed, lambda rank: None)
        acceptor.on_side = self._admit
        acceptor.accept(listener.dup())
        deadline, others = time.monotonic() + timeout, range(1, len(self._plan))
        with self._changed:
            while time.monotonic() < deadline and not all(rank in self._reported or ended(rank) for rank in others):
                self._changed.wait(_POLL_SECONDS)
        acceptor.close()
        return {key: report for reports in list(self._reported.values()) for key, report in reports.items()}

    def share(self, reports: Reports) -> None:
        """Send the reports of all clients to the processes that have joined, and to those that join later."""
        with self._changed:
            self._shared = reports
            self._changed.notify_all()

    def attach(self, mesh: Mesh, silos: Silos) -> None:
        """Admit restarted processes through the mesh, and take over the scoring and moving of clients."""
        self._attendance: Attendance = mesh.handler.attendance
        mesh._acceptor.on_side, self._attendance._takes_over, silos.ask = self._admit, self._takes_over, self._scores

    def close(self) -> None:
        """Tell the other processes that no more requests follow."""
        for caller in list(self._callers.values()):
            handshake.shut(caller.connection)

    def _admit(self, rank: int, connection: socket.socket) -> None:
        try:
            reports = side.receive(connection)[0]
            own = {key: reports[key] for key in map(str, self._plan[rank]["nodes"]) if key in reports}
        except (OSError, ValueError, TypeError) as error:
            log.warning("%s did not report on its clients' data: %s", self._plan[rank]["name"], error)
            return connection.close()
        with self._changed:
            self._reported[rank] = own
            self._changed.notify_all()
            self._changed.wait_for(lambda: self._shared is not None)
            self._callers[rank] = caller = _Caller(connection)
            caller.call(self._shared)

    def _ask(self, requests: Mapping[int, Any], vector: torch.Tensor | None = None) -> dict[int, Any]:
        """Send requests by rank, and return the answers of the processes that are alive and in time."""
        calls, lost = {}, self._attendance.lost()  # a peer that has taken its last step still answers
        for rank, request in requests.items():
            with self._changed:
                caller = self._callers.get(rank)
            if caller and rank not in lost and (caller.overdue is None or caller.overdue.done()):
                calls[rank] = caller.overdue = caller.call(request, vector)
        with self._pulse.paused():
            done = wait(calls.values(), self._patience).done
        return {rank: call.result() for rank, call in calls.items() if call in done and not call.exception()}

    def _scores(
        self, theta: torch.Tensor, clients: list[int], fine_tuned: bool, attributes: Sequence[str] = ()
    ) -> dict[int, dict[str, Any]]:
        self._attendance.reassign()
        ranks = dict(zip(clients, self._attendance.rank_of[clients].tolist(), strict=True))
        common = {"fine_tuned": fine_tuned, "attributes": attributes}
        requests: dict[int, Any] = {rank: {"score": [], **common} for rank in ranks.values()}
        for client, rank in ranks.items():
            requests[rank]["score"].append(client)
        answers = self._ask(requests, theta.detach().to("cpu", copy=True))
        scores = {client: answers[rank][str(client)] for client, rank in ranks.items() if rank in answers}
        if missing := [client for client in clients if client not in scores]:
            log.warning("scores leave out %d clients that did not answer, from client %d on", len(missing), missing[0])
        if not scores and not (fine_tuned and len(clients) == 1):
            raise JobFailed("no client is left to score the model on its data", SEE_LOGS)
        return scores

    def _takes_over(self, rank: int, client: int) -> bool:
        if (rank, client) not in self._refused:
            if self._ask({rank: {"host": client}}).get(rank) is True:
                return True
            log.warning("client %d cannot move to %s, which does not have its data", client, self._plan[rank]["name"])
            self._refused.add((rank, client))
        return False


class Member:
    """The end on every other process."""

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection

    def exchange(self, own: Reports) -> Reports:
        """Send the reports of this process's clients, and wait for those of all."""
        try:
            side.send(self._connection, own)
            reports: Reports = side.receive(self._connection)[0]
        except OSError as error:
            raise HostError("ps has ended before all clients had reported on their data", SEE_LOGS) from error
        return reports

    async def serve(self, silos: Silos, scorer: ClientScorer, model: FlatModel) -> None:
        """Answer requests until rank 0 closes the connection."""
        answer: Any = None
        try:
            while True:
                try:
                    await asyncio.to_thread(side.send, self._connection, answer)
                    request, theta = await asyncio.to_thread(side.receive, self._connection, model.size)
                except OSError:
                    return
                moves = "host" in request
                answer = _hosts(silos, request["host"]) if moves else _scores(scorer, model, theta, request)
        finally:
            self.close()

    def close(self) -> None:
        """End `serve`."""
        handshake.shut(self._connection)


def _hosts(silos: Silos, client: int) -> bool:
    try:
        silos.host(client)
    except KuiperError as error:
        log.warning("client %d cannot move to this process: %s", client, error.message)
    return client in silos.hosted


def _scores(scorer: ClientScorer, model: FlatModel, theta: torch.Tensor, request: Mapping[str, Any]) -> Any:
    """Score a model, and restore the module's weights: a role may be in the middle of a step with them."""
    kept = model.theta.clone()
    with with_sent_attributes(model, request["attributes"]):
        scores = scorer.answer(theta.to(kept.device), request["score"], request["fine_tuned"])
    with torch.no_grad():
        model.theta.copy_(kept)
    model.refresh()
    return scores
