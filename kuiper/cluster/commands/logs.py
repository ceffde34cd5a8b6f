"""Read the logs of jobs incrementally, merge them by time, and pick out their errors."""

import json
import re
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from kuiper.cluster.hosts.connect import LocalHost
from kuiper.cluster.hosts.parallel import in_parallel
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.local_copy import has_final_copy
from kuiper.errors import HostError, Unreachable
from kuiper.results.notes import first_few
from kuiper.spec.placement import PlacedProcess

TRACEBACK = r"Traceback \(most recent call last\)"
_FAILURE = re.compile(
    r"(\w+\.)*\w*(Error|Exception|Interrupt|Lost|Failed)(:|\s*$)|[ |+]*(Exception Group )?"
    + TRACEBACK
    + r"|Fatal Python error|setup command failed|agent: (cannot|the process)|terminate called|(ba)?sh: "
)
BUNYAN_ERROR = 50
TAIL = 256
"""Bytes before the offset that identify a log: its lines contain times, so no two logs share them."""
TRIES = 3
MOST_ITEMS = 8
_CORE = frozenset({"name", "hostname", "pid", "level", "time", "msg", "v", "err", "non_finite", "peer_event"})
"""Bunyan's own fields; other fields are data of a record, such as the scores of an evaluation."""
_LEVELS = {10: "TRACE", 20: "DEBUG", 30: "INFO", 40: "WARN", 50: "ERROR", 60: "FATAL"}
AROUND = 3
"""Lines shown before and after an error."""
_BEGINS = re.compile(rf"[ |+]*(Exception Group )?{TRACEBACK}|Fatal Python error")
_CHAINS = "During handling of the above exception", "The above exception was the direct cause"


@dataclass(frozen=True)
class Line:
    """One line of one process's log.

    Attributes:
        time: unix seconds; a line without a time has that of the line before it, None if there is none.
        record: the JSON object of a line in Bunyan's format, else None.
    """

    job: Job
    process: str
    time: float | None
    text: str
    record: dict[str, Any] | None = None

    @property
    def is_error(self) -> bool:
        if self.record is not None:
            return isinstance(level := self.record.get("level"), int) and level >= BUNYAN_ERROR
        return _FAILURE.match(self.text) is not None

    @property
    def shown(self) -> str:
        """Text for people: a Bunyan record as time, level and message; any other line unchanged."""
        if self.record is None or "msg" not in self.record:
            return self.text
        clock = datetime.fromtimestamp(self.time or 0.0).strftime("%H:%M:%S")
        level = self.record.get("level")
        level = _LEVELS.get(level, "") if isinstance(level, int) else ""
        non_finite = self.record.get("non_finite")
        values = self.record | (non_finite if isinstance(non_finite, dict) else {})
        more = "".join(f"  {key} {_value(value)}" for key, value in _worth_showing(values).items())
        error = self.record.get("err")
        stack = error.get("stack") if isinstance(error, dict) else None
        return f"{clock} {level:5} {self.record['msg']}{more}" + (f"\n{stack}" if stack else "")


def _worth_showing(record: Mapping[str, Any]) -> dict[str, Any]:
    """Return the data of a record without nested and repeated values. `unit` becomes the name of the step."""
    data = {key: value for key, value in record.items() if key not in (*_CORE, "inferred") and not _is_nested(value)}
    if data.get("train_clock") == data.get("clock"):
        data.pop("train_clock", None)
    if (unit := data.get("unit")) in ("step", "round"):
        names = {"step": unit, "steps": f"{unit}s"}
        return {names.get(key, key): value for key, value in data.items() if key != "unit"}
    return data


def _is_nested(value: Any) -> bool:
    return isinstance(value, dict) or (isinstance(value, list) and all(isinstance(each, dict) for each in value))


def _value(value: Any) -> str:
    if isinstance(value, list):
        return f"[{first_few([*map(_value, value)], MOST_ITEMS)}]"
    return f"{value:.6g}" if isinstance(value, float) else str(value)


@dataclass
class Reader:
    """Read one process's log from the last offset on, across rotations and lost connections.

    Attributes:
        offset: bytes already read of the log, or of the rotated log that was read last.
        tail: the last bytes before `offset`; they identify that log.
        trouble: why the last read failed, "" if it did not.
        gaps: number of times that lines were rotated away unread.
        reads_copy: True once the host has failed to give the log, and this machine has the whole of it.
    """

    job: Job
    source: PlacedProcess
    offset: int = 0
    tail: bytes = field(default=b"", repr=False)
    trouble: str = ""
    gaps: int = 0
    reads_copy: bool = False
    last_time: float | None = None
    rest: bytes = field(default=b"", repr=False)

    @property
    def process(self) -> str:
        return self.source.name

    @property
    def host(self) -> str:
        return self._placed.host

    @property
    def _placed(self) -> PlacedProcess:
        """The process where it is now: one that waits may be moved to another host."""
        return self.job.processes[self.source.rank]

    def read(self, whole: bool = False) -> list[Line]:
        """Return the lines since the last call; none while the host is unreachable.

        Args:
            whole: include an unfinished last line, for a process that has ended.
        """
        try:
            data = self._appended()
            if data is None:
                data = self._rotated()
            self.trouble = ""
        except Unreachable as error:
            self.trouble = error.message
            return []
        lines = (self.rest + data).split(b"\n")
        self.rest = lines.pop()
        if whole and self.rest:
            lines.append(self.rest)
            self.rest = b""
        return [self._line(line.decode(errors="replace")) for line in lines]

    def _appended(self) -> bytes | None:
        """Read what was appended to the log that was read last; None if it has been rotated."""
        if not self.tail:
            return None
        found = self._get(0, self.offset - len(self.tail))
        if found is None or not found.startswith(self.tail):
            return None
        new = found[len(self.tail) :]
        self._left(self.offset + len(new), self.tail + new)
        return new

    def _rotated(self) -> bytes:
        """Read what was written since the last call, in rotated logs and in the current one."""
        for _ in range(TRIES):
            logs = [self._get(0) or b""]  # the newest first
            while not self._goes_on(logs[-1]) and (older := self._get(len(logs))) is not None:
                logs.append(older)
            if len(logs) > 1 and logs[0] and logs[1].startswith(logs[0]):
                continue  # rotated while it was read: its lines are in both
            begins = self.offset if self._goes_on(logs[-1]) else 0
            self.gaps += bool(self.tail) and not begins
            newest = next(filter(None, logs), None)
            if newest is not None:
                self._left(len(newest), newest)
            return b"".join([logs[-1][begins:], *reversed(logs[:-1])])
        return b""  # a rotation is under way

    def _goes_on(self, log: bytes) -> bool:
        """True if this is the log that was read last."""
        return bool(self.tail) and log[self.offset - len(self.tail) : self.offset] == self.tail

    def _left(self, offset: int, before: bytes) -> None:
        self.offset, self.tail = offset, before[-TAIL:]

    def _get(self, rotations: int, offset: int = 0) -> bytes | None:
        """Fetch the log from `offset` on, or the one of that many rotations ago; None if there is none."""
        copy = self.job.paths.process(self.process).log
        host = LocalHost() if self.reads_copy else self.job.host(self._placed)
        log = copy if self.reads_copy else self.job.at(self._placed).log
        path = log.with_name(f"{log.name}.{rotations}") if rotations else log
        try:
            return host.get(path, offset)
        except HostError as error:
            if not (rotations or self.reads_copy) and has_final_copy(self.job, self._placed) and copy.exists():
                self.reads_copy = True
                return self._get(0, offset)
            if isinstance(error, Unreachable):
                raise
            return None

    def _line(self, text: str) -> Line:
        try:
            record = json.loads(text) if text.startswith("{") else None
        except ValueError:
            record = None
        if self.job.kind.prints_scores and isinstance(record, dict) and record.get("v") != 0:  # its own JSON
            record = None
        if isinstance(record, dict) and isinstance(record.get("time"), str):
            with suppress(ValueError):
                self.last_time = datetime.fromisoformat(record["time"]).timestamp()
        return Line(self.job, self.process, self.last_time, text, record if isinstance(record, dict) else None)


def readers(job: Job, rank: int | None = None) -> list[Reader]:
    """Make a reader per process, or only that of a rank (IndexError when there is none)."""
    chosen = job.processes if rank is None else [job.processes[rank]]
    return [Reader(job, process) for process in chosen]


def read_new(sources: list[Reader], whole: bool = False) -> list[list[Line]]:
    """Read the new lines of each source, in parallel."""
    return in_parallel(lambda source: source.read(whole), sources)


def merge_new(sources: list[Reader], whole: bool = False) -> Iterator[Line]:
    """Read the new lines of all sources, sorted by time; lines of one process keep their order."""
    lines = [line for found in read_new(sources, whole) for line in found]
    yield from sorted(lines, key=lambda line: line.time or 0.0)


class ErrorExcerpts:
    """Find the errors in one process's log, which may come in parts.

    A traceback ends with the first line that is neither indented nor empty: the error itself. Chained exceptions
    belong to the same excerpt.

    Attributes:
        found: number of excerpts so far.
    """

    def __init__(self) -> None:
        self.found = 0
        self._before: deque[Line] = deque(maxlen=AROUND)
        self._inside = False
        """True between the first line of a traceback and its error."""
        self._after = 0
        """Number of further lines to show."""

    def pick(self, lines: Iterable[Line]) -> list[list[Line]]:
        """Return the excerpts of these lines, in order; adjacent ones are joined."""
        found: list[list[Line]] = []
        shown = False
        for line in lines:
            if self._belongs(line) or line.is_error:
                self._after = AROUND
            elif self._after:
                self._after -= 1
            else:
                self._before.append(line)
                shown = False
                continue
            if not shown:
                found.append([*self._before])
                self.found += 1
                self._before.clear()
            found[-1].append(line)
            shown = True
        return found

    def _belongs(self, line: Line) -> bool:
        """True if the line is part of a traceback."""
        text = line.text
        if _BEGINS.match(text) or text.startswith(_CHAINS):
            self._inside = True
            return True
        inside = self._inside
        if inside and line.record is None and text[:1] not in ("", " ", "\t"):
            self._inside = False
        return inside


def merged_errors(parts: Sequence[list[list[Line]]]) -> list[list[Line]]:
    """Merge the excerpts of several processes by the time of their errors; those of one process keep their order."""
    excerpts = [excerpt for part in parts for excerpt in part]
    return sorted(
        excerpts,
        key=lambda excerpt: next((one.time or 0.0 for one in excerpt if one.is_error), excerpt[-1].time or 0.0),
    )
