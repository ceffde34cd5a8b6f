"""The time that this process spends reading batches. The recorder shows it as the phase `read`."""

from collections.abc import Iterable, Iterator
from time import perf_counter


class Stopwatch:
    """Adds up the wall time of `with` blocks, which must not be nested."""

    seconds = _began = 0.0

    def __enter__(self) -> None:
        self._began = perf_counter()

    def __exit__(self, *_: object) -> None:
        self.seconds += perf_counter() - self._began

    def timed[Item](self, items: Iterable[Item]) -> Iterator[Item]:
        """Iterate, and add the time that it takes to produce each item."""
        began = perf_counter()
        for item in items:
            self.seconds += perf_counter() - began
            yield item
            began = perf_counter()


READING = Stopwatch()
