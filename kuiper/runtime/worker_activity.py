"""Reports from workers to the first server, which needs them to know when training stands still."""

import threading
import time

from kuiper.link.placement import Placement
from kuiper.link.transport.mesh.peers import Mesh
from kuiper.record.train_clock import TrainClock

_TRAINING, _WROTE = -2, -3
"""Sent in place of a step by `Mesh.send_timing`, with 1 or 0, and with the microseconds of a checkpoint."""


class WorkerActivity:
    """Sends the phases of a worker, or on rank 0 receives them. Create it before the mesh connects.

    Args:
        trains_ahead: True if workers do useful work while the server evaluates. Only then do they report training.
    """

    def __init__(self, mesh: Mesh, placement: Placement, clock: TrainClock, trains_ahead: bool) -> None:
        self._mesh, self._placement, self._clock, self._trains_ahead = mesh, placement, clock, trains_ahead
        self._on_other_timing, mesh.on_timing = mesh.on_timing, self._received
        self._training: set[int] = set()
        self._lock = threading.Lock()
        self._began = 0.0

    def phase(self, name: str, is_over: bool) -> None:
        """Report the beginning or the end of a worker's phase."""
        if name == "compute" and self._trains_ahead:
            self._mesh.send_timing(_TRAINING, not is_over)
        elif name == "checkpoint" and is_over:
            self._mesh.send_timing(_WROTE, round(1e6 * (time.monotonic() - self._began)))
        elif name == "checkpoint":
            self._began = time.monotonic()

    def _received(self, rank: int, kind: int, value: int) -> None:
        if kind == _WROTE:
            self._clock.add_write(self._placement.blocks[rank], value / 1e6)
        elif kind == _TRAINING:
            with self._lock:
                self._training = self._training | {rank} if value else self._training - {rank}
                self._clock.set_workers_train(bool(self._training & self._mesh.alive))
        elif self._on_other_timing:
            self._on_other_timing(rank, kind, value)
