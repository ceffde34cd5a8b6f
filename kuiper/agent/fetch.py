"""Commands for a submitter that fetches records and checkpoints while a run goes on."""

from __future__ import annotations

import base64
import hashlib
import json
import os
import re
import shutil
import zlib
from contextlib import suppress
from typing import Any, BinaryIO

from .files import answer, has, link_or_copy, read
from .look import checkpoint_steps
from .protocol import CHECKPOINTS, PRIVATE

METRICS, EXIT, HELD = "metrics.jsonl", "exit.json", ".held"
HISTORY = f"{CHECKPOINTS}/evaluations.jsonl"
CHECKSUM, HEADER_LENGTH = slice(8, 40), slice(40, 48)
"""Places in a checkpoint file, whose format kuiper/record/checkpoint.py defines."""
STATE_FILE = re.compile(r"[0-9a-f]+-[0-9a-f]{8}\.state")
"""The name of a file with states of nodes, beside the checkpoints that list it. It ends with the file's CRC-32."""
NO_RECORDS = (*PRIVATE, "job.json", "series.json", "proc.json", "endpoint.json", "starting.json", "model.json")
TAIL_BYTES = 1 << 16
"""Bytes by which the copy of a growing metrics.jsonl is compared. Its lines contain times, so a rollback shows."""
ANSWER_BYTES = 1 << 24
"""An answer ends after the folder with which it has reached this size."""


def is_record(name: str, final: bool) -> bool:
    """Tell if a file in the folder of a run or a process is fetched. Logs are fetched only after the end."""
    if name in NO_RECORDS or name.startswith(".") or os.sep in name:
        return False
    is_log = name == "log" or name.endswith(".log")
    return name in (METRICS, "training_perf") or name.endswith(".json") or (final and is_log)


def records_in(folder: str, final: bool) -> list[str]:
    """Return the names of the records in a folder. Each file is at least as new as those before it."""
    names = [entry.name for entry in os.scandir(folder) if entry.is_file(follow_symlinks=False)]
    return sorted((name for name in names if is_record(name, final)), key=lambda name: (name != EXIT, name != METRICS))


def mark(path: str, final: bool, size: int | None = None) -> tuple[int, str]:
    """Return a size and a digest that identify the first `size` bytes of a file, by default all."""
    size = os.path.getsize(path) if size is None else size
    start = max(0, size - TAIL_BYTES) if os.path.basename(path) == METRICS and not final else 0
    with open(path, "rb") as file:
        file.seek(start)
        return size, hashlib.sha256(file.read(size - start)).hexdigest()[:16]


def records_command(words: list[str]) -> int:
    """Run `records REQUEST...`, where a request is the JSON of [folder, final, {name: mark of the submitter's copy}].

    The answer has for each folder {name: [offset, compressed bytes from there on], or null if the copy is up to date}.
    It has null for a folder that does not exist, and "shared" for one that is the submitter's own.
    """
    found: dict[str, Any] = {}
    size = 0
    for folder, final, known in map(json.loads, words):
        if not os.path.isdir(folder) or _is_shared(folder):
            found[folder] = "shared" if os.path.isdir(folder) else None
            continue
        found[folder] = {}
        for name in records_in(folder, final):
            with suppress(FileNotFoundError):  # a resume removes exit.json
                found[folder][name] = change = _change(os.path.join(folder, name), final, known.get(name))
                size += len(change[1]) if change else 0
        if size > ANSWER_BYTES:
            break
    answer(found)
    return 0


def _change(path: str, final: bool, known: list[Any] | None) -> tuple[int, str] | None:
    """Return the offset and the content that bring a copy up to date; None if it is."""
    grows, offset = os.path.basename(path) == METRICS, 0
    if known and mark(path, final, known[0] if grows else None) == tuple(known):
        if not grows:
            return None
        offset = known[0]
    with open(path, "rb") as file:
        file.seek(offset)
        data = file.read()
    if grows:
        data = data[: data.rfind(b"\n") + 1]
    return (offset, base64.b64encode(zlib.compress(data, 1)).decode()) if data or not offset else None


def _is_shared(folder: str) -> bool:
    """Tell if the folder of a run or a process is in the submitter's run directory, which alone has a job.json."""
    return has(folder, "job.json") or has(os.path.dirname(folder), "job.json")


def written_command(words: list[str]) -> int:
    """Run `written WORK RECORD...`: print {name: [size, time, mode]} for the listed files that are still in WORK."""
    found = {}
    for record in words[1:]:
        for name, *_ in (read(record) or {}).get("files", ()):
            with suppress(FileNotFoundError):
                status = os.lstat(os.path.join(words[0], name))
                found[name] = status.st_size, int(status.st_mtime), status.st_mode
    answer(found)
    return 0


def hold_command(folders: list[str]) -> int:
    """Run `hold FOLDER...`: link checkpoints and saved models into FOLDER/.held, since the process soon removes them.

    The answer has {"names": the linked files, "shared": whether the folder is the submitter's own} for each folder.
    """
    found = {}
    for folder in filter(os.path.isdir, folders):
        shutil.rmtree(os.path.join(folder, HELD), ignore_errors=True)
        names = sorted(name for name in os.listdir(folder) if name == "model.json" or name.endswith(".safetensors"))
        if has(folder, CHECKPOINTS):
            for is_state in (False, True):  # The second listing has all state files of the checkpoints in the first.
                listed = os.listdir(os.path.join(folder, CHECKPOINTS))
                names += [os.path.join(CHECKPOINTS, name) for name in listed if name.endswith(".state") == is_state]
        held = []
        for name in names:
            with suppress(FileNotFoundError, IsADirectoryError):
                if not os.path.basename(name).startswith("."):  # else it is being written
                    link_or_copy(os.path.join(folder, name), os.path.join(folder, HELD, name))
                    held.append(name)
        found[folder] = {"names": held, "shared": _is_shared(folder)}
    answer(found)
    return 0


def verify_command(folders: list[str]) -> int:
    """Run `verify FOLDER...`, which prints {folder: the steps of its checkpoints that are not damaged}."""
    answer({folder: sorted(intact_steps(folder)) for folder in folders})
    return 0


def intact_steps(folder: str) -> set[int]:
    """Return the steps of a process's checkpoints that match their checksums, as do the files that they name."""
    names = os.listdir(os.path.join(folder, CHECKPOINTS)) if has(folder, CHECKPOINTS) else []
    states = {name for name in names if is_intact_state(os.path.join(folder, CHECKPOINTS, name))}
    return {step for step in checkpoint_steps(names) if _is_intact(folder, step, states)}


def state_files(checkpoint: BinaryIO) -> list[str]:
    """Return the names of the state files that an open checkpoint lists; [] if its header is damaged."""
    size = checkpoint.seek(0, os.SEEK_END)
    checkpoint.seek(0)
    length = int.from_bytes(checkpoint.read(HEADER_LENGTH.stop)[HEADER_LENGTH], "little")
    with suppress(ValueError, KeyError, TypeError):
        if length < size:
            return list(filter(STATE_FILE.fullmatch, json.loads(checkpoint.read(length))["files"]))
    return []


def is_intact_state(path: str) -> bool:
    """Return True if a state file exists and matches the checksum in its name."""
    if STATE_FILE.fullmatch(os.path.basename(path)):
        with suppress(OSError), open(path, "rb") as file:
            checksum = 0
            while piece := file.read(1 << 20):
                checksum = zlib.crc32(piece, checksum)
            return path.endswith("-%08x.state" % checksum)
    return False


def _is_intact(folder: str, step: int, states: set[str]) -> bool:
    with suppress(OSError), open(os.path.join(folder, CHECKPOINTS, "%d.checkpoint" % step), "rb") as file:
        start = file.read(HEADER_LENGTH.stop)
        digest = hashlib.sha256(start[HEADER_LENGTH])
        while piece := file.read(1 << 22):
            digest.update(piece)
        if digest.digest() != start[CHECKSUM]:
            return False
        file.seek(len(start))
        header = json.loads(file.read(int.from_bytes(start[HEADER_LENGTH], "little")))
        if not states.issuperset(header.get("files", ())):
            return False
        history = header["values"].get("serve", {}).get("history")
        if not (history and history["bytes"]):
            return True
        with open(os.path.join(folder, HISTORY), "rb") as evaluations:
            return bool(zlib.crc32(evaluations.read(history["bytes"])) == history["crc32"])
    return False


def release_command(folders: list[str]) -> int:
    """Run `release FOLDER...`, which undoes `hold`."""
    for folder in folders:
        shutil.rmtree(os.path.join(folder, HELD), ignore_errors=True)
    answer({})
    return 0
