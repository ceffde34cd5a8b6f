"""Log lines in Bunyan's format: one JSON object per record, which the `bunyan` viewer reads."""

import json
import logging
import socket
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from typing import Any, TextIO

from kuiper.record.plain import finite, plain

_STANDARD = frozenset(vars(logging.makeLogRecord({}))) | {"message", "asctime", "taskName"}


class BunyanFormatter(logging.Formatter):
    """Bunyan's core fields (v 0), then what the call passed as `extra`, then `err` for an exception."""

    def __init__(self, name: str) -> None:
        super().__init__()
        self._name = name
        self._hostname = socket.gethostname()

    def format(self, record: logging.LogRecord) -> str:
        line: dict[str, Any] = {
            "name": self._name,
            "hostname": self._hostname,
            "pid": record.process,
            "level": bunyan_level(record.levelno),
            "time": datetime.fromtimestamp(record.created, UTC).isoformat("T", "milliseconds").replace("+00:00", "Z"),
            "msg": record.getMessage(),
            "v": 0,
        }
        for key, value in vars(record).items():
            if key not in _STANDARD:
                line.setdefault(key, value)
        if record.exc_info and record.exc_info[1] is not None:
            error = record.exc_info[1]
            line["err"] = {
                "name": type(error).__name__,
                "message": str(error),
                "stack": self.formatException(record.exc_info),
            }
        return json.dumps(finite(plain(line)), default=str, allow_nan=False)


def bunyan_logger(name: str, stream: TextIO) -> logging.Logger:
    """A logger of its own (not in logging's registry) that writes JSON lines from INFO up to `stream`."""
    logger = logging.Logger(name, logging.INFO)
    logger.addHandler(bunyan_handler(name, stream))
    return logger


def bunyan_handler(name: str, stream: TextIO) -> logging.Handler:
    """A handler that writes JSON lines to `stream`."""
    handler = logging.StreamHandler(stream)
    handler.setFormatter(BunyanFormatter(name))
    return handler


class _ToRoot(logging.Handler):
    """Passes records to the root logger's handlers, except printing ones such as that of `logging.basicConfig()`."""

    def emit(self, record: logging.LogRecord) -> None:
        for handler in logging.root.handlers:
            if getattr(handler, "stream", None) not in (sys.stdout, sys.stderr) and record.levelno >= handler.level:
                handler.handle(record)


@contextmanager
def messages_to(handlers: Sequence[logging.Handler]) -> Iterator[None]:
    """Send kuiper's messages to these handlers within a block. The user's own setup does not print them again."""
    log = logging.getLogger("kuiper")
    earlier = log.handlers, log.propagate
    log.handlers, log.propagate = [*log.handlers, *handlers, *[_ToRoot()] * log.propagate], False
    try:
        yield
    finally:
        log.handlers, log.propagate = earlier


def bunyan_level(level: int) -> int:
    """logging's 10 (debug) .. 50 (critical) as Bunyan's 20 .. 60; below debug is Bunyan's trace, 10."""
    return max(10, min(60, level // 10 * 10 + 10))
