"""Name, list and verify checkpoint files without torch. kuiper/record/checkpoint.py defines their format."""

from __future__ import annotations

import hashlib
import json
from pathlib import Path
from typing import Any

from kuiper.agent.look import checkpoint_steps
from kuiper.agent.protocol import CHECKPOINTS
from kuiper.cluster.hosts.host import Host

HISTORY = f"{CHECKPOINTS}/evaluations.jsonl"
LIST_TIMEOUT = 600.0
_CHECKSUM, _LENGTH = slice(8, 40), slice(40, 48)


def checkpoint_name(step: float) -> str:
    """Return the path of a checkpoint in the folder of its process."""
    return f"{CHECKPOINTS}/{step}.checkpoint"


def stored_steps(folder: Path, host: Host | None = None) -> set[int]:
    """Return the steps of the checkpoints in the folder of a process, by default on this machine."""
    if host is None:
        return checkpoint_steps(map(str, folder.glob(f"{CHECKPOINTS}/*")))
    return checkpoint_steps(host.run(["ls", "--", str(folder / CHECKPOINTS)], LIST_TIMEOUT).out.split())


def is_intact(data: bytes) -> bool:
    """Tell if the content of a checkpoint matches its checksum."""
    return hashlib.sha256(memoryview(data)[_CHECKSUM.stop :]).digest() == data[_CHECKSUM]


def header_of(data: bytes) -> Any:
    """Parse the JSON header of an intact checkpoint."""
    return json.loads(data[_LENGTH.stop : _LENGTH.stop + int.from_bytes(data[_LENGTH], "little")])
