"""Pickles of plain values, the format of the traces and client maps of Oort and FedScale."""

import pickle
import re
from pathlib import Path
from typing import Any

from kuiper.files import plain_pickle
from kuiper.files.messages import FileError
from kuiper.files.table import SUFFIXES
from kuiper.files.text import open_bytes, suffix

_START = re.compile(rb"\x80[\x02-\x05]|\([dl]p\d|[}\]]q|ccollections\n")
_TEXT = re.compile(rb"[^\n]*[,;\t]|PK\x03\x04")


def is_pickle(path: Path) -> bool:
    """Tell a pickle from a table or JSON by its first bytes, since the published pickles have no suffix."""
    if not path.is_file():  # a pipe can be read only once
        return suffix(path) not in SUFFIXES
    with open_bytes(path) as stream:
        start = stream.read(256)
    return bool(_START.match(start)) or not (suffix(path) in SUFFIXES or _TEXT.match(start))


def read_pickle(path: Path, kind: str, scan_below: float = float("inf")) -> Any:
    """Return the content of a pickle without running code from it.

    Args:
        kind: what the file should be, for messages.
        scan_below: the size in bytes from which the slow scan for excessive allocations is skipped.
    """
    with open_bytes(path) as stream:
        data = stream.read()
    try:
        return plain_pickle.loads(data, scan=len(data) < scan_below)
    except (ValueError, pickle.UnpicklingError) as error:
        raise FileError(path, f"is no {kind}: {error}", "docs/files.md shows the formats") from error
