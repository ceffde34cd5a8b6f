"""Read batches ahead of their use, in threads or worker processes. Results do not depend on it."""

import fcntl
import logging
import multiprocessing
import multiprocessing.util
import os
import pickle
import signal
import stat
import threading
import time
from collections.abc import Sequence
from concurrent.futures import BrokenExecutor, CancelledError, Executor, Future, ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from functools import cached_property
from typing import Any

import numpy as np
import torch

from kuiper.agent.processes import usable_cores
from kuiper.data.dataset import Dataset
from kuiper.data.source import Batch, Source, tensors_in, to_device
from kuiper.errors import JobFailed

_DEFAULT_THREADS = 4
_FORKS = hasattr(signal, "sigtimedwait")  # macOS lacks it
"""Workers start like those of a DataLoader: forked on Linux, and spawned on macOS, where a fork is unsafe."""
_worker_sources: Sequence[Source] = ()


def with_prefetch(data: Dataset, workers: int | None) -> Dataset:
    """Return the dataset with sources that read ahead.

    Args:
        workers: threads for `threaded` sources, processes for the others, whose transforms use the global random
            generators. None starts up to 4 threads and no processes; 0 reads each batch when it is needed.
    """
    if workers is None:
        workers = min(_DEFAULT_THREADS, len(usable_cores())) if data.train.threaded else 0
    if data.in_memory or not workers:
        return data
    names = [name for name in ("train_x", "test_x", "validation_x", "_train_as_test") if getattr(data, name)]
    sources = [getattr(data, name) for name in names]
    if not _FORKS and not all(source.threaded for source in sources) and not _picklable(sources):
        return data
    pool = _Workers(sources, workers)
    wrapped: dict[str, Any] = {name: _Prefetched(pool, number) for number, name in enumerate(names)}
    return replace(data, **wrapped)


def _picklable(sources: Sequence[Source]) -> bool:
    """Tell if sources can be sent to a spawned process; warns if not."""
    try:
        with open(os.devnull, "wb") as nowhere:
            pickle.dump(sources, nowhere)
    except Exception as error:  # the user's classes decide which
        logging.getLogger(__name__).warning(
            "loader_workers is ignored: on macOS, loader processes need a dataset that can be pickled (%s)", error
        )
        return False
    return True


class _Workers:
    """One executor for all sources of a dataset, started on first use."""

    def __init__(self, sources: Sequence[Source], count: int) -> None:
        self.sources, self.count, self.pid = sources, count, os.getpid()
        self._threaded = all(source.threaded for source in sources)

    def submit(self, number: int, indices: np.ndarray, key: int) -> Future[Batch]:
        if self._threaded:
            return self._executor.submit(self.sources[number].take, indices, key)
        return self._executor.submit(_take, number, indices, key)

    @cached_property
    def _executor(self) -> Executor:
        if self._threaded:
            return ThreadPoolExecutor(self.count, "loader", torch.set_num_threads, (torch.get_num_threads(),))
        context = multiprocessing.get_context("fork" if _FORKS else "spawn")
        return ProcessPoolExecutor(self.count, context, _start_worker, (self.sources, os.getpid(), _file_positions()))


class _Uploader:
    """A thread that copies batches to the current GPU on a stream of its own, while the GPU computes."""

    def __init__(self, device: torch.device) -> None:
        self._device, self._stream = device, torch.cuda.Stream()
        self._executor = ThreadPoolExecutor(1, "uploader", torch.cuda.set_device, (torch.cuda.current_device(),))

    def submit(self, batch: Future[Batch]) -> Future[Batch]:
        return self._executor.submit(self._upload, batch)

    def _upload(self, batch: Future[Batch]) -> Batch:
        with torch.cuda.stream(self._stream):
            moved: Batch = to_device(batch.result(), self._device)
        self._stream.synchronize()
        for tensor in tensors_in(moved):  # or the next upload could reuse its memory while a step still reads it
            tensor.record_stream(torch.cuda.default_stream())
        return moved


class _Prefetched(Source):
    def __init__(self, workers: _Workers, number: int) -> None:
        self._workers, self._number = workers, number
        self.source = source = workers.sources[number]
        self.labels, self.independent, self.threaded = source.labels, source.independent, source.threaded
        self.lookahead = workers.count + 1
        self._pending: dict[tuple[bytes, int], Future[Batch]] = {}
        self._uploads: dict[tuple[bytes, int], Future[Batch]] = {}  # of the next batch only
        self._uploader: _Uploader | None = None

    def __len__(self) -> int:
        return len(self.source)

    def digest(self) -> str:
        return self.source.digest()

    def unwrapped(self, indices: np.ndarray) -> tuple[Source, np.ndarray]:
        return self.source.unwrapped(indices)

    def prefetch(self, indices: np.ndarray, key: int) -> None:
        if os.getpid() != self._workers.pid:  # A worker of the pool reads its own batches.
            return
        request = indices.tobytes(), key
        try:
            future = self._pending.pop(request, None) or self._workers.submit(self._number, indices, key)
        except BrokenExecutor as error:
            raise _worker_died() from error
        self._pending[request] = future
        if len(self._pending) > 2 * self.lookahead:  # the oldest was a wrong guess
            self._pending.pop(next(iter(self._pending))).cancel()

    def take(self, indices: np.ndarray, key: int = 0) -> Batch:
        future = self._pending.pop((indices.tobytes(), key), None) if os.getpid() == self._workers.pid else None
        try:
            return self.source.take(indices, key) if future is None else future.result()
        except BrokenExecutor as error:
            raise _worker_died() from error

    def _take_on(self, device: torch.device, plan: Sequence[tuple[np.ndarray, int]], position: int) -> Batch:
        if device.type != "cuda":
            return super()._take_on(device, plan, position)
        batch = self.take_planned(plan, position)
        current, *following = ((indices.tobytes(), key) for indices, key in plan[position : position + 2])
        early = self._uploads.get(current)
        self._uploader = self._uploader or _Uploader(device)
        self._uploads = {request: self._uploader.submit(self._pending[request]) for request in following}
        if early is None or isinstance(early.exception(), CancelledError):  # its read was dropped as a wrong guess
            return to_device(batch, device)
        return early.result()


def _worker_died() -> JobFailed:
    return JobFailed(
        "a loader process has died",
        "if the machine is short of memory or of space in /dev/shm, lower `loader_workers`; 0 uses no processes",
        key="dataset",
    )


def _file_positions() -> dict[int, int]:
    """Return the position in each read-only file that a fork would inherit, by file descriptor."""
    positions = {}
    for number in map(int, os.listdir("/proc/self/fd") if _FORKS else ()):
        with suppress(OSError):  # The descriptor that listed the others is closed.
            reads = fcntl.fcntl(number, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDONLY
            if reads and stat.S_ISREG(os.fstat(number).st_mode):
                positions[number] = os.lseek(number, 0, os.SEEK_CUR)
    return positions


def _reopen_files(positions: dict[int, int]) -> None:
    """Give this fork its own position in each file. With a shared one, workers would read each other's samples.

    Args:
        positions: from before the fork, since the parent may have read on.
    """
    for number in positions.keys() & _file_positions().keys():
        with suppress(OSError), open(f"/proc/self/fd/{number}", "rb", buffering=0) as own:
            own.seek(positions[number])
            os.dup2(own.fileno(), number, os.get_inheritable(number))


def _start_worker(sources: Sequence[Source], parent: int, positions: dict[int, int]) -> None:
    global _worker_sources
    _worker_sources = sources
    _reopen_files(positions)
    torch.set_num_threads(1)
    signal.set_wakeup_fd(-1)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    if _FORKS:
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    else:  # macOS cannot tell who has sent a signal, so the worker leaves the job's process group instead
        os.setpgid(0, 0)
    threading.Thread(target=_exit_with_parent, args=(parent,), daemon=True).start()


def _exit_with_parent(parent: int) -> None:
    """Ignore a SIGTERM to the whole process group: the job still needs batches to reach its checkpoint."""
    while os.getppid() == parent:
        if not _FORKS:
            time.sleep(0.2)
            continue
        received = signal.sigtimedwait([signal.SIGTERM], 0.2)
        if received is not None and received.si_pid == parent:
            break
    multiprocessing.util._run_finalizers()  # type: ignore[attr-defined]  # removes its temporary folder
    os._exit(0)


def _take(number: int, indices: np.ndarray, key: int) -> Batch:
    return _worker_sources[number].take(indices, key)
