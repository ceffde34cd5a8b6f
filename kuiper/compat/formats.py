"""Format versions of stored files. Raise a version whenever an older kuiper would misread the file.

A file without a version is older than this table, and is read as version 1. The status files in the folder of a
process (proc.json, exit.json, heartbeat, ...) are covered by job.json, which every reader opens first.
"""

import json
from pathlib import Path, PurePath
from typing import Any

from kuiper.errors import NewerFormat

KEY = "format"
VERSIONS = {
    "agent.json": 1,
    "checkpoint": 3,
    "code.json": 1,
    "config.yaml": 1,
    "data.json": 1,
    "environment.json": 1,
    "job.json": 1,
    "kuiper-artifact.json": 1,
    "labels.json": 1,
    "launchers.json": 1,
    "metrics.jsonl": 1,
    "model.json": 1,
    "preprocessing.json": 1,
    "registry.json": 1,
    "setup.json": 1,
    "study.json": 2,
    "training_perf": 2,
}


def require_known(path: PurePath, content: Any, kind: str | None = None) -> None:
    """Raise NewerFormat if the parsed content of a file has a version above ours.

    Args:
        kind: a key of `VERSIONS`; by default the name of the file.
    """
    known = VERSIONS[kind or path.name]
    found = content.get(KEY) if isinstance(content, dict) else None
    if isinstance(found, int | float) and found > known:
        raise NewerFormat(
            f"{path} was written by a newer kuiper: it has format {found}, and this kuiper reads up to format {known}",
            "upgrade kuiper",
        )


def stamped(path: PurePath, content: Any) -> Any:
    """Add the format version to the content of a JSON file, if its name has one."""
    return {KEY: VERSIONS[path.name], **content} if path.name in VERSIONS else content


def unstamped(path: PurePath, content: dict[str, Any]) -> dict[str, Any]:
    """Check and remove the version that `stamped` added.

    Raises:
        NewerFormat: the file was written by a newer kuiper.
    """
    if path.name not in VERSIONS:
        return content
    require_known(path, content)
    return {key: value for key, value in content.items() if key != KEY}


def read_json(path: Path) -> dict[str, Any] | None:
    """Read the JSON object in a file; None when it is missing, unreadable or not an object."""
    try:
        value = json.loads(path.read_bytes())
    except OSError, ValueError:
        return None
    return unstamped(path, value) if isinstance(value, dict) else None
