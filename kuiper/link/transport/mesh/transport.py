"""The mesh transport: frames over authenticated TCP streams."""

import asyncio

import numpy as np
import torch

from kuiper.link.transport.mesh.peers import Mesh
from kuiper.link.transport.network import Content, NetworkTransport


class MeshTransport(NetworkTransport):
    """Send over a mesh, and receive from its inbox; see `NetworkTransport` for the other arguments."""

    def __init__(self, mesh: Mesh, device: torch.device, idle: bool = False) -> None:
        super().__init__(mesh.handler, device, idle)
        self.mesh = mesh
        self.attendance.on_reassign.append(self._update_blocks)
        self.attendance.on_readmit = mesh.settle

    def post(self, rank: int, content: Content, keep: int | None) -> None:
        self.mesh.post(rank, *content, keep)

    async def close(self, failed: bool = False) -> None:
        self.inbox.shut()
        await asyncio.to_thread(self.mesh.close, failed)

    def _update_blocks(self, moved: np.ndarray) -> None:
        """Let each peer name the nodes that it hosts now, and those that it has hosted: they may move back to it."""
        pairs = zip(self.mesh.blocks, self.attendance.blocks, strict=True)
        self.mesh.blocks = [np.union1d(*pair).astype(np.uint32) for pair in pairs]
