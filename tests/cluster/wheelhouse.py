"""A package index on this machine, with small wheels in place of the libraries that an environment needs."""

import os
import shutil
import sys
import threading
import zipfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from importlib import metadata
from pathlib import Path

from kuiper.cluster.prepare.packages import LIBRARIES

UV = shutil.which("uv", path=os.pathsep.join([os.path.dirname(sys.executable), os.environ.get("PATH", "")]))
TORCH = metadata.version("torch").partition("+")[0]


def publish(index: Path, name: str, version: str, files: Mapping[str, str | bytes] = {}, requires: Sequence[str] = (),
            tag: str = "py3-none-any") -> Path:
    """Write a wheel into the folder of an index."""
    stem = f"{name.lower().replace('-', '_')}-{version}"
    path = index / name.lower() / f"{stem}-{tag}.whl"
    path.parent.mkdir(parents=True, exist_ok=True)
    about = f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n"
    contents = {
        **files,
        f"{stem}.dist-info/METADATA": about + "".join(f"Requires-Dist: {one}\n" for one in requires),
        f"{stem}.dist-info/WHEEL": f"Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: {tag}\n",
    }
    contents[f"{stem}.dist-info/RECORD"] = "".join(f"{file},,\n" for file in [*contents, f"{stem}.dist-info/RECORD"])
    with zipfile.ZipFile(path, "w") as wheel:
        for file, content in contents.items():
            wheel.writestr(file, content)
    return path


def publish_libraries(folder: Path, working: bool = False) -> None:
    """Publish kuiper's libraries in `simple`, at our versions and a newer one, and builds of torch in `whl`.

    Args:
        working: the environment reaches our own libraries through a .pth file, so that jobs train in it. Otherwise the
            modules are empty.
    """
    ours = "\n".join(path for path in sys.path if path.endswith("site-packages"))
    for module, name in LIBRARIES.items():
        files = {f"{module}/__init__.py": ""} if not working else {"ours.pth": ours} if name == "numpy" else {}
        for version in (metadata.version(name).partition("+")[0], "999"):
            publish(folder / "simple", name, version, files)
        for build in ("cpu", "cu126", "cu130") if name == "torch" else ():
            needs = [] if build == "cpu" else [f'nvidia-stub-{build}; platform_system == "Linux"']
            publish(folder / "whl" / build, name, f"{TORCH}+{build}", files, needs)
            publish(folder / "simple", f"nvidia-stub-{build}", "1")


class Index(ThreadingHTTPServer):
    """Serves a folder.

    Attributes:
        requests: path and user agent of each request.
        open: while it is cleared, downloads of numpy wait, and set `waiting`.
    """

    def __init__(self, folder: Path) -> None:
        super().__init__(("127.0.0.1", 0), partial(_Handler, directory=str(folder)))
        self.folder, self.url = folder, f"http://127.0.0.1:{self.server_port}"
        self.requests: list[tuple[str, str]] = []
        self.open, self.waiting = threading.Event(), threading.Event()
        self.open.set()

    def handle_error(self, *_: object) -> None:
        """An installer that was killed is no error."""


class _Handler(SimpleHTTPRequestHandler):
    server: Index

    def do_GET(self) -> None:
        self.server.requests.append((self.path, self.headers["User-Agent"].partition("/")[0]))
        if "/numpy-" in self.path and not self.server.open.is_set():
            self.server.waiting.set()
            self.server.open.wait()
        super().do_GET()

    def log_message(self, *_: object) -> None:
        pass


@contextmanager
def served(folder: Path) -> Iterator[Index]:
    """Serve a folder during a block."""
    folder.mkdir(exist_ok=True)
    with Index(folder) as index:
        threading.Thread(target=index.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield index
        finally:
            index.open.set()
            index.shutdown()


def only_this(index: Index) -> dict[str, str]:
    """Variables that keep pip and uv from asking any other server."""
    return {"PIP_CONFIG_FILE": os.devnull, "PIP_INDEX_URL": f"{index.url}/simple", "PIP_EXTRA_INDEX_URL": "",
            "PIP_FIND_LINKS": "", "PIP_NO_CACHE_DIR": "1", "UV_PYTHON_DOWNLOADS": "never", "UV_HTTP_RETRIES": "0"}
