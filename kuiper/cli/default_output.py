"""Keep `report` and `plot` from overwriting a file of the user's that happens to have their default name.

The state folder has a mark for the content of each file that they wrote. An edited file therefore counts as the user's.
"""

import hashlib
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from kuiper.cluster.paths import state_folder
from kuiper.errors import ConflictError


def default_output(path: Path, beside: Iterable[Path] = ()) -> Path:
    """Return a default path, or raise ConflictError if it, or a file that is written with it, is the user's."""
    for file in (path, *beside):
        if file.is_file() and not _mark(file).exists():
            remedy = f"name another file with -o, or overwrite this one with `-o {path}`"
            raise ConflictError(f"{file} exists, and kuiper has no record of writing it", remedy)
    return path


def remember_outputs(files: Iterable[Path]) -> None:
    """Allow later commands to overwrite these files, as long as they are unchanged."""
    with suppress(OSError):  # A read-only home folder must not fail the command.
        for mark in map(_mark, files):
            mark.parent.mkdir(parents=True, exist_ok=True)
            mark.touch()


def _mark(file: Path) -> Path:
    return state_folder() / "outputs" / hashlib.sha256(file.read_bytes()).hexdigest()
