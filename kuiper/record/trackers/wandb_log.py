"""The transaction logs of offline wandb runs, which `wandb sync` uploads one after the other.

`wandb sync` appends every step of a log, even one that the server has, and stops at a log that a killed process left
incomplete. wandb has no public reader of these logs. They hold protocol buffers in LevelDB's log format.
"""

import json
import os
import shutil
import struct
from collections.abc import Iterator
from pathlib import Path

from kuiper.results.wandb_run import OFFLINE_RUNS

_FILE_HEADER, _BLOCK = 7, 32768
_FRAGMENT_HEADER = struct.Struct("<IHB")
"""Checksum, length and type."""
_FULL, _FIRST, _MIDDLE, _LAST = 1, 2, 3, 4


def repair_all(folder: Path, run_id: str) -> int:
    """Repair the logs of one run in rank 0's folder, and return the first step after those in them."""
    runs = folder.glob(OFFLINE_RUNS)
    own = [run for run in runs if all(path.stem == f"run-{run_id}" for path in run.glob("*.wandb"))]
    return max(map(repair, own), default=0)


def repair(run: Path) -> int:
    """Cut the log in a run's folder back to its last whole record, and return the first step after those in it.

    A folder without any step is removed, and 0 is returned.
    """
    from wandb.proto import wandb_internal_pb2  # private to wandb, and only needed after a resume

    next_step = 0
    for path in run.glob("*.wandb"):
        whole, history = 0, None
        for data, whole in _records(path):  # noqa: B007 - the last end is used below
            record = wandb_internal_pb2.Record.FromString(data)  # type: ignore[attr-defined]  # generated
            if record.HasField("history"):
                history = record.history
        if history is not None:
            if whole < path.stat().st_size:  # Its modification time shows whether it has grown since a sync.
                os.truncate(path, whole)
            [step] = (item.value_json for item in history.item if ("".join(item.nested_key) or item.key) == "step")
            next_step = int(json.loads(step)) + 1
    if not next_step:
        shutil.rmtree(run)
    return next_step


def destination(log: Path) -> dict[str, str]:
    """Return the project and the entity that a log names. They may have come from the job's environment."""
    from wandb.proto import wandb_internal_pb2

    for data, _ in _records(log):
        run = wandb_internal_pb2.Record.FromString(data).run  # type: ignore[attr-defined]  # generated
        if run.project:
            return {"project": run.project} | ({"entity": run.entity} if run.entity else {})
    return {}


def _records(path: Path) -> Iterator[tuple[bytes, int]]:
    """Yield each whole record of a log, and the offset of its end."""
    with open(path, "rb") as file:
        start, at, record = 0, _FILE_HEADER, b""
        while block := file.read(_BLOCK):
            while at + _FRAGMENT_HEADER.size <= len(block):
                _, length, kind = _FRAGMENT_HEADER.unpack_from(block, at)
                at += _FRAGMENT_HEADER.size + length
                if at > len(block) or kind not in (_FULL, _FIRST, _MIDDLE, _LAST):
                    return
                record += block[at - length : at]
                if kind in (_FULL, _LAST):
                    yield record, start + at
                    record = b""
            start, at = start + _BLOCK, 0
