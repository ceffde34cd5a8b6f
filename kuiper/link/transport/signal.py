"""A wake-up call from receiving threads to a coroutine."""

import asyncio
from contextlib import suppress
from math import inf


class Signal:
    """An event that any thread may set. The one coroutine that waits calls `clear` before it checks its condition."""

    _waiter: tuple[asyncio.AbstractEventLoop, asyncio.Event] | None = None

    def clear(self) -> None:
        self._waiter = asyncio.get_running_loop(), asyncio.Event()

    def set(self) -> None:
        if self._waiter is not None:
            loop, event = self._waiter
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(event.set)

    async def wait(self, until: float = inf) -> None:
        """Wait for `set`, or for a time on the monotonic clock."""
        assert self._waiter is not None
        with suppress(TimeoutError):
            async with asyncio.timeout_at(None if until == inf else until):
                await self._waiter[1].wait()
