"""The local transport: all blocks are in one process, and rows are passed by reference."""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Iterable

from kuiper.link.channel import EDGE, Channel
from kuiper.link.gathered import Gathered, Request
from kuiper.link.transport.attendance import Attendance
from kuiper.link.transport.base import ANY, Message, Select, Transport


class Switchboard:
    """The pending requests by channel, and the pending rows by channel, step and receiver."""

    def __init__(self) -> None:
        self.requests: dict[int, asyncio.Queue[Request | None]] = defaultdict(asyncio.Queue)
        self.sent: dict[tuple[int, int, int], asyncio.Future[Gathered]] = defaultdict(asyncio.Future)
        self.closed = False


class LocalTransport(Transport):
    """The transport of a block that holds all nodes of one role."""

    in_process = True

    def __init__(self, rank: int, attendance: Attendance, switchboard: Switchboard) -> None:
        super().__init__(rank, attendance)
        self._board = switchboard

    async def send(self, message: Message, ranks: Iterable[int] | None = None) -> None:
        channel, step, nodes, rows, along, columns, _, attached, _ = message
        if channel.reply is not None:
            [asker] = nodes.tolist()  # a simulation serves one asker at a time
            self._board.requests[channel.number].put_nowait(Request(step, asker, along.receivers, rows[0], attached))
            return
        if channel.layout == EDGE:
            for receiver, senders, edges in along.by_receiver(nodes):
                own = {name: column[edges] for name, column in (columns or {}).items()}
                self._board.sent[channel.number, step, receiver].set_result(Gathered(senders, rows[edges], own))
        else:
            receiver = int(along.receivers[0]) if channel.to_one else ANY
            self._board.sent[channel.number, step, receiver].set_result(Gathered(nodes, rows, columns or {}))
        if not channel.among_equals:
            await asyncio.sleep(0)  # let its receivers take it now: peers do not run ahead of their observer

    async def receive(self, channel: Channel, step: int, receiver: int, select: Select) -> Gathered:
        gathered = await self._board.sent[channel.number, step, receiver]
        del self._board.sent[channel.number, step, receiver]
        return gathered

    async def requests(self, channel: Channel, chunk_size: int) -> AsyncIterator[Request]:
        queue = self._board.requests[channel.number]
        if not self._board.closed or not queue.empty():
            while (request := await queue.get()) is not None:
                yield request

    async def close(self, failed: bool = False) -> None:
        self._board.closed = True
        for queue in self._board.requests.values():
            queue.put_nowait(None)
