"""Name, list and verify checkpoint files without torch. kuiper/record/checkpoint.py defines their format."""

import hashlib
import io
import json
from pathlib import Path
from typing import Any

from kuiper.agent.fetch import CHECKSUM, HEADER_LENGTH, state_files
from kuiper.agent.look import checkpoint_steps
from kuiper.agent.protocol import CHECKPOINTS
from kuiper.cluster.hosts.host import Host

LIST_TIMEOUT = 600.0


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
    return hashlib.sha256(memoryview(data)[CHECKSUM.stop :]).digest() == data[CHECKSUM]


def states_of(data: bytes) -> list[str]:
    """Return the paths of the state files that a checkpoint needs, in the folder of its process."""
    return [f"{CHECKPOINTS}/{name}" for name in state_files(io.BytesIO(data))]


def header_of(data: bytes) -> Any:
    """Parse the JSON header of an intact checkpoint."""
    return json.loads(data[HEADER_LENGTH.stop : HEADER_LENGTH.stop + int.from_bytes(data[HEADER_LENGTH], "little")])
