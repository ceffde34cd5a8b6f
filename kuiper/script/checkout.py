"""A git repository of a script's own, at the top of its work folder.

The work folder usually lies within the user's checkout. Without a `.git` of its own, a script that looks for the top of
its project would run the original files, and its git commands would change the user's branch and index.
"""

import os
import re
import shutil
import subprocess
from contextlib import suppress
from pathlib import Path

from kuiper.work.folder import WorkFolder, checkout_around

_SECONDS = 60
_SETTINGS = "remote.origin.url", "user.name", "user.email"


def add_repository(work: WorkFolder) -> None:
    """Clone the checkout around the project, if this host has one. The clone shares its objects and copies no file."""
    top = checkout_around(work.original_root)
    if top is None:
        return
    clone = work.top / ".clone"
    with suppress(OSError, subprocess.SubprocessError):  # Git may be missing, or the checkout may have no commit.
        _git(work.top, "clone", "--quiet", "--shared", "--no-checkout", "--template=", "--", str(top), str(clone))
        (clone / ".git").rename(work.root / ".git")
        _git(work.root, "remote", "remove", "origin")  # A push would reach the user's checkout.
        _git(work.root, "read-tree", "HEAD")
        _hide_what_copying_changed(work, top)
        for entry in filter(None, os.fsdecode(_git(top, "config", "--local", "--list", "-z")).split("\0")):
            key, _, value = entry.partition("\n")
            if key in _SETTINGS:
                _git(work.root, "config", "--", key, re.sub(r"^(https?://)[^/]*@", r"\1", value))  # without a login
    shutil.rmtree(clone, ignore_errors=True)
    (work.root / ".git").mkdir(exist_ok=True)


def _hide_what_copying_changed(work: WorkFolder, top: Path) -> None:
    """Make `git status` ignore the links and the files that were left out, for scripts that insist on a clean tree."""
    links = [os.path.relpath(link, work.root) for link in work.links]
    (work.root / ".git/info").mkdir(exist_ok=True)
    with open(work.root / ".git/info/exclude", "wb") as exclude:
        exclude.writelines(os.fsencode("/" + re.sub(r"[*?\[\\]", r"\\\g<0>", link) + "\n") for link in links)
        with suppress(OSError):
            exclude.write((top / ".git/info/exclude").read_bytes())
    tracked = filter(None, os.fsdecode(_git(work.root, "ls-files", "-z")).split("\0"))
    left_out = [name for name in tracked if str(work.root / name) not in work.copies and os.path.lexists(top / name)]
    _git(work.root, "update-index", "--skip-worktree", "-z", "--stdin", given=os.fsencode("\0".join(left_out)))


def _git(folder: Path, *words: str, given: bytes = b"") -> bytes:
    env = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
    command = ["git", "-C", str(folder), *words]
    return subprocess.run(command, env=env, input=given, capture_output=True, timeout=_SECONDS, check=True).stdout


def remove_repository(work: WorkFolder) -> None:
    """Remove the clone, so that it does not count among the files that the script has written."""
    shutil.rmtree(work.root / ".git", ignore_errors=True)
