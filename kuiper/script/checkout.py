"""A git repository of a script's own, at the top of its work folder.

The work folder usually lies within the user's checkout. Without a `.git` of its own, a script that looks for the top of
its project would run the original files, and its git commands would change the user's branch and index.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from contextlib import suppress

from kuiper.work.folder import WorkFolder

_SECONDS = 60


def add_repository(work: WorkFolder) -> None:
    """Clone the checkout around the project, if this host has one. The clone shares its objects and copies no file."""
    top = next((each for each in (work.original_root, *work.original_root.parents) if (each / ".git").exists()), None)
    if top is None:
        return
    clone, env = work.top / ".clone", {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
    commands = (
        ["git", "clone", "--quiet", "--shared", "--no-checkout", "--template=", "--", str(top), str(clone)],
        ["git", "-C", str(clone), "read-tree", "HEAD"],
    )
    with suppress(OSError, subprocess.SubprocessError):  # Git may be missing, or the checkout may have no commit.
        for command in commands:
            subprocess.run(
                command, env=env, stdin=subprocess.DEVNULL, capture_output=True, timeout=_SECONDS, check=True
            )
    with suppress(OSError):
        (clone / ".git").rename(work.root / ".git")
    shutil.rmtree(clone, ignore_errors=True)
    (work.root / ".git").mkdir(exist_ok=True)


def remove_repository(work: WorkFolder) -> None:
    """Remove the clone, so that it does not count among the files that the script has written."""
    shutil.rmtree(work.root / ".git", ignore_errors=True)
