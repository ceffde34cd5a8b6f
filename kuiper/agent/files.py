"""Atomic writes, and reading of status files and logs. This is the only atomic writer of the package."""

from __future__ import annotations

import json
import os
import pwd
import re
import sys
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any

RESERVED, RESERVED_BYTES = "%s.reserved", 4096
RECENT_BYTES, RECENT_LINES, SEARCHED_BYTES = 8192, 4, 1 << 22
EVALUATION = '{"event": "evaluation"'


def say(text: str) -> None:
    """Write a line to the log, unless the disk is full."""
    with suppress(OSError):
        sys.stderr.write("agent: %s\n" % text)


def answer(value: object) -> None:
    """Print the answer of a command as one line of JSON."""
    sys.stdout.write(json.dumps(value) + "\n")


@contextmanager
def replacing(path: str, sync_folder: bool = False) -> Iterator[str]:
    """Yield a temporary path to write, then rename that file to `path`. After an error, `path` is unchanged.

    Args:
        sync_folder: make the rename itself survive a crash of the machine.
    """
    folder, name = os.path.split(path)
    temporary = os.path.join(folder, ".%s.%s.tmp" % (name, os.urandom(8).hex()))  # pids repeat across machines
    try:
        yield temporary
        os.replace(temporary, path)
    except BaseException:
        with suppress(OSError):
            os.unlink(temporary)
        raise
    if sync_folder:
        descriptor = os.open(folder or os.curdir, os.O_RDONLY | os.O_DIRECTORY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)


def write_new(path: str, parts: Iterable[bytes | memoryview], mode: int, sync: bool = True) -> None:
    """Create a file that does not exist yet. With `sync`, wait until its content is on the disk."""
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
        file.writelines(parts)
        file.flush()
        if sync:
            os.fsync(file.fileno())


def write_bytes(path: str, data: bytes, mode: int = 0o644, sync: bool = True) -> None:
    """Create or replace a file atomically."""
    with replacing(path) as temporary:
        write_new(temporary, [data], mode, sync)


def write(path: str, value: object, sync: bool = True, mode: int = 0o644) -> None:
    """Create or replace a JSON file atomically."""
    write_bytes(path, json.dumps(value).encode(), mode, sync)


def reserve(path: str) -> None:
    """Reserve disk space for `write_reserved`, unless it is reserved already."""
    if not os.path.exists(RESERVED % path):
        with open(RESERVED % path, "wb") as file:
            file.write(b" " * RESERVED_BYTES)


def write_reserved(path: str, value: object, sync: bool = True) -> None:
    """Write a JSON file into the space that was reserved for it, which works on a full disk."""
    with open(RESERVED % path, "r+b") as file:
        file.write(json.dumps(value).encode().ljust(RESERVED_BYTES))
        file.flush()
        if sync:
            os.fsync(file.fileno())
    os.replace(RESERVED % path, path)


def persist(path: str, value: object, tries: int = 60, sync: bool = True) -> None:
    """Try `write`, then `write_reserved`, once per second: a disk may be full or read-only only for a while."""
    for left in reversed(range(tries)):
        for writer in (write, write_reserved):
            try:
                return writer(path, value, sync)
            except OSError as error:
                say("cannot write %s: %s" % (path, error))
                if not left and writer is write_reserved:
                    raise
        time.sleep(1)


def read(*path: str) -> Any:
    """Return the JSON object in the file at the joined path; None if it is missing or incomplete."""
    try:
        with open(os.path.join(*path), errors="replace") as file:
            value = json.load(file)
    except (OSError, ValueError):
        return None
    return value if isinstance(value, dict) else None


def has(*path: str) -> bool:
    """Tell if the joined path exists."""
    return os.path.exists(os.path.join(*path))


def remove(*path: str) -> None:
    """Remove the file at the joined path, if it exists."""
    if has(*path):  # on a read-only disk, unlink fails even for a missing file
        os.unlink(os.path.join(*path))


def link_or_copy(source: str, path: str) -> None:
    """Make a hard link and its folder. Some file systems have none, and AFS has none across folders."""
    import shutil  # slow to import, and rarely needed

    os.makedirs(os.path.dirname(path), exist_ok=True)
    try:
        os.link(source, path)
    except OSError:
        shutil.copy2(source, path)


def user_name(user: int | None = None) -> str:
    """Return the name of an account, by default this one, or its number: a container may not list it."""
    user = os.getuid() if user is None else user
    try:
        return pwd.getpwuid(user).pw_name
    except (KeyError, OverflowError):
        return str(user)


def expanded(path: str) -> str:
    """Replace `~`, $HOME and $USER in a path by their values on this machine."""
    values = {"HOME": os.path.expanduser("~"), "USER": os.environ.get("USER") or user_name()}
    variable = re.compile(r"\$(?:(HOME|USER)\b|\{(HOME|USER)\})")
    return os.path.expanduser(variable.sub(lambda found: values[found[1] or found[2]], path))


def tail(path: str, size: int = 65536, since: int = 0) -> str:
    """Return the last `size` bytes of a file, or "". Its first `since` bytes are skipped, unless it has shrunk."""
    try:
        with open(path, "rb") as file:
            end = os.fstat(file.fileno()).st_size
            file.seek(max(0, end - size, since if since <= end else 0))
            return file.read().decode(errors="replace")
    except OSError:
        return ""


def recent_metrics(path: str, evaluates: bool) -> str:
    """Return the last lines of a metrics.jsonl. With `evaluates`, its last evaluation precedes them if it is older."""
    size = RECENT_BYTES
    while True:
        text = tail(path, size)
        at = text.rfind(EVALUATION) if evaluates else 0
        if len(text) < size or size >= SEARCHED_BYTES or (text.count("\n") > RECENT_LINES and at >= 0):
            break
        size *= 8
    recent = text[-RECENT_BYTES:]
    if recent.count("\n") <= RECENT_LINES:
        recent = "\n".join(text.split("\n")[-RECENT_LINES - 1 :])
    if evaluates and 0 <= at < len(text) - len(recent):
        recent = text[at:].partition("\n")[0] + "\n" + recent
    return recent


def last_resumed(path: str) -> str:
    """Return the last `resumed` line of a metrics.jsonl; "" if its last `SEARCHED_BYTES` have none."""
    _, start, rest = tail(path, SEARCHED_BYTES).rpartition('{"event": "resumed"')
    return start + rest.partition("\n")[0] if start else ""


def first_error(folder: str, since: int = 0, killed: bool = False) -> str | None:
    """Describe the error of a process in one line: from error.json, the last traceback, or the end of the log.

    Args:
        since: the size of the log before this attempt.
        killed: it died of SIGKILL, which leaves no message, so the end of the log is no cause.
    """
    error = read(folder, "error.json")
    if error:
        return "%s: %s" % (error.get("type", "Error"), error.get("message", ""))
    if killed:
        return None
    lines = [line for line in tail(os.path.join(folder, "log"), since=since).splitlines() if line.strip()]
    starts = [index for index, line in enumerate(lines) if line.startswith("Traceback (most recent call last)")]
    for line in lines[starts[-1] + 1 :] if starts else []:
        if not line[0].isspace():
            return line.strip()
    messages = [text for text in map(_error_text, lines) if text]
    return messages[-1].strip()[-500:] if messages else None


def without_secrets(error: str | None, secrets: Mapping[str, str]) -> str | None:
    """Return an error with `${oc.env:NAME}` in place of each secret that it quotes. Reports show this text."""
    names = {value: name for name, value in secrets.items() if value}
    if not (error and names):
        return error
    quoted = "|".join(map(re.escape, sorted(names, key=len, reverse=True)))
    return re.sub(quoted, lambda found: "${oc.env:%s}" % names[found[0]], error)


def _error_text(line: str) -> str:
    """Return the message of a Bunyan error record, "" for a lower level or wandb's notices, and any other line."""
    try:
        record = json.loads(line)
        return str(record["msg"]).partition("\n")[0] if record["level"] >= 50 else ""
    except (ValueError, TypeError, KeyError):
        return "" if line.startswith("wandb: ") else line


def rotate(log: str, limit: int, keep: int) -> None:
    """Copy a log of more than `limit` bytes to LOG.1 and truncate it. Its writers append, so they can continue."""
    try:
        if os.path.getsize(log) <= limit:
            return
        for number in range(keep - 1, 0, -1):
            if os.path.exists("%s.%d" % (log, number)):
                os.replace("%s.%d" % (log, number), "%s.%d" % (log, number + 1))
        import shutil  # slow to import, and rarely needed

        with open(log, "rb") as source, open(log + ".part", "wb", buffering=0) as copy:
            shutil.copyfileobj(source, copy)
            os.replace(log + ".part", log + ".1")
            shutil.copyfileobj(source, copy)  # lines written meanwhile; only microseconds remain until the truncation
            os.truncate(log, 0)
    except OSError as error:  # a full disk must not end the job
        say("cannot rotate %s: %s" % (log, error))
