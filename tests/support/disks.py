"""A small disk that a test can fill."""

import contextlib
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

PAGE = 4096


class Disk:
    """A small file system of its own."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.ballast = folder / "ballast"
        folder.mkdir()

    def mount(self, options: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(["mount", "-t", "tmpfs", "-o", options, "tmpfs", str(self.folder)],
                              capture_output=True, text=True)

    def fill(self, leaving: int) -> None:
        with open(self.ballast, "ab", buffering=0) as file, contextlib.suppress(OSError):
            while self.free > leaving:
                file.write(b"x" * PAGE)

    @property
    def free(self) -> int:
        return os.statvfs(self.folder).f_bavail * PAGE


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Disk]:
    disk = Disk(tmp_path / ".disk")
    mounted = disk.mount("size=32m")  # it also holds the copy of the code, with its bytecode
    if mounted.returncode:
        pytest.skip(f"needs root, who may mount a tmpfs: {mounted.stderr.strip()}")
    yield disk
    subprocess.run(["umount", "--lazy", str(disk.folder)], check=True)
