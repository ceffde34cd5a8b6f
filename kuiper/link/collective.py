"""The collective link: torch.distributed moves the rows, and the mesh announces them.

It is for synchronous algorithms that wait for every row, between processes that trust each other: rows
are neither encrypted nor authenticated. A frame of the mesh announces each block of rows, with its step,
nodes and columns but without a row, so a collective begins only when all processes are ready for it.
The mesh stays open and reports at once which process is gone. That ends the job: a process group cannot
be repaired.
"""

from __future__ import annotations

import asyncio
import logging
import os
import socket
import threading
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from functools import partial
from typing import Any

import numpy as np
import torch
import torch.distributed as dist

from kuiper.aggregation.sums import finite_rows, ordered_sum
from kuiper.attacks.adversary import Adversary
from kuiper.errors import KuiperError, ProtocolError, QuorumLost
from kuiper.link.base import AsReceived
from kuiper.link.calls import REMEDY, Calls
from kuiper.link.channel import SHARED, Channel
from kuiper.link.gathered import Received, Request
from kuiper.link.mesh.peers import LEFT
from kuiper.link.mesh.wire import Header, byte_view
from kuiper.link.placement import Placement
from kuiper.link.remote import Notify, RemoteLink
from kuiper.link.sent_rows import Content
from kuiper.roles import SERVER, WORKER
from kuiper.topology import Exchange

log = logging.getLogger(__name__)

RENDEZVOUS = Channel("rendezvous", 302, 1, None, None, layout=SHARED, dtype=torch.int64, charged=False)
"""Process 0 tells the others the port of torch.distributed's store."""
_STALLED = timedelta(minutes=10)
"""A transfer without progress for so long fails the job."""
_DRAIN_SECONDS = 5.0
"""How long rows that a process sent before its goodbye may take to arrive."""
_LOOPBACK = "127.0.0.1"


def announcements(channels: Sequence[Channel]) -> tuple[Channel, ...]:
    """Return the channels of the mesh beside the collectives: charged ones without their rows, the others whole."""
    return (*(_announcement(c) if c.charged else c for c in channels), RENDEZVOUS)


def _announcement(channel: Channel) -> Channel:
    return replace(channel, width=0, reply=None if channel.reply is None else _announcement(channel.reply))


def backend(processes: Sequence[Mapping[str, Any]]) -> str:
    """Return "nccl" where each of the processes (`host`, `device`) has a GPU to itself, else "gloo"."""
    locations = {(process["host"], process["device"]) for process in processes}
    alone = len(locations) == len(processes) and all(device.startswith("cuda") for _, device in locations)
    return "nccl" if alone else "gloo"


class CollectiveLink(RemoteLink):
    """Broadcast, gather and all-reduce by torch.distributed; see `RemoteLink` for the rest.

    A model that asks for answers is a broadcast. `gather` receives the block of each process straight into one
    matrix, with the same bits as over the mesh. `reduce` sums a block in float64, and the blocks in the dtype that
    travels and in the order of the backend: equal to the mesh up to rounding, with the same bits at every process. The
    channels of the observer of a peer-to-peer job stay on the mesh.

    Args:
        channels: of the mesh, from `announcements`.
        processes: of the job by rank, each with `host` and `device`. A process that only observes is not in the group.
    """

    def __init__(
        self,
        rank: int,
        placement: Placement,
        channels: Sequence[Channel],
        adversary: Adversary,
        notify: Notify,
        device: torch.device,
        *,
        processes: Sequence[Mapping[str, Any]],
    ) -> None:
        super().__init__(rank, placement, channels, adversary, notify, device)
        self._members = placement.ranks(SERVER, WORKER)
        self._processes = processes
        self._backend = backend([processes[rank] for rank in self._members])
        if device.type == "cuda" and self._backend != "nccl":
            log.warning(
                "rows go through the CPU (gloo): NCCL needs a GPU for each process; name them in ps_ip and worker_ips"
            )
        self._memory = device if self._backend == "nccl" else torch.device("cpu")
        self._calls = Calls()
        self._port = torch.zeros(1, dtype=torch.int64)
        self._port_known = threading.Event()
        self._store: dist.Store | None = None
        self._due = 0
        self._model: torch.Tensor | None = None
        self._rows: torch.Tensor | None = None

    # -- called by the mesh, in a peer's receiving thread -----------------------------------

    def buffers(
        self, sender: int, header: Header, nodes: np.ndarray, columns: np.ndarray | None
    ) -> list[memoryview] | None:
        if header.channel != RENDEZVOUS.number:
            return super().buffers(sender, header, nodes, columns)
        if sender or self._port_known.is_set():
            raise ProtocolError(f"channel {RENDEZVOUS.name}: rank {sender} sent what process 0 sends once")
        return [byte_view(self._port)]

    def arrived(self, sender: int, header: Header, nodes: np.ndarray, columns: np.ndarray | None) -> None:
        if header.channel == RENDEZVOUS.number:
            self._port_known.set()
        else:
            super().arrived(sender, header, nodes, columns)

    def gone(self, rank: int, reason: str) -> None:
        error = QuorumLost(
            f"rank {rank} (nodes {self._blocks[rank].tolist()}) is gone: {reason}; "
            "`transport: collective` needs every process",
            f"{REMEDY}; `transport: mesh` survives losses",
        )
        if reason == LEFT:  # at the end of a job the others may still be receiving its last rows
            timer = threading.Timer(_DRAIN_SECONDS, self._calls.fail, (error,))
            timer.daemon = True
            timer.start()
        else:
            self._calls.fail(error)
        super().gone(rank, reason)

    def connected(self, nodes: np.ndarray) -> np.ndarray:
        if self._calls.error is not None:
            raise self._calls.error
        return super().connected(nodes)

    # -- the link ---------------------------------------------------------------------------

    def start(self) -> None:
        """Form the process group, at a store that process 0 opens, and begin the clock.

        Raises:
            JobFailed: a process is gone, or the group cannot form.
        """
        self._calls.start()
        self._calls.submit(self._form).result()
        super().start()

    def _form(self) -> None:
        local = all(process["host"] == "localhost" for process in self._processes)
        if local:
            loopback = next((name for _, name in socket.if_nameindex() if name.startswith("lo")), None)
            if loopback is not None:
                os.environ.setdefault("GLOO_SOCKET_IFNAME", loopback)
        host = _LOOPBACK if local else self._processes[0]["host"]
        if self._rank == 0:
            both = not local and socket.has_dualstack_ipv6()
            listener = socket.create_server(
                (_LOOPBACK if local else "", 0), dualstack_ipv6=both, family=socket.AF_INET6 if both else socket.AF_INET
            )
            self._port[0] = listener.getsockname()[1]
            self._store = dist.TCPStore(
                host, int(self._port), is_master=True, wait_for_workers=False, master_listen_fd=listener.detach()
            )
            for rank in range(1, len(self._blocks)):
                self.mesh.post(
                    rank, RENDEZVOUS, 0, self._blocks[rank].astype(np.uint32), self._port, other=int(self.nodes[0])
                )
        else:
            self._port_known.wait()
            self._store = dist.TCPStore(host, int(self._port), is_master=False)
        if self._rank in self._members:
            dist.init_process_group(
                self._backend,
                store=self._store,
                timeout=_STALLED,
                rank=self._members.index(self._rank),
                world_size=len(self._members),
            )

    async def requests(self, channel: Channel, chunk_size: int) -> AsyncIterator[Request]:
        """Iterate over requests; the cohort is the whole block, whose rows travel together."""
        if self._model is None:
            self._model = torch.empty(channel.width, dtype=channel.dtype, device=self._memory)
        while (request := await self._requests[channel.number].next()) is not None:
            await self._collect(partial(dist.broadcast, self._model, 0))
            self.traffic.add(bytes_in=channel.row_bytes)
            yield replace(request, row=self._model.to(self._device))

    async def send(
        self,
        channel: Channel,
        step: int,
        nodes: np.ndarray,
        rows: torch.Tensor,
        along: Exchange,
        columns: dict[str, np.ndarray] | None = None,
        keep: int | None = None,
    ) -> AsReceived:
        if not channel.charged:
            return await super().send(channel, step, nodes, rows, along, columns, keep)
        announced = self._channels[channel.number]
        if channel.reply is not None:
            self._due = len(along.receivers)
            await super().send(announced, step, nodes, rows[:, :0], along)
            self.traffic.add(bytes_out=channel.row_bytes * (len(self._blocks) - 1))
            await self._collect(partial(dist.broadcast, self._ready(rows[0]), 0))
            return lambda: rows
        rows = self._ready(self._adversary.leaving(nodes, rows, step).to(channel.dtype))
        table = np.stack([columns[name] for name in channel.columns], axis=1) if columns else None
        self._post(0, announced, step, Content(nodes, rows[:, :0], table, int(along.receivers[0])))
        self.traffic.add(bytes_out=rows.nbytes)
        self._calls.submit(partial(_transfer, [dist.P2POp(dist.isend, rows, 0)]))
        # Not waited for, as on the mesh: the next call comes after it, and fails if it does.
        return partial(rows.to, self._device, torch.float32)

    async def gather(
        self,
        channel: Channel,
        step: int,
        along: Exchange,
        quorum: int | None = None,
        deadline: float | None = None,
        minimum: int = 1,
    ) -> Received:
        """Wait for the rows of all nodes that were asked; `quorum` and `deadline` are None.

        The rows are valid until the next gather.
        """
        if not channel.charged:
            return await super().gather(channel, step, along, quorum, deadline, minimum)
        [server] = self.nodes.tolist()
        announced, _ = await self._mailboxes[channel.number, server].gather(step, None, None, self._due)
        if self._rows is None:
            self._rows = torch.empty(self._due, channel.width, dtype=channel.dtype, device=self._memory)
        await self._collect(
            partial(
                _transfer,
                [
                    dist.P2POp(dist.irecv, self._rows[self._blocks[rank][0] : self._blocks[rank][-1] + 1], rank)
                    for rank in self._placement.ranks(WORKER)
                ],
            )
        )
        self.traffic.add(bytes_in=self._rows.nbytes, rows=self._due)
        rows = self._rows.to(self._device, torch.float32)
        attacked = self._adversary.arriving(server, announced.nodes, rows, step, shared=False)
        got = replace(announced, rows=attacked)
        return Received(got, along, apart={server: got})

    async def reduce(
        self, step: int, nodes: np.ndarray, rows: torch.Tensor, dtype: torch.dtype, finite: bool = False
    ) -> torch.Tensor:
        rows = self._adversary.leaving(nodes, rows, step).to(dtype)
        chosen, total = None, len(self._placement.nodes_of(WORKER))
        if finite:
            chosen = finite_rows(rows)
            count = self._ready(torch.tensor([len(chosen)]))
            await self._collect(partial(dist.all_reduce, count))
            total = int(count)
        share = self._ready(ordered_sum(rows, chosen=chosen).div_(total).to(dtype))
        await self._collect(partial(dist.all_reduce, share))
        moved = 2 * (len(self._members) - 1) * share.nbytes // len(self._members)  # a ring's
        self.traffic.add(bytes_in=moved, bytes_out=moved, rows=len(nodes))
        return share.to(self._device, torch.float32)

    async def close(self, failed: bool = False) -> None:
        if dist.is_initialized():
            with suppress(KuiperError):  # the failure has been reported
                await self._collect(dist.destroy_process_group)
        self._calls.end()
        await super().close(failed)

    def _ready(self, tensor: torch.Tensor) -> torch.Tensor:
        """Return the tensor in memory that the backend can send from."""
        return tensor.to(self._memory).contiguous()

    async def _collect(self, function: Callable[[], Any]) -> None:
        await asyncio.wrap_future(self._calls.submit(function))


def _transfer(operations: list[dist.P2POp]) -> None:
    """Send or receive as one batch, so that NCCL uses the communicator of the group at both ends."""
    for work in dist.batch_isend_irecv(operations):
        work.wait()
