"""The record of what a script has depended on and what it has left, written when it ends."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from kuiper.agent import files, inputs
from kuiper.identity.code_digest import file_digest
from kuiper.identity.environment import environment_of
from kuiper.work.folder import DOCUMENTS, IN_SNAPSHOT, WorkFolder, data_sources

_SOURCES = (".py", ".sh", ".yaml", ".yml", ".json", ".toml")


def record(
    folder: Path, config: Mapping[str, Any], rank: int, work: WorkFolder, words: Sequence[str], python: str
) -> None:
    """Write used.json, written.json, inputs.json and environment.json, and clear the work folder."""
    if work.is_owner:
        if (read := work.files_read()) is None:
            specs = {f"{IN_SNAPSHOT}/{name}" for name in work.layout["specs"]}
            read = {path: name for path, name in work.copies.items() if name not in specs}
        # It may have looked for those that its host did not get.
        absent = [f"{IN_SNAPSHOT}/{name}" for name in work.layout["left_out"] if not name.endswith(DOCUMENTS)]
        used = {"snapshot": [*read.values(), *absent], "outside": _named_outside(words), "is_exact": True}
        files.write(str(folder / "used.json"), used, sync=False)
        work.keep_written(folder)
    hosts = [process["host"] for process in config["processes"]]
    if hosts.index(hosts[rank]) == rank and (sources := data_sources(config)):
        found = {key: inputs.fingerprint(source, "") for key, source in sources.items()}
        files.write_bytes(str(folder / inputs.RECORD), json.dumps(found, indent=2).encode(), sync=False)
    if rank == 0:
        files.write(str(folder.parent / "environment.json"), environment_of(python), sync=False)


def _named_outside(words: Sequence[str]) -> list[dict[str, Any]]:
    """Describe the source files that a command names by their full paths. A job reads those, and not its copies."""
    paths = [Path(word) for word in words if os.path.isabs(word) and word.endswith(_SOURCES) and os.path.isfile(word)]
    return [
        {"name": path.name, "path": str(path), "digest": file_digest(path.read_bytes()), "statements": None}
        for path in paths
    ]
