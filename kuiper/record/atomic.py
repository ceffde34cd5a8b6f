"""Atomic, durable writes of a run's record. They use the agent's writer, and raise `RecordError`."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from kuiper.agent import files
from kuiper.compat import formats
from kuiper.errors import RecordError

REMEDY = "free space on that disk, or choose a log_path (on an SSH host, an exp_path) that this user may write to"


def write_bytes(path: Path, *parts: bytes, mode: int = 0o644) -> None:
    """Write a temporary file in the same folder, sync it, rename it over `path`.

    Args:
        path: the file to create or replace; its folder must exist.
        parts: the whole new content, in order.

    Raises:
        RecordError: the disk is full, the folder is read-only or missing; an earlier file is unchanged.
    """
    with replacing(path) as temporary:
        files.write_new(str(temporary), parts, mode)


@contextmanager
def replacing(path: Path) -> Iterator[Path]:
    """Give a `with` block a temporary path to write and sync, and then rename that file over `path`.

    Raises:
        RecordError: as `write_bytes`.
    """
    with as_record_error("write", path), files.replacing(str(path), sync_folder=True) as temporary:
        yield Path(temporary)


def write_json(path: Path, value: Any) -> None:
    """`write_bytes` of indented JSON, for people who open the file.

    Raises:
        RecordError: as `write_bytes`.
    """
    write_bytes(path, (json.dumps(formats.stamped(path, value), indent=2, ensure_ascii=False) + "\n").encode())


def write_reserved_json(path: Path, value: Any) -> None:
    """`write_json` for a disk that is full: into the space that the process's agent has reserved for `path`.

    Raises:
        RecordError: none is reserved, or it is too little.
    """
    with as_record_error("write", path):
        if (size := len(json.dumps(value))) > files.RESERVED_BYTES:
            raise OSError(f"{size} bytes, {files.RESERVED_BYTES} are reserved")
        files.write_reserved(str(path), value)


@contextmanager
def as_record_error(action: str, path: Path, remedy: str = REMEDY) -> Iterator[None]:
    """Turn an OSError into a RecordError that says "cannot ACTION PATH" and why."""
    try:
        yield
    except OSError as error:
        raise RecordError(f"cannot {action} {path}: {error.strerror or error}", remedy) from error
