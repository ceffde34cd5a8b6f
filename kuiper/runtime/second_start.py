"""Begin a job again if it changes a frozen tensor to which the trial calls only gave its own values.

Such tensors are left out of the vectors that nodes exchange, and the length of those is fixed once a job is built.
The second start sends all of them, as releases before 0.9.0 did from the beginning.
"""

import logging
import shutil
import threading
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from kuiper.boundary.guard import FrozenChanged
from kuiper.errors import ungrouped
from kuiper.files.records import read_json
from kuiper.learner.saved import ABOUT, WEIGHTS
from kuiper.link.transport.mesh.peers import Mesh
from kuiper.record.atomic import write_json
from kuiper.runtime.run_data import RECORD

log = logging.getLogger(__name__)

_FILE = "second_start.json"
_OF_FIRST_START = ("metrics.jsonl", "training_perf", "degraded.json", "caveats.json", ABOUT, WEIGHTS)
_AGAIN = -20
"""Sent in place of a step by `Mesh.send_timing`, by a process that is ready to begin again."""


class SecondStart:
    """The part of one process. It discards the files of the first start when the second one begins.

    Attributes:
        sends_rewritten: True in the second start, and in all attempts after it.
        begins: True if this attempt is the second start itself, and so has nothing to resume.
        is_due: True once the first start has been given up.
        tensors: names of the tensors whose change calls for a second start.
        replace_process: starts the program anew, and does not return. Without it, the error reaches the caller.
    """

    def __init__(self, config: Mapping[str, Any], run_dir: Path, rank: int) -> None:
        self._folder = folder = run_dir / config["processes"][rank]["name"]
        record = read_json(folder / _FILE) if (folder / _FILE).exists() else {}
        self.sends_rewritten, self.begins, self.is_due = bool(record), bool(record.get("is_due")), False
        self.tensors: Collection[str] = ()
        self.replace_process: Callable[[], None] | None = None
        self._mesh: Mesh | None = None
        self._ready, self._lock = set[int](), threading.Lock()
        if self.begins:
            shutil.rmtree(folder / "checkpoint", ignore_errors=True)
            for path in [folder / name for name in _OF_FIRST_START] + ([] if rank else [run_dir / RECORD]):
                path.unlink(missing_ok=True)
            write_json(folder / _FILE, {"is_due": False})

    def attach(self, mesh: Mesh) -> None:
        """Agree with the other processes. Rank 0 begins again when all are ready, and they follow when it has gone."""
        if self.tensors:
            self._mesh = mesh
            self._on_other_timing, mesh.on_timing = mesh.on_timing, self._received
            self._on_other_end, mesh.on_end = mesh.on_end, self._peer_ended

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Give up the first start if a block fails because one of the `tensors` has changed."""
        try:
            yield
        except Exception as raised:
            error = ungrouped(raised)
            if isinstance(error, FrozenChanged) and error.tensor in self.tensors:
                log.warning(
                    "model: the frozen tensor %s has changed, so the job begins again and sends every frozen tensor "
                    "that your code writes to; to avoid both, list those that change under `running_buffers`",
                    error.tensor,
                )
                self._give_up()
            if self.is_due and self._mesh:
                self._note_ready(self._mesh.rank)
                threading.Event().wait()  # A thread of the mesh replaces this process.
            if self.is_due and self.replace_process:
                self.replace_process()
            raise

    def _give_up(self) -> None:
        with self._lock:
            if not self.is_due:
                write_json(self._folder / _FILE, {"is_due": True})
                self.is_due = True
                if self._mesh:
                    self._mesh.is_stopping = True
                    self._mesh.send_timing(_AGAIN, 0)

    def _note_ready(self, rank: int) -> None:
        assert self._mesh and self.replace_process
        with self._lock:
            self._ready.add(rank)
            if self._mesh.rank == 0 and self._ready >= self._mesh.alive:
                self.replace_process()

    def _received(self, rank: int, kind: int, value: int) -> None:
        if kind == _AGAIN:
            self._give_up()
            self._note_ready(rank)
        elif self._on_other_timing:
            self._on_other_timing(rank, kind, value)

    def _peer_ended(self, name: str, reason: str) -> None:
        if not self.is_due:
            return self._on_other_end(name, reason)
        assert self._mesh and self.replace_process
        if name == self._mesh.names[0]:
            self.replace_process()
        self._note_ready(self._mesh.names.index(name))
