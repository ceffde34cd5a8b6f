"""The file of weights that a job starts from. It travels to every host with the code, named by its content."""

import hashlib
import os
from collections.abc import Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Any

from kuiper.files.user_paths import expanded
from kuiper.results.preprocessing import PREPROCESSING, preprocessing_file

FOLDER = "weights"
"""Folder of such files in a snapshot of the code."""
SAVED = Path("ps", "model.safetensors")
"""The trained model in a run directory."""


def beside_spec(given: Any, spec_folder: Path) -> Any:
    """Return a relative `init_from` in full if it exists beside the spec, and not in the working directory."""
    is_beside = isinstance(given, str) and not os.path.exists(given) and os.path.exists(spec_folder / given)
    return os.path.normpath(spec_folder / given) if is_beside else given


def weights_path(given: str) -> Path:
    """Return the file in full that `init_from` names: a file, or a run directory that has a trained model."""
    path = Path(expanded(given)).absolute()
    return path / SAVED if path.is_dir() else path


def weights_record(given: Any) -> dict[str, str] | None:
    """Return what a resolved configuration says of the file: where it is, and the digest of its content.

    The digest also covers a `preprocessing` file beside it.
    None stands for no file, also where the named one cannot be read.
    """
    if not isinstance(given, str):
        return None
    path = weights_path(given)
    try:
        beside = preprocessing_file(path)
        statuses = {file: os.stat(file) for file in filter(None, (path, beside))}
        digest = "-".join(_digest(file, status.st_mtime_ns, status.st_size) for file, status in statuses.items())
        return {"file": str(path), "digest": digest, **({"preprocessing": PREPROCESSING} if beside else {})}
    except OSError:
        return None


def staged_name(record: Mapping[str, str]) -> str:
    """Return the name that the file has in a snapshot."""
    if "preprocessing" in record:
        return f"{FOLDER}/{record['digest']}/{SAVED.name}"
    return f"{FOLDER}/{record['digest']}{Path(record['file']).suffix}"


def staged_weights(confs: Sequence[Mapping[str, Any]], parents: Sequence[Mapping[str, Any]]) -> dict[str, Path]:
    """Return the files that some resolved jobs and forks start from, by their names in a snapshot."""
    records = [weights_record(conf.get("init_from")) for conf in confs]
    files = {staged_name(record): Path(record["file"]) for record in records if record}
    beside = {str(Path(name).with_name(PREPROCESSING)): preprocessing_file(file) for name, file in files.items()}
    files |= {f"{parent_folder(one)}/{file.name}": file for one in parents for file in Path(one["folder"]).iterdir()}
    return files | {name: file for name, file in beside.items() if file}


def parent_folder(parent: Mapping[str, Any]) -> str:
    """Return the folder in a snapshot that has the checkpoint which a fork starts from."""
    return f"{FOLDER}/{parent['run_id']}-{parent['step']}"


@cache
def _digest(path: Path, changed: int, size: int) -> str:
    """Return the digest of a file; it is read once for all jobs of a command."""
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()[:20]
