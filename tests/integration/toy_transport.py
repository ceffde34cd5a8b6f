"""A complete transport between processes that trust each other, over one pipe per pair."""

import asyncio
import io
import threading
from concurrent.futures import ThreadPoolExecutor
from multiprocessing.connection import Connection

import torch

from kuiper.link.transport import wire
from kuiper.link.transport.attendance import FAILED, LEFT
from kuiper.link.transport.inbox import Inbox
from kuiper.link.transport.network import Content, NetworkTransport


class PipeTransport(NetworkTransport):
    """Each message in a pipe is a frame, or the sender's farewell."""

    def __init__(self, inbox: Inbox, pipes: dict[int, Connection]) -> None:
        super().__init__(inbox, torch.device("cpu"))
        self._pipes = pipes
        self._writers = {rank: ThreadPoolExecutor(1) for rank in pipes}

    async def start(self) -> None:
        for rank in self._pipes:
            threading.Thread(target=self._read, args=(rank,), daemon=True).start()

    def post(self, rank: int, content: Content, keep: int | None) -> None:
        self._writers[rank].submit(self._pipes[rank].send_bytes, wire.encode(*content) + wire.byte_view(content.rows))

    async def close(self, failed: bool = False) -> None:
        self.inbox.shut()
        for rank, writer in self._writers.items():
            writer.submit(self._pipes[rank].send_bytes, (FAILED if failed else LEFT).encode())
            await asyncio.to_thread(writer.shutdown)

    def _read(self, rank: int) -> None:
        try:
            while (data := self._pipes[rank].recv_bytes()).startswith(wire.MAGIC):
                self._unpack(rank, io.BytesIO(data))
            self.inbox.gone(rank, data.decode())
        except (EOFError, OSError):
            self.inbox.gone(rank, "closed its pipe")

    def _unpack(self, rank: int, frame: io.BytesIO) -> None:
        header = wire.unpack(frame.read(wire.HEADER_BYTES))
        channel = self.inbox.channels[header.channel]
        nodes, columns = wire.decode_index(frame.read(wire.index_bytes(channel, header.nodes)), channel, header.nodes)
        if (views := self.inbox.buffers(rank, header, nodes, columns)) is not None:
            for view in views:
                frame.readinto(view)
            self.inbox.arrived(rank, header, nodes, columns)
