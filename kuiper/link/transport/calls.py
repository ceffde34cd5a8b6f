"""Calls that may block in a collective, made by a thread of their own."""

import queue
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

import torch

from kuiper.errors import JobFailed, KuiperError
from kuiper.link.transport.attendance import SEE_LOGS

_REASON_SECONDS = 2.0
"""How long a failed collective waits for the mesh to report which process is gone."""


class Calls(threading.Thread):
    """A queue of collective calls and the one thread that makes them, in order.

    A collective whose peer is gone may never return. Then `fail` gives every call its error; the blocked
    thread ends with the process.

    Args:
        device: of the process group's tensors. A new thread begins on GPU 0, so a GPU is made current in this one.
            None stands for the current GPU of the caller, if it uses one.

    Attributes:
        error: the reason why no call succeeds any more.
    """

    def __init__(self, device: torch.device | None = None) -> None:
        super().__init__(name="kuiper-collective", daemon=True)
        on_gpu = torch.cuda.is_initialized() if device is None else device.type == "cuda"
        self._gpu = device.index if on_gpu and device is not None else None
        if on_gpu and self._gpu is None:
            self._gpu = torch.cuda.current_device()
        self.error: KuiperError | None = None
        self._queue: queue.SimpleQueue[tuple[Callable[[], Any], Future[None]] | None] = queue.SimpleQueue()
        self._outstanding: set[Future[None]] = set()
        self._changed = threading.Condition()

    def submit(self, function: Callable[[], Any]) -> Future[None]:
        """Queue a call; its future is done when the device has finished it too."""
        future: Future[None] = Future()
        future.set_running_or_notify_cancel()  # a collective that others have begun cannot be cancelled
        with self._changed:
            if self.error is not None:
                future.set_exception(self.error)
                return future
            self._outstanding.add(future)
        self._queue.put((function, future))
        return future

    def fail(self, error: KuiperError) -> None:
        """Fail every call from now on, the outstanding ones too; the first error stays."""
        with self._changed:
            self.error = self.error or error
            outstanding, self._outstanding = self._outstanding, set()
            self._changed.notify_all()
        for future in outstanding:
            future.set_exception(self.error)

    def end(self) -> None:
        """End the thread after the calls that are queued."""
        self._queue.put(None)

    def run(self) -> None:
        while self.error is None and (call := self._queue.get()) is not None:
            function, future = call
            try:
                if self._gpu is not None:
                    torch.cuda.set_device(self._gpu)
                function()
                if self._gpu is not None:
                    torch.cuda.synchronize(self._gpu)  # NCCL returns before it has moved anything
            except Exception as error:  # of any kind: a coroutine waits for this call
                with self._changed:
                    self._changed.wait_for(lambda: self.error is not None, _REASON_SECONDS)
                self.fail(JobFailed(f"torch.distributed: {error}", SEE_LOGS))
                return
            with self._changed:
                done = future in self._outstanding
                self._outstanding.discard(future)
            if done:
                future.set_result(None)
