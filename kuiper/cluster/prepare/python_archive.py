"""Get a Python for a host that cannot download one: the build that uv would take, or else a copy of this machine's."""

import os
import platform
import re
import subprocess
import sys
import sysconfig
import tarfile
import threading
from http.client import HTTPException
from pathlib import Path
from urllib.request import urlopen

from kuiper.agent.builds import Failed
from kuiper.agent.files import replacing
from kuiper.cluster.files import make_folder
from kuiper.cluster.paths import cache_folder
from kuiper.identity.code_digest import file_digest

RELEASES = "https://github.com/astral-sh/python-build-standalone/releases/download"
_LEFT_OUT = frozenset({"site-packages", "dist-packages", "__pycache__", "test"})
_one_archive = threading.Lock()


def python_archive(downloads: str, machine: str) -> Path:
    """Return a tar.gz in this user's cache, with an installation of Python in its folder `python`.

    Args:
        downloads: the output of `uv python list --show-urls` on the host.
        machine: the host's processor.

    Raises:
        Failed: none can be downloaded, and this machine is of another kind.
    """
    folder = make_folder(cache_folder() / "pythons")
    with _one_archive:
        try:
            return _download(downloads, folder)
        except (Failed, OSError, HTTPException) as error:
            if (sys.platform, platform.machine()) != ("linux", machine):
                raise Failed(str(error)) from error
        return _pack_own(folder)


def _download(downloads: str, folder: Path) -> Path:
    """Download the first of the listed builds. The host names the file, but never the server."""
    listed = re.search(r"/\d+/(cpython-[\w.%+-]+\.tar\.gz)", downloads)
    if not listed or os.environ.get("UV_PYTHON_DOWNLOADS") == "never":
        raise Failed("UV_PYTHON_DOWNLOADS is never" if listed else "uv there knows no build of it: update uv")
    path, server = folder / listed[1], os.environ.get("UV_PYTHON_INSTALL_MIRROR") or RELEASES
    if not path.exists():
        with urlopen(server.rstrip("/") + listed[0], timeout=30) as response, replacing(str(path)) as temporary:
            Path(temporary).write_bytes(response.read())
    return path


def _pack_own(folder: Path) -> Path:
    """Pack this interpreter, its standard library, and the shared libraries that its installation has for them."""
    prefix, library = Path(sys.base_prefix), Path(sysconfig.get_path("stdlib"))
    python = prefix / "bin" / f"python{sysconfig.get_python_version()}"
    path = folder / f"cpython-{platform.python_version()}-{file_digest(f'{prefix} {sys.version}'.encode())}.tar.gz"
    if not path.exists():
        linked = subprocess.run(["ldd", python, *library.glob("lib-dynload/*.so")], capture_output=True, text=True)
        needed = {Path(found).name for found in re.findall(r"=> (/.*) \(0x", linked.stdout)}
        shared = [prefix / "lib" / name for name in needed if (prefix / "lib" / name).exists()]
        with replacing(str(path)) as temporary, tarfile.open(temporary, "w:gz", compresslevel=1) as tar:
            for part in (python, library, *shared):
                tar.add(part.resolve(), f"python/{part.relative_to(prefix)}", filter=_unless_left_out)
    return path


def _unless_left_out(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
    return None if entry.issym() or Path(entry.name).name in _LEFT_OUT else entry
