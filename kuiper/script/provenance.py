"""The record of what a script has depended on and what it has left, written when it ends."""

import os
import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from kuiper.agent import files
from kuiper.identity.environment import environment_of
from kuiper.script.checkout import remove_repository
from kuiper.script.command import project_python
from kuiper.script.events import Events
from kuiper.script.leftovers import LIST
from kuiper.script.outside import outside_files
from kuiper.work.folder import DOCUMENTS, IN_SNAPSHOT, WorkFolder
from kuiper.work.startup.sitecustomize import READ

_UNKNOWN: dict[str, Any] = {"python": None, "executable": None, "packages": {}}


def record(
    folder: Path,
    config: Mapping[str, Any],
    rank: int,
    work: WorkFolder,
    events: Events,
    words: Sequence[str],
    python: str,
    began: float,
) -> None:
    """Write used.json, written.json and environment.json, and clear the work folder."""
    if work.is_owner:
        if (read := work.files_read()) is None:
            specs = {f"{IN_SNAPSHOT}/{name}" for name in work.layout["specs"]}
            read = {
                path: name for path, name in work.copies.items() if name not in specs and not name.endswith(DOCUMENTS)
            }
        # It may have looked for those that its host did not get.
        absent = [f"{IN_SNAPSHOT}/{name}" for name in work.layout["left_out"] if not name.endswith(DOCUMENTS)]
        outside, stamps = outside_files(work, words, read, events.take(READ), python, began)
        before = files.read(str(folder), "used.json") or {}  # A checkpoint depends on these.
        used: dict[str, Any] = {
            "snapshot": sorted({*read.values(), *absent, *before.get("snapshot", ())}),
            "outside": outside,
        }
        used |= {"stamps": stamps | before.get("stamps", {}), "machine": os.uname().nodename, "is_exact": True}
        files.write(str(folder / "used.json"), used, sync=False)
        remove_repository(work)
        events.path.unlink(missing_ok=True)
        (work.top / LIST).unlink(missing_ok=True)
        work.keep_written(folder)
    if rank == 0:
        program = words[0] if words else ""  # Another program, such as a shell script, may choose any interpreter.
        is_beside = os.path.dirname(shutil.which(program, path=os.path.dirname(python)) or "") == os.path.dirname(
            python
        )
        unknown = {} if is_beside or project_python(program, work.original) else _UNKNOWN
        files.write(str(folder.parent / "environment.json"), environment_of(python) | unknown, sync=False)
