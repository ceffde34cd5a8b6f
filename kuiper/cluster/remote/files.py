"""Files that are whole or not there: written under another name, synced, renamed."""

from __future__ import annotations

import contextlib
import json
import os
import sys
import time
from collections.abc import Callable
from functools import partial
from typing import Any

RESERVED, RESERVED_BYTES = "%s.reserved", 4096
RECENT, FARTHEST, FEW = 8192, 1 << 22, 4
EVALUATION = '{"event": "evaluation"'


def say(text: str) -> None:
    """Write a line to the log, if the disk has room for it."""
    with contextlib.suppress(OSError):
        sys.stderr.write("agent: %s\n" % text)


def write_bytes(path: str, data: bytes, mode: int = 0o644, sync: bool = True) -> None:
    """Create or replace a file.

    Args:
        sync: make sure that it survives a crash of the machine.

    Raises:
        OSError: the place is full, read-only or missing; an earlier file is unchanged.
    """
    folder, name = os.path.split(path)
    # machines may share the folder: a pid would not do
    temporary = os.path.join(folder, ".%s.%s.tmp" % (name, os.urandom(8).hex()))
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
    try:
        with os.fdopen(descriptor, "wb") as file:
            file.write(data)
            file.flush()
            if sync:
                os.fsync(file.fileno())
        os.replace(temporary, path)
    except BaseException:
        os.unlink(temporary)
        raise


def write(path: str, value: Any, sync: bool = True) -> None:
    """Create or replace a file with `value` as JSON; see `write_bytes`."""
    write_bytes(path, json.dumps(value).encode(), sync=sync)


def reserve(path: str) -> None:
    """Take room on the disk for `path` now; a full disk is an error here, without waiting for the disk."""
    with open(RESERVED % path, "wb") as file:
        file.write(b" " * RESERVED_BYTES)


def write_reserved(path: str, value: Any) -> None:
    """Write `value` as JSON into the room that was reserved for it."""
    with open(RESERVED % path, "r+b") as file:
        file.write(json.dumps(value).encode().ljust(RESERVED_BYTES))
    os.replace(RESERVED % path, path)


def persist(path: str, value: Any, tries: int = 60, sync: bool = True) -> None:
    """Call `write`, then `write_reserved`, and both again every second: a disk may not stay full or read-only."""
    while True:
        tries -= 1
        attempts: list[Callable[[str, Any], None]] = [partial(write, sync=sync), write_reserved]
        for last, attempt in enumerate(attempts):
            try:
                return attempt(path, value)
            except OSError as error:
                say("cannot write %s: %s" % (path, error))
                if not tries and last:
                    raise
        time.sleep(1)


def read(path: str) -> dict[str, Any] | None:
    """Return the JSON object in a file; None when there is none, or only a part of one."""
    try:
        with open(path, errors="replace") as file:
            value = json.load(file)
    except (OSError, ValueError):
        return None
    return value if isinstance(value, dict) else None


def end_of_record(path: str, evaluates: bool) -> str:
    """Return the last lines of a metrics.jsonl, RECENT bytes or FEW lines, after its last evaluation; '' without one.

    Args:
        evaluates: whether to look for an evaluation before them, up to FARTHEST bytes from the end.
    """
    size = RECENT
    while True:
        text = tail(path, size)
        at = text.rfind(EVALUATION) if evaluates else 0
        if len(text) < size or size >= FARTHEST or (text.count("\n") > FEW and at >= 0):
            break
        size *= 8
    recent = text[-RECENT:]
    if recent.count("\n") <= FEW:
        recent = "\n".join(text.split("\n")[-FEW - 1 :])
    if evaluates and 0 <= at < len(text) - len(recent):
        recent = text[at:].partition("\n")[0] + "\n" + recent
    return recent


def tail(path: str, size: int = 65536, since: int = 0) -> str:
    """Return the last `size` bytes of a file as text, '' without one.

    Args:
        since: bytes that are left out at its beginning, unless it is shorter.
    """
    try:
        with open(path, "rb") as file:
            end = os.fstat(file.fileno()).st_size
            file.seek(max(0, end - size, since if since <= end else 0))
            return file.read().decode(errors="replace")
    except OSError:
        return ""


def first_error(folder: str, since: int = 0) -> str | None:
    """Return what went wrong, in a line: error.json, else the last traceback's last line, else the log's.

    Args:
        since: bytes of the log that are of attempts before.
    """
    error = read(os.path.join(folder, "error.json"))
    if error:
        return "%s: %s" % (error.get("type", "Error"), error.get("message", ""))
    lines = [line for line in tail(os.path.join(folder, "log"), since=since).splitlines() if line.strip()]
    starts = [index for index, line in enumerate(lines) if line.startswith("Traceback (most recent call last)")]
    for line in lines[starts[-1] + 1 :] if starts else []:
        if not line[0].isspace():
            return line.strip()
    spoken = [text for text in map(eventful, lines) if text]
    return spoken[-1].strip()[-500:] if spoken else None


def eventful(line: str) -> str:
    """Return the message of a Bunyan record of an error, '' for a record below that level, any other line as it is."""
    try:
        record = json.loads(line)
        return str(record["msg"]).partition("\n")[0] if record["level"] >= 50 else ""
    except (ValueError, TypeError, KeyError):
        return line


def rotate(log: str, limit: int, keep: int) -> None:
    """Copy a log that outgrew `limit` bytes aside and empty it; its writers append, so they go on."""
    try:
        if os.path.getsize(log) <= limit:
            return
        for number in range(keep - 1, 0, -1):
            if os.path.exists("%s.%d" % (log, number)):
                os.replace("%s.%d" % (log, number), "%s.%d" % (log, number + 1))
        import shutil  # most agents do without it

        with open(log, "rb") as source, open(log + ".part", "wb", buffering=0) as copy:
            shutil.copyfileobj(source, copy)
            os.replace(log + ".part", log + ".1")
            shutil.copyfileobj(source, copy)  # what came meanwhile: from here to the cut, microseconds
            os.truncate(log, 0)
    except OSError as error:  # a full disk must not end the job
        say("cannot rotate %s: %s" % (log, error))
