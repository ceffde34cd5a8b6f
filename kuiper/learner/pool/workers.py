"""Forked processes that each compute one task at a time."""

import ctypes
import os
import pickle
import signal
import sys
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from multiprocessing.connection import Connection, Pipe, wait
from pathlib import Path
from time import perf_counter, process_time
from typing import Any, NamedTuple, NoReturn

from kuiper.agent.survey import memory_sizes
from kuiper.learner.pool.isolation import Isolation
from kuiper.learner.pool.output import Output

STALL_SECONDS = 30.0
"""Workers that use no CPU for so long are taken to wait for a thread or a lock that the fork has left behind."""
_OMP_PAUSE_HARD = 2
_MEASURING = 0.01
"""The fraction of its CPU time in which a worker measures its memory."""


class NeedsOneProcess(Exception):
    """Tasks may give another result in workers. The message is the reason, and continues the word "because"."""


class Answer(NamedTuple):
    """A task's encoded result, its output, its time, and the result of `_memory` in its worker."""

    result: bytes
    printed: Output
    seconds: float
    memory: tuple[int, int]


class Workers:
    """Copies of this process as it is when they are added.

    Args:
        compute: turns an encoded task into an encoded result, in a worker.
        kept: the file descriptors that workers use.

    Attributes:
        lost: the number of workers that have died.
        peak_bytes: the most private memory that any worker has needed.
        inherited_bytes: the memory that each worker still shares with this process, by pid.
    """

    def __init__(self, compute: Callable[[bytes], bytes], kept: Sequence[int]) -> None:
        self._compute, self._kept = compute, kept
        self._pids: dict[Connection, int] = {}
        self.lost = self.peak_bytes = 0
        self.inherited_bytes: dict[int, int] = {}

    def __len__(self) -> int:
        return len(self._pids)

    def grow(self, count: int, threaded: Sequence[Any]) -> None:
        """Fork workers until there are `count`. See `Watch` for `threaded`.

        Raises:
            OSError: the system refuses another process.
        """
        while len(self._pids) < count:
            sys.stdout.flush()
            sys.stderr.flush()
            with suppress(AttributeError):  # A fork would wait for the OpenMP threads of its parent.
                ctypes.CDLL(None).omp_pause_resource_all(_OMP_PAUSE_HARD)
            (here, there), parent = Pipe(), os.getpid()
            with there:
                if not (pid := os.fork()):
                    self._serve(there, parent, threaded)
            self._pids[here], self.inherited_bytes[pid] = pid, sys.maxsize

    def run(self, coming: Iterable[bytes], at_once: Callable[[], int]) -> list[Answer]:
        """Give each task to the next free worker. The task of a worker that dies goes to another.

        Args:
            coming: the first tasks begin while the others are taken from it. If it ends the workers, the result is [].
            at_once: returns how many workers may be busy now.

        Raises:
            NeedsOneProcess: a worker has refused a task, or none is left.
        """
        tasks, answers, busy = list[bytes](), dict[int, Answer](), dict[Connection, int]()

        def send(link: Connection, index: int) -> None:
            busy[link] = index
            with suppress(OSError):  # Its death is noticed below.
                link.send_bytes(tasks[index])

        idle = list(self._pids)[: at_once()]
        for index, task in enumerate(coming):
            tasks.append(task)
            if index < len(idle):
                send(idle[index], index)
        if not self._pids:
            return []
        waiting, used = deque(range(len(busy), len(tasks))), None
        while waiting or busy:
            idle = [link for link in self._pids if link not in busy]
            for link in idle[: min(len(waiting), max(0, at_once() - len(busy)))]:
                send(link, waiting.popleft())
            if not busy:
                raise NeedsOneProcess("the other processes have died")
            ready = wait(list(busy), STALL_SECONDS)
            before, used = used, None if ready else self._cpu_times()
            if not ready and used == before:
                raise NeedsOneProcess("the other processes have stopped making progress")
            for link in [link for link in busy if link in ready]:
                try:
                    answer = pickle.loads(link.recv_bytes())
                except EOFError, OSError:
                    waiting.appendleft(busy.pop(link))
                    self._end(link)
                    self.lost += 1
                    continue
                if isinstance(answer, str):
                    raise NeedsOneProcess(answer)
                answers[busy.pop(link)] = answer
                peak, self.inherited_bytes[self._pids[link]] = answer.memory
                self.peak_bytes = max(self.peak_bytes, peak)
        return [answers[index] for index in range(len(tasks))]

    def close(self, keep: int = 0) -> None:
        """End all workers but the first `keep`, and wait until they are gone."""
        for pid in list(self._pids.values())[keep:]:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        for link in list(self._pids)[keep:]:
            self._end(link)

    def _end(self, link: Connection) -> None:
        link.close()
        del self.inherited_bytes[self._pids[link]]
        with suppress(ChildProcessError):
            os.waitpid(self._pids.pop(link), 0)

    def _cpu_times(self) -> list[list[str]]:
        return [Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13] for pid in self._pids.values()]

    def _serve(self, link: Connection, parent: int, threaded: Sequence[Any]) -> NoReturn:
        def refuse(reason: str) -> NoReturn:  # It raises nothing, since the user's code could catch that.
            with suppress(OSError):
                link.send_bytes(pickle.dumps(reason))
            os._exit(0)

        try:
            isolation = Isolation(parent, [*self._kept, link.fileno()], threaded, refuse)
            measure_at = 0.0
            while True:
                task, began = link.recv_bytes(), perf_counter()
                result, ended = self._compute(task), perf_counter()
                if (used := process_time()) >= measure_at:
                    memory = _memory()
                    measure_at = used + (process_time() - used) / _MEASURING
                link.send_bytes(pickle.dumps(Answer(result, isolation.printed(), ended - began, memory)))
        except NeedsOneProcess as reason:
            refuse(str(reason))
        except BaseException as error:  # The parent repeats the task, and so raises it with the user's own frames.
            refuse(f"another process got {type(error).__name__}: {error!s:.200}")
        finally:
            os._exit(0)


def _memory() -> tuple[int, int]:
    """Return the private bytes of this process at its peak, and the bytes that it shares with its parent."""
    status = memory_sizes("/proc/self/status")
    private = (memory_sizes("/proc/self/smaps_rollup") or memory_sizes("/proc/self/smaps"))["Private_Dirty"]
    return private + max(0, status["VmHWM"] - status["VmRSS"]), status["RssAnon"] - private
