"""What a task prints and logs. The parent writes it in the order of the tasks, once all of them have succeeded."""

import io
import logging
import sys
from typing import Any

Output = list[tuple[int, bytes | str]]
"""Bytes with their file descriptor, and formatted log records with the `id` of their handler."""


def configured_loggers() -> list[logging.Logger]:
    return [
        each
        for each in (logging.root, *logging.root.manager.loggerDict.values())
        if isinstance(each, logging.Logger)
        and (each.level or each.handlers or each.filters or each.disabled or not each.propagate)
    ]


def logging_settings() -> list[Any]:
    """Return the values that decide which records are written, where, and in which format."""
    settings: list[Any] = [logging.root.manager.disable]
    for logger in configured_loggers():
        settings += [logger, logger.level, logger.propagate, logger.disabled, *logger.filters]
        settings += [dict(vars(handler)) for handler in logger.handlers]
    return settings


def file_handlers() -> dict[int, Any]:
    """Return the standard library's handlers that write to a file, by `id`."""
    return {
        id(handler): handler
        for logger in configured_loggers()
        for handler in logger.handlers
        if type(handler).__module__ in ("logging", "logging.handlers")
        and (isinstance(handler, logging.FileHandler) or type(vars(handler).get("stream")) is io.TextIOWrapper)
    }


def write(output: Output) -> None:
    handlers = file_handlers() if output else {}
    for target, text in output:
        if isinstance(text, bytes):
            sys.stdout.flush()
            sys.stderr.flush()
            with open(target, "wb", closefd=False) as stream:
                stream.write(text)
            continue
        with (handler := handlers[target]).lock:  # The worker has applied its filters and its formatter.
            formatter, handler.formatter = handler.formatter, None
            handler.emit(logging.makeLogRecord({"msg": text}))
            handler.formatter = formatter
