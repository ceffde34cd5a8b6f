"""The unit of work of a pool, and the interface through which the learner hands out such work."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import Any, NamedTuple

from torch import Tensor

from kuiper._base.memory.buffers import empty


class Task(NamedTuple):
    """A call that does not depend on the other tasks of its list.

    Attributes:
        call: a partial of one of kuiper's functions. It writes only to tensors from `Runner.writable`.
        nodes: those whose state and messages it uses.
        size: its expected time, relative to other tasks of its kind.
        reads_module: True if it uses the weights that the module has now, and so must leave them unchanged.
        is_silent: True if it must not print, because one process would call the user's code less often.
    """

    call: Callable[[], Any]
    nodes: Sequence[int] = ()
    size: float = 1.0
    reads_module: bool = False
    is_silent: bool = False


class Runner:
    """Computes tasks in this process, in order. A `Pool` computes them in several.

    Each `kind` names tasks that take about the same time per unit of size, for example "gradients".
    """

    def width(self) -> int:
        """Return the number of tasks that could run at once."""
        return 1

    def split(self, kind: str, count: int, size: float = 1.0, unit: int = 1) -> list[slice]:
        """Divide `count` items of one size into tasks that begin at multiples of `unit`; into one if more don't pay."""
        return [slice(0, count)]

    def map(self, kind: str, tasks: Iterable[Task]) -> Iterator[Any]:
        """Iterate over the results of tasks. Of an iterator, only a few tasks are taken at a time."""
        return (task.call() for task in tasks)

    def attempt(self, kind: str, tasks: list[Task]) -> list[Any] | None:
        """Compute tasks in workers. After None they have had no effect, and the caller does the work in `timing`."""
        return None

    def timing(self, kind: str, size: float) -> AbstractContextManager[None]:
        """Return a context for work that was not split, whose time tells whether splitting would pay."""
        return nullcontext()

    def empty(self, shape: Sequence[int], like: Tensor) -> Tensor:
        """Return an uninitialized tensor, which may be `writable` already."""
        return empty(shape, like)

    def writable(self, like: Tensor) -> Tensor:
        """Return the tensor itself if tasks can write to it, or else an uninitialized one of its shape."""
        return like

    def shares(self, tensor: Tensor) -> bool:
        """Return True if workers are running, and can read a tensor without a copy."""
        return False
