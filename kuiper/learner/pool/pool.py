"""A runner that gives tasks to forked workers whenever that is safe and faster."""

import logging
import math
import os
import sys
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from itertools import islice
from time import perf_counter
from typing import Any, Protocol

from torch import Tensor

from kuiper.boundary.watch import Watch
from kuiper.learner.pool.codec import Codec
from kuiper.learner.pool.memory import SharedMemory
from kuiper.learner.pool.output import write
from kuiper.learner.pool.pace import SHORTEST_CALL, SHORTEST_TASK, Pace, chunks
from kuiper.learner.pool.tasks import Runner, Task
from kuiper.learner.pool.workers import Answer, NeedsOneProcess, Workers

log = logging.getLogger(__name__)

WARM_UP_SECONDS = 0.5
"""Work that could be shared, after which an automatic pool starts its workers."""
_GROWTH = 4
_TASKS_AHEAD = 8
"""Tasks per process that are taken from an iterator at once."""


class Context(Protocol):
    """Everything that tasks use besides their arguments.

    Attributes:
        inherited, inherited_types: see `Codec`.
    """

    inherited: Sequence[Any]
    inherited_types: tuple[type, ...]

    def watch(self) -> Watch:
        """Take a snapshot of the objects that neither tasks nor the parent may change unnoticed."""

    def pack(self, task: Task) -> Any:
        """Return the current values of all else that a task reads."""

    def run(self, task: Task, packed: Any) -> tuple[Any, Any]:
        """In a worker, compute a task with these values. Return its result, and the values that it has changed."""

    def commit(self, changes: Sequence[Any]) -> None:
        """In the parent, take over the changes of a call's tasks, in order."""


class Pool(Runner):
    """Computes tasks with the results, effects and errors that they have in one process.

    Nothing that workers have done takes effect until all tasks of a call have succeeded. If a task raises, changes one
    of the user's objects or would act on the outside, the workers are ended, and this process computes the call.
    Workers are forked again after that, and whenever this process has changed such an object itself.

    Args:
        processes: returns how many workers may be busy now, given the `peak_bytes` and `inherited_bytes` of `Workers`.
        is_forced: True to use workers whether or not that is faster.
        announce: tells the user how many processes compute, or why only one does.
    """

    def __init__(
        self, context: Context, processes: Callable[..., int], is_forced: bool, announce: Callable[[str], None]
    ) -> None:
        self._context, self._processes, self._is_forced, self._announce = context, processes, is_forced, announce
        self._memory, self._pid = SharedMemory(), os.getpid()
        self._codec = Codec(self._memory, context.inherited, context.inherited_types)
        self._workers = Workers(self._compute, [self._memory.descriptor])
        self._paces: defaultdict[str, Pace] = defaultdict(Pace)
        self._watch, self._inherited = context.watch(), len(self._codec.inherited)
        self._most, self._warm_up = sys.maxsize, 0.0 if is_forced else WARM_UP_SECONDS
        self._obstacle, self._said = "", set[str]()
        self._user_keeps_rows = False

    def width(self) -> int:
        if self._most > 1 and os.getpid() == self._pid:
            with self._falling_back():
                return min(self._most, self._processes(self._workers.peak_bytes, self._workers.inherited_bytes))
        return 1

    def split(self, kind: str, count: int, size: float = 1.0, unit: int = 1) -> list[slice]:
        pace = self._paces[kind]
        if count <= unit or not pace.is_due(count * size, self._is_forced) or (width := self.width()) < 2:
            return [slice(0, count)]
        smallest = math.ceil(SHORTEST_TASK / (pace.seconds * size * unit)) if pace.seconds else 1
        parts = chunks(-(-count // unit), width, smallest)
        return [slice(start * unit, min(end * unit, count)) for start, end in parts]

    def map(self, kind: str, tasks: Iterable[Task]) -> Iterator[Any]:
        if isinstance(tasks, list):
            yield from self._call(kind, tasks)
            return
        tasks = iter(tasks)
        while some := list(islice(tasks, _TASKS_AHEAD * width if (width := self.width()) > 1 else 1)):
            yield from self._call(kind, some)

    def attempt(self, kind: str, tasks: list[Task]) -> list[Any] | None:
        if (seconds := self._paces[kind].seconds) is None:
            return None
        self._warm_up -= seconds * sum(task.size for task in tasks)
        return None if self._warm_up > 0 else self._try_workers(kind, tasks)

    @contextmanager
    def timing(self, kind: str, size: float) -> Iterator[None]:
        began = perf_counter()
        yield
        self._paces[kind].note_alone(max(size, 1), perf_counter() - began)

    def empty(self, shape: Sequence[int], like: Tensor) -> Tensor:
        if self._shares_rows:
            with self._falling_back():
                return self._memory.empty(shape, like.dtype)
        return super().empty(shape, like)

    def writable(self, like: Tensor) -> Tensor:
        if self._memory.offset_of(like) is None:
            with self._falling_back():
                return self._memory.empty(like.shape, like.dtype)
        return like

    def shares(self, tensor: Tensor) -> bool:
        return self._shares_rows and self._memory.offset_of(tensor) is not None

    def close(self, limit: str = "") -> str:
        """End the workers. If the user has been told nothing yet, return what kept them from helping, or "".

        Args:
            limit: why `processes` has returned 1, if it has.
        """
        self._workers.close()
        self._memory.close()
        return "" if self._said else self._obstacle or limit or "the steps are too short to gain from more"

    @contextmanager
    def _falling_back(self) -> Iterator[None]:
        """After a system error in the block, skip the rest of it, and compute all later tasks in this process."""
        try:
            yield
        except OSError as error:
            self._most = 1
            self._say("system", f"the simulation runs in one process, because {system_failure(error)}")

    @property
    def _shares_rows(self) -> bool:
        return bool(self._workers) and self._most > 1 and not self._user_keeps_rows and os.getpid() == self._pid

    def _call(self, kind: str, tasks: list[Task]) -> list[Any]:
        pace, size, results = self._paces[kind], sum(task.size for task in tasks), []
        if len(tasks) > 1 and pace.is_due(size, self._is_forced) and self.width() > 1:
            while tasks and not self._is_forced and (pace.seconds is None or self._warm_up > 0):
                with self.timing(kind, tasks[0].size):
                    results.append(tasks[0].call())
                if pace.seconds and pace.seconds * size >= SHORTEST_CALL:
                    self._warm_up -= pace.seconds * tasks[0].size
                tasks = tasks[1:]
            if len(tasks) > 1 and pace.is_due(size, self._is_forced) and (rest := self._try_workers(kind, tasks)):
                return results + rest
        if tasks:
            with self.timing(kind, sum(task.size for task in tasks)):
                results += [task.call() for task in tasks]
        return results

    def _try_workers(self, kind: str, tasks: list[Task]) -> list[Any] | None:
        try:
            return self._in_workers(pace := self._paces[kind], tasks)
        except NeedsOneProcess as reason:
            pace.note_failure()
            self._obstacle = str(reason)
            if pace.failures > 2:
                self._say(kind, f"one process computes the {kind}, because {reason}")
        return None

    def _in_workers(self, pace: Pace, tasks: list[Task]) -> list[Any]:
        began, lost, shared = perf_counter(), self._workers.lost, dict[Any, Tensor]()
        order = sorted(range(len(tasks)), key=lambda index: -tasks[index].size)
        packed = [(tasks[index], self._context.pack(tasks[index])) for index in order]

        def encoded() -> Iterator[bytes]:
            try:
                yield from (self._codec.dumps(each, shared) for each in packed)
            except Exception as error:
                raise NeedsOneProcess(str(error)) from error
            if self._workers and (self._watch.changed() or self._inherited != len(self._codec.inherited)):
                self._workers.close()

        try:
            is_ready = min(len(tasks), self.width()) <= min(len(self._workers), pace.stage)
            early = self._workers.run(encoded(), self.width) if is_ready else []
            answers = dict(zip(order, early or self._run_in_stages(pace, list(encoded())), strict=True))
            self._workers.close(keep=self.width())
        except BaseException as error:
            self._workers.close()
            if isinstance(error, OSError):
                raise NeedsOneProcess(system_failure(error)) from error
            raise
        finally:
            if self._workers.lost > lost:
                self._most = max(1, self.width() - self._workers.lost + lost)
                log.warning("pool: a process was killed, perhaps for lack of memory; continuing with %d", self._most)
        if any(answer.printed and tasks[index].is_silent for index, answer in answers.items()):
            raise NeedsOneProcess("the model would print for each of them")
        results, changes = zip(*(self._codec.loads(answers[index].result) for index in sorted(order)), strict=True)
        self._context.commit(changes)
        write([each for index in sorted(order) for each in answers[index].printed])
        size, computing = sum(task.size for task in tasks), sum(answer.seconds for answer in answers.values())
        pace.note_pooled(size, perf_counter() - began, computing, self._is_forced)
        self._say("", f"up to {max(2, self.width())} processes compute the nodes in parallel; `pool: null` uses one")
        return list(results)

    def _run_in_stages(self, pace: Pace, tasks: list[bytes]) -> list[Answer]:
        """Give a new kind of task to a few workers first. Their memory decides how many more can follow."""
        self._prepare_fork()
        answers: list[Answer] = []
        while left := tasks[len(answers) :]:
            count = min(len(left), self.width())
            if count > pace.stage and not self._is_forced:
                count, left = pace.stage, left[: pace.stage]
            self._workers.grow(count, self._watch.threaded)
            answers += self._workers.run(left, self.width)
            self._workers.close(keep=self.width())
            pace.stage = max(pace.stage, _GROWTH * count)
        return answers

    def _prepare_fork(self) -> None:
        """Take a snapshot of the objects that the first workers will inherit."""
        if not self._workers and not self._watch.is_too_large:
            self._watch, self._inherited = self._context.watch(), len(self._codec.inherited)
            for address, name in self._watch.addresses.items():
                if self._memory.offset_of(address) is not None:  # A worker's change to it could not be discarded.
                    self._user_keeps_rows = True
                    raise NeedsOneProcess(f"{name} keeps an update that is in shared memory")
        if self._watch.obstacle:
            raise NeedsOneProcess(self._watch.obstacle)

    def _compute(self, encoded: bytes) -> bytes:
        computed = self._context.run(*self._codec.loads(encoded))
        if name := self._watch.changed():
            raise NeedsOneProcess(f"a step changes {name}")
        return self._codec.dumps(computed)

    def _say(self, subject: str, text: str) -> None:
        if subject not in self._said:
            self._said.add(subject)
            self._announce(text)


def system_failure(error: OSError) -> str:
    """Return the reason for using one process after a system error."""
    return f"a system call has failed ({error})"
