"""The share of this machine's cores and memory that a simulation may use. Imports no torch."""

import math
import os
import socket
import time
import zlib
from collections.abc import Iterable, Mapping
from contextlib import suppress
from itertools import islice
from pathlib import Path

from kuiper.agent.processes import HAS_PROC, usable_cores
from kuiper.agent.survey import allocated_cores, available_memory, cpu_limit, memory_sizes

LOOK_SECONDS = 0.5
_USABLE_MEMORY = 0.8
_JOB_IDS = ("SLURM_JOB_ID", "PBS_JOBID", "JOB_ID", "SGE_TASK_ID", "LSB_JOBID", "LSB_JOBINDEX")


class Cores:
    """Divides the cores that nothing else uses equally among the automatic pools that may run on them.

    Each process of a job holds one numbered "core" place per core that it keeps busy anyway, and one with an automatic
    pool holds as many "pool" places. A place is an abstract socket address, which needs no file, is free again when
    its process ends, and accepts no connection.

    Args:
        threads: of each process of this job.
        pool: the number of processes that the spec asks for, if any.

    Attributes:
        count: all cores that the affinity mask, the cgroup's quota and the scheduler allow.
    """

    def __init__(self, threads: int, pool: int | None = None) -> None:
        self.count = min(filter(None, (len(usable_cores()), cpu_limit(), allocated_cores())))
        self.threads = threads
        self._scope = zlib.crc32(repr((usable_cores(), *map(os.environ.get, _JOB_IDS))).encode())
        self._held: list[socket.socket] = []
        with suppress(OSError):  # A sandbox may forbid these sockets. Then no worker is started.
            self._hold("core", threads * (pool or 1))
        self._load = time.monotonic(), _cpu_seconds_of_others(())
        self._looked, self._share, self._last_share, self._memory = -math.inf, 1, self.count, 0
        self.limit = ""
        """Why `processes` has last returned 1, even if it has returned more since."""

    def processes(self, worker_bytes: int, workers: Mapping[int, int] | None = None) -> int:
        """Return how many processes this job may keep busy now.

        Args:
            worker_bytes: the peak of a worker's private memory; 0 until it is measured.
            workers: the bytes that each running worker shares with this process, by pid.
        """
        if time.monotonic() - self._looked >= LOOK_SECONDS:
            self._look(workers or {})
        by_memory = self._memory // worker_bytes if worker_bytes else self._first_workers
        if min(self._share, by_memory) < 2:
            self.limit = "other jobs used the other cores" if self._share < 2 else "more would not fit in memory"
        return max(1, min(self._share, by_memory))

    def _look(self, workers: Mapping[int, int]) -> None:
        """A larger share counts from the second look on, so that no job takes the core between two jobs of a study."""
        if self._looked < 0:
            self._hold("pool", self.threads)
        self._looked = time.monotonic()
        busy, pools = (max(self.threads, sum(map(_is_held, self._places(kind)))) for kind in ("core", "pool"))
        share = (self.count - busy + pools) // pools
        self._share, self._last_share = min(share, self._last_share, self._free_cores(workers) // self.threads), share

        held = sum(max(0, memory_sizes(f"/proc/{pid}/status")["RssAnon"] - shared) for pid, shared in workers.items())
        self._memory = int(_USABLE_MEMORY * (held + available_memory() * self.threads // pools))
        own = memory_sizes("/proc/self/status")  # A worker needs at most its peak, and probably what it has freed.
        can_try_two = self._memory > 2 * (own["VmHWM"] - own["VmRSS"])
        self._first_workers = max(self._memory // max(1, own["VmHWM"]), 2 * can_try_two)

    def _free_cores(self, workers: Iterable[int]) -> int:
        """Return how many cores other processes have left since the last call. Allocated cores belong to this job."""
        (then, before), self._load = self._load, (self._looked, _cpu_seconds_of_others(workers))
        if allocated_cores() or self._looked - then <= LOOK_SECONDS:
            return self.count
        return len(usable_cores()) - round((self._load[1] - before) / (self._looked - then))

    def _places(self, kind: str) -> list[str]:
        return [f"\0kuiper-{kind}-{self._scope}-{number}" for number in range(4 * self.count + 16 if HAS_PROC else 0)]

    def _hold(self, kind: str, count: int) -> None:
        self._held += islice(filter(None, map(_taken, self._places(kind))), count)


def _taken(place: str) -> socket.socket | None:
    held = socket.socket(socket.AF_UNIX)
    try:
        held.bind(place)
    except OSError:
        held.close()
        return None
    return held


def _is_held(place: str) -> bool:
    if held := _taken(place):
        held.close()
    return held is None


def _cpu_seconds_of_others(workers: Iterable[int]) -> float:
    """Return the CPU time of the usable cores, without that of this process and its workers; 0 if it is hidden."""
    with suppress(OSError):
        names = {f"cpu{number}" for number in usable_cores()}
        lines = map(str.split, Path("/proc/stat").read_text().splitlines())
        ticks = sum(int(each) for line in lines if line[0] in names for each in line[1:4])  # user, nice and system
        for pid in ("self", *workers):  # with the children that have ended
            ticks -= sum(map(int, Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:15]))
        return ticks / os.sysconf("SC_CLK_TCK")
    return 0.0
