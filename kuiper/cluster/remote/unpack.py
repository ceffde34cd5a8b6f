"""Install code on a host: the snapshot of a job, or the agent itself. Concurrent installations are safe."""

from __future__ import annotations

import os
import shutil
import sys
import tarfile
import tempfile
from contextlib import suppress

from .files import write_bytes

KERNELS = os.path.join("kuiper", "aggregation", "kernels")


def unpack_command(words: list[str]) -> int:
    """Run `unpack ARCHIVE FOLDER VERSION`, which also removes the archive. VERSION is that of `share_kernels`."""
    archive, folder, version = words
    try:
        made = tempfile.mkdtemp(prefix=".", dir=os.path.dirname(folder))
        try:
            with tarfile.open(archive) as tar:
                tar.extractall(made)
            share_kernels(made, version)
            put_in_place(made, folder)
        finally:
            shutil.rmtree(made, ignore_errors=True)
    finally:
        os.unlink(archive)
    return 0


def share_kernels(folder: str, version: str) -> None:
    """Link a snapshot's Numba cache to a folder that all snapshots with the same version of the kernels share.

    Numba's index covers the file of a kernel but not the files that it includes, so `version` covers all of them.
    """
    cache = os.environ.get("XDG_CACHE_HOME") or os.path.join(os.path.expanduser("~"), ".cache")
    shared = os.path.join(cache, "kuiper", "kernels", version)
    with suppress(OSError):  # without a writable home folder, each snapshot compiles for itself
        os.makedirs(shared, exist_ok=True)
        os.symlink(shared, os.path.join(folder, KERNELS, "__pycache__"))


def put_in_place(made: str, folder: str) -> None:
    """Rename a complete folder. It is no error if another process has created the target first."""
    try:
        os.rename(made, folder)
    except OSError:
        if not os.path.isdir(folder):
            raise


def install_command(words: list[str]) -> int:
    """Run `install FOLDER`: write the agent there, after it came as text (see kuiper/cluster/hosts/agent.py)."""
    sources: dict[str, str] = sys.modules["remote"].sources
    os.makedirs(words[0], exist_ok=True)
    for name in sorted(sources, key=lambda name: (name == "__main__.py", name)):  # the last file marks it complete
        write_bytes(os.path.join(words[0], name), sources[name].encode())
    return 0
