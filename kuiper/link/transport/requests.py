"""The requests that reach a block of nodes, by the node that asks."""

import threading
from collections import deque
from dataclasses import dataclass, field

import numpy as np
import torch

from kuiper.errors import Cause, JobFailed, Unreachable
from kuiper.link.channel import Channel
from kuiper.link.gathered import Attached, Request
from kuiper.link.transport.attendance import Silence
from kuiper.link.transport.signal import Signal


@dataclass
class _Asker:
    """The rows of one node that asks: one that is worked on, those that are ready, and one that arrives.

    Only one is ready at a time, but on an asynchronous channel.
    """

    free: list[torch.Tensor] = field(default_factory=list)
    arriving: torch.Tensor | None = None
    ready: deque[Request] = field(default_factory=deque)
    working: torch.Tensor | None = None


class Requests:
    """The newest request of each asker to this block, in the order in which they came.

    Receiving threads write the row of a request, and the event loop takes it.
    """

    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self._lock = threading.Lock()
        self._askers: dict[int, _Asker] = {}
        """Those with a ready request are in order of arrival."""
        self._over = False
        self._reason: str | None = None
        self._signal = Signal()

    def buffer(self, asker: int) -> torch.Tensor:
        """Return memory (d,) for the row that arrives next from a node."""
        with self._lock:
            its = self._askers.setdefault(asker, _Asker())
            width, dtype = self._channel.wire_width, self._channel.wire_dtype
            its.arriving = its.free.pop() if its.free else torch.empty(width, dtype=dtype)
            return its.arriving

    def put(self, step: int, asker: int, nodes: np.ndarray, attached: Attached | None = None) -> None:
        """Complete the request whose row has arrived; it replaces one of the same asker that is ready.

        On an asynchronous channel it replaces none that names nodes, whose answers are waited for all the same, and
        none of a later step.
        """
        with self._lock:
            its = self._askers.pop(asker)
            last = its.ready[-1] if its.ready else None
            if last is not None and not (self._channel.asynchronous and (len(last.nodes) or last.step > step)):
                its.free.append(its.ready.pop().row)
            assert its.arriving is not None  # `buffer` comes before
            its.ready.append(Request(step, asker, nodes, its.arriving, attached))
            self._askers[asker] = its  # the last to come
        self._signal.set()

    def end(self, reason: str | None) -> None:
        """End the requests, once; a reason makes it a failure."""
        with self._lock:
            if self._over:  # other servers end because the first one has failed
                return
            self._over, self._reason = True, reason
            if self._channel.asynchronous:  # nobody waits for these answers any more
                for its in self._askers.values():
                    its.ready = deque(request for request in its.ready if not len(request.nodes))
        self._signal.set()

    def newer(self, asker: int) -> bool:
        """True if a request of a node has replaced the one that is worked on, or no more will come."""
        with self._lock:
            return self._over or (not self._channel.asynchronous and bool(self._askers[asker].ready))

    async def next(self) -> Request | None:
        """Wait for the request that came first; None after an orderly goodbye.

        Raises:
            JobFailed: who asks is gone without a goodbye.
            Unreachable: its host, or the network to it, is down.
        """
        while True:
            self._signal.clear()
            with self._lock:
                its = next((one for one in self._askers.values() if one.ready), None)
                if its is not None:
                    if its.working is not None:
                        its.free.append(its.working)
                    request = its.ready.popleft()
                    its.working = request.row
                    return request
                if self._over:
                    if self._reason is None:
                        return None
                    message = f"the server is gone: it {self._reason}"
                    if isinstance(self._reason, Silence):  # the next attempt may reach it again
                        raise Unreachable(message, "see that the link is mended").because(Cause.SERVER_GONE, ["ps"])
                    raise JobFailed(message, "look at the log of ps").because(Cause.SERVER_GONE, ["ps"])
            await self._signal.wait()
