"""Unpack a snapshot on a host.

The archive goes to FOLDER by a name of its own and a rename; where FOLDER is there already, another submit was
faster, which is as good.
"""

from __future__ import annotations

import os
import shutil
import sys
import tarfile
import tempfile

from .files import write_bytes

KERNELS = os.path.join("kuiper", "aggregation", "kernels")


def share_kernels(folder: str, version: str) -> None:
    """Keep what Numba compiles of one version of the kernels in one place for all snapshots that have it.

    Its index holds the contents of a kernel's file, but not those of the files that it includes: so the place is
    one for each version of all of them. Without it (no home that can be written to) a snapshot compiles for itself.
    """
    cache = os.environ.get("XDG_CACHE_HOME") or os.path.join(os.path.expanduser("~"), ".cache")
    place = os.path.join(cache, "kuiper", "kernels", version)
    try:
        os.makedirs(place, exist_ok=True)
        os.symlink(place, os.path.join(folder, KERNELS, "__pycache__"))
    except OSError:
        pass


def put_in_place(made: str, folder: str) -> None:
    """Rename a folder that is complete; raises OSError unless there is one under that name afterwards."""
    try:
        os.rename(made, folder)
    except OSError:
        if not os.path.isdir(folder):
            raise


def unpack_command(words: list[str]) -> int:
    """Unpack ARCHIVE into FOLDER; KERNELS names the version of the compiled kernels (see `share_kernels`)."""
    archive, folder, version = words
    try:
        made = tempfile.mkdtemp(prefix=".", dir=os.path.dirname(folder))
        try:
            with tarfile.open(archive) as tar:
                tar.extractall(made)
            share_kernels(made, version)
            put_in_place(made, folder)
        finally:
            shutil.rmtree(made, ignore_errors=True)  # it is in place, or useless
    finally:
        os.unlink(archive)
    return 0


def install_command(words: list[str]) -> int:
    """Write all into FOLDER, where others may write the same at once; __main__.py comes last, and then it is whole."""
    sources: dict[str, str] = sys.modules["remote"].sources
    os.makedirs(words[0], exist_ok=True)
    for name in sorted(sources, key=lambda name: (name == "__main__.py", name)):
        write_bytes(os.path.join(words[0], name), sources[name].encode())
    return 0
