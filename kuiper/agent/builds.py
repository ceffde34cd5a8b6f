"""Build a virtual environment with uv, or with venv and pip. A build outlives the connection that started it.

Each build has its own folder, WORK, with order.json, state.json and a log. The environment is made there and renamed
into place once it works. So builds are safe when they are interrupted, or run on hosts that share the folder.
"""

from __future__ import annotations

import configparser
import contextlib
import fcntl
import glob
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import time
import zipfile
from collections.abc import Callable, Sequence

from .copies import put_in_place
from .files import answer, has, read, tail, write, write_bytes
from .processes import alive, full_identity, send
from .protocol import RECIPE, BuildOrder, BuildResult, BuildState
from .pythons import BROUGHT, find_python

ORDER, STATE, OWNER, LOG = "order.json", "state.json", "owner.json", "log"
WATCH_SECONDS, CANCEL_SECONDS, TICK = 1.0, 15.0, 0.05
UV_FOLDERS = ("~/.local/bin", "~/.cargo/bin")
"""Folders of uv's installer. They are often missing from PATH in a shell that is not interactive."""
REDIRECTING = (
    "PYTHONPATH", "PYTHONHOME", "VIRTUAL_ENV", "PIP_TARGET", "PIP_PREFIX", "PIP_ROOT", "UV_PYTHON", "UV_SYSTEM_PYTHON",
    "UV_TORCH_BACKEND",
)  # fmt: skip
"""Variables that would make an installer look or write outside of the new environment."""
PIP_TO_UV = {
    "index-url": "UV_INDEX_URL", "extra-index-url": "UV_EXTRA_INDEX_URL", "find-links": "UV_FIND_LINKS",
    "trusted-host": "UV_INSECURE_HOST", "cert": "SSL_CERT_FILE",
}  # fmt: skip
OFFLINE = re.compile(
    r"connection broken by|ConnectionError|error sending request|Failed to fetch|[Nn]etwork .*disabled"
)
"""Output of pip or uv when an index cannot be reached."""
STEP = re.compile(r"\s*((?:Collecting|Downloading|Installing collected packages|Building|Resolved|Prepared)[^(:]*)")
ABOUT = (
    "import importlib.util, os, sys; print('%d.%d' % sys.version_info[:2], "
    "all(map(importlib.util.find_spec, ('venv', 'ensurepip'))), os.path.realpath(sys.executable))"
)
MARKERS = """
import json, os, platform, sys
version = platform.python_version()
print(json.dumps({
    "implementation_name": sys.implementation.name, "implementation_version": version, "os_name": os.name,
    "platform_machine": platform.machine(), "platform_release": platform.release(), "sys_platform": sys.platform,
    "platform_system": platform.system(), "platform_version": platform.version(), "python_full_version": version,
    "platform_python_implementation": platform.python_implementation(),
    "python_version": "%d.%d" % sys.version_info[:2],
}))
"""
"""Prints the values of environment markers (PEP 508), which decide the dependencies of a package."""


class Failed(Exception):
    """A command failed. The argument is its output."""

    @property
    def offline(self) -> bool:
        return bool(OFFLINE.search(self.args[0]))

    def __str__(self) -> str:
        lines = [line.strip()[:300] for line in self.args[0].splitlines() if line.strip() and not STEP.match(line)]
        return re.sub(r"://[^/@\s]+@", "://", "\n".join(lines[-6:]))  # an index URL may hold a password


def pip_settings() -> dict[str, str]:
    """Return the settings of pip on this host, from its files and variables. pip itself may be missing."""
    shared = (os.environ.get("XDG_CONFIG_DIRS") or "/etc/xdg").split(os.pathsep)
    own = os.environ.get("XDG_CONFIG_HOME") or "~/.config"
    named = os.environ.get("PIP_CONFIG_FILE", "")
    files = [*(path + "/pip/pip.conf" for path in shared), "/etc/pip.conf", "~/.pip/pip.conf", own + "/pip/pip.conf"]
    parser = configparser.RawConfigParser(strict=False)
    with contextlib.suppress(configparser.Error, UnicodeError):
        parser.read([] if named == os.devnull else [os.path.expanduser(path) for path in (*files, named)])
    found = [item for section in ("global", "install") if parser.has_section(section) for item in parser.items(section)]
    found += [(name[4:].lower(), value) for name, value in os.environ.items() if name.startswith("PIP_")]
    return {name.replace("_", "-"): value for name, value in found}


def uv_is_configured() -> bool:
    """Tell if the user has configured uv's sources, which then take precedence over pip's."""
    own = os.path.expanduser(os.environ.get("XDG_CONFIG_HOME") or "~/.config")
    variables = ("UV_INDEX", "UV_DEFAULT_INDEX", "UV_INDEX_URL", "UV_CONFIG_FILE")
    return any(map(os.environ.get, variables)) or any(map(os.path.exists, (own + "/uv/uv.toml", "/etc/uv/uv.toml")))


class Installer:
    """Installer of one virtual environment. Its methods raise `Failed` if a tool fails.

    Args:
        work: a folder for the environment, `venv`, and for temporary files: /tmp is often too small for CUDA's wheels.
        uv: path of uv; None to use venv and pip.
        report: called with each line of progress.
    """

    def __init__(self, work: str, uv: str | None, report: Callable[[str], None]) -> None:
        self.work, self.uv, self.report = work, uv, report
        self.folder = os.path.join(work, "venv")
        self.python = os.path.join(self.folder, "bin", "python")
        self.env = {name: value for name, value in os.environ.items() if name not in REDIRECTING}
        self.env.update(TMPDIR=work, PYTHONUNBUFFERED="1", NO_COLOR="1")
        self.uv_options = []
        if uv and not uv_is_configured():  # uv ignores pip's configuration, where sites name their mirrors
            settings = pip_settings()
            for name in PIP_TO_UV.keys() & settings.keys():
                self.env.setdefault(
                    PIP_TO_UV[name], ("," if name == "find-links" else " ").join(settings[name].split())
                )
            self.env.setdefault("UV_INDEX_STRATEGY", "unsafe-best-match")  # as pip searches
            if settings.get("no-index", "").lower() in ("1", "true", "yes", "on"):
                self.uv_options.append("--no-index")

    def run(self, argv: Sequence[str]) -> str:
        """Run a command and return its output, or raise Failed."""
        lines = []
        try:
            with subprocess.Popen(
                argv, env=self.env, cwd=self.work,
                stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
            ) as child:  # fmt: skip
                for line in child.stdout or ():
                    lines.append(line.decode(errors="replace"))
                    step = STEP.match(lines[-1])
                    if step and "://" not in lines[-1]:
                        self.report(step.group(1).strip()[:100])
        except OSError as error:
            raise Failed(str(error)) from error
        if child.returncode:
            raise Failed("".join(lines) or "%s ended with code %d" % (argv[0], child.returncode))
        return "".join(lines)

    def create(self, versions: Sequence[str], only_own: bool, base: str) -> str:
        """Create the environment; return "" or the reason why that needs uv.

        Args:
            versions: acceptable versions of Python, the preferred one first.
            only_own: the spec chose this interpreter, so take it if its version is acceptable.
            base: kuiper's folder.
        """
        own = "%d.%d" % sys.version_info[:2]
        wanted = [own] if only_own and own in versions else versions
        candidates = (sys.executable if each == own else find_python(["python" + each], base) for each in wanted)
        reason = "Python is %s, and the job needs %s to %s" % (own, min(versions), max(versions))
        python = versions[0]  # uv finds or downloads it
        for candidate in filter(None, candidates):
            try:
                version, has_venv, path = self.run([candidate, "-I", "-c", ABOUT]).splitlines()[-1].split(" ", 2)
            except (Failed, ValueError, IndexError):
                continue
            if version in versions and (self.uv or has_venv == "True"):
                python = path
                break
            if version in versions:
                reason = "%s cannot create virtual environments: it lacks the module ensurepip" % path
        else:
            if not self.uv:
                return reason
        shutil.rmtree(self.folder, ignore_errors=True)
        self.report("creating a virtual environment with %s" % ("uv" if self.uv else "venv"))
        create = [self.uv, "venv", "--no-project", "--python", python] if self.uv else [python, "-I", "-m", "venv"]
        try:
            self.run([*create, self.folder])
        except Failed as error:
            if python != versions[0]:
                raise
            return "%s; uv could not get it: %s" % (reason, error)
        return ""

    def downloads(self, version: str) -> str:
        """Return uv's list of the builds of a Python for this host; "" if it has none."""
        with contextlib.suppress(Failed):
            return self.run([self.uv or "uv", "python", "list", "--only-downloads", "--show-urls", version])
        return ""

    def install(self, *words: str, impatient: bool = False) -> None:
        """Install packages. Modules are compiled when they are first imported: a job uses few of them.

        Args:
            impatient: give up early on an index that does not answer.
        """
        if self.uv:
            options = [option for option in self.uv_options if option not in words]
            self.run([self.uv, "pip", "install", "--python", self.python, *options, *words])
            return
        quiet = ["--disable-pip-version-check", "--no-input", "--progress-bar=off", "--no-compile", "--no-user"]
        limits = ["--retries=1", "--timeout=15"] if impatient else []
        self.run([self.python, "-m", "pip", "install", *quiet, *limits, *words])


def find_uv() -> str | None:
    """Return the path of uv on this host, or None."""
    return shutil.which("uv", path=os.pathsep.join([os.environ.get("PATH", ""), *map(os.path.expanduser, UV_FOLDERS)]))


class Offline(Exception):
    """The host cannot get the packages by itself."""


def sent_uv(work: str) -> str | None:
    """Unpack uv from a wheel that the submitter has sent; None if there is none."""
    path = os.path.join(work, "uv")
    for wheel in glob.glob(os.path.join(glob.escape(work), "tools", "uv-*.whl")):
        with zipfile.ZipFile(wheel) as archive:
            for name in archive.namelist():
                if name.endswith(".data/scripts/uv"):
                    write_bytes(path, archive.read(name), 0o755, sync=False)
                    return path
    return None


def unpack_sent_python(installer: Installer, base: str) -> None:
    """Install the Python that the submitter has sent, if any, in kuiper's folder. Raise Failed if it does not run."""
    made = os.path.join(installer.work, "python")
    for archive in glob.glob(os.path.join(glob.escape(installer.work), "archive", "*.tar.gz")):
        shutil.unpack_archive(archive, installer.work)
        installer.run([*glob.glob(glob.escape(made) + "/bin/python3.??"), "-I", "-c", "import ctypes, ssl, zlib"])
        os.makedirs(os.path.join(base, BROUGHT), exist_ok=True)
        put_in_place(made, os.path.join(base, BROUGHT, os.path.basename(archive)[: -len(".tar.gz")]))


def install_torch(installer: Installer, order: BuildOrder) -> str:
    """Install the first build of torch that a source has, without its dependencies; return its requirement.

    The configured sources are tried before PyTorch's index. Only torch and torchvision come from that index.

    Raises:
        Offline: no source has any of the builds.
    """
    pins, builds = order["recipe"]["pins"], order["builds"]
    if not builds:
        return "torch==" + pins["torch"]
    reason = ""
    for from_index in (False, True):
        for build, index in builds.items():
            source = ["--no-deps", *(["--index-url", index] if from_index else [])]
            wanted = "torch==%s+%s" % (pins["torch"], build)
            installer.report("installing " + wanted)
            try:
                installer.install(*source, wanted, impatient=True)
            except Failed as error:
                reason = str(error)
                if error.offline:
                    break
                continue
            if "torchvision" in pins:
                with contextlib.suppress(Failed):  # kuiper also works with the default build
                    installer.install(*source, "torchvision==%s+%s" % (pins["torchvision"], build), impatient=True)
            return wanted
    raise Offline("no source has torch %s as %s: %s" % (pins["torch"], " or ".join(builds), reason))


def install(installer: Installer, order: BuildOrder) -> None:
    """Install all packages: from the wheels that the submitter has sent, or else from the host's sources.

    Raises:
        Offline: the submitter must send wheels.
        Failed: the installer failed for another reason.
    """
    recipe, sent = order["recipe"], order.get("sent")
    if not sent and not order["download"]:
        raise Offline("")
    wanted = sent or [install_torch(installer, order), *recipe["libraries"], *recipe["requirements"]]
    pins = ["%s==%s" % pin for pin in recipe["pins"].items()]
    for name, lines in (("requirements.txt", wanted), ("constraints.txt", pins)):
        write_bytes(os.path.join(installer.work, name), "\n".join(lines).encode(), sync=False)
    installer.report("installing packages")
    source = ["--no-index", "--find-links", os.path.relpath(order["wheels"], installer.work)] if sent else []
    try:
        installer.install(*source, "-r", "requirements.txt", "-c", "constraints.txt")
    except Failed as error:
        if error.offline and not sent:
            raise Offline(str(error)) from error
        raise


def relocate(folder: str, target: str) -> None:
    """Make the scripts of an environment, such as `activate` and `torchrun`, name the folder that it will have."""
    old, new = (os.fsencode(os.path.relpath(path, os.path.dirname(target))) for path in (folder, target))
    for entry in os.scandir(os.path.join(folder, "bin")):
        if entry.is_file(follow_symlinks=False) and entry.stat().st_size < 1 << 20:
            with open(entry.path, "rb") as file:
                text = file.read()
            if old in text and b"\0" not in text:
                write_bytes(entry.path, text.replace(old, new), entry.stat().st_mode & 0o777, sync=False)


def build(work: str, order: BuildOrder, report: Callable[[str], None]) -> BuildResult:
    """Build the environment, or return what the submitter must send first."""
    installer, target = Installer(work, find_uv() or sent_uv(work), report), order["folder"]
    if not os.path.exists(installer.python):  # else an earlier round of this build has made it
        base = os.path.dirname(os.path.dirname(target))
        try:
            unpack_sent_python(installer, base)
        except Failed as error:
            return {"needs": "python", "why": "the Python that was sent does not run there: %s" % error}
        reason = installer.create(order["pythons"], bool(order["recipe"]["python"]), base)
        if reason and not installer.uv:
            return {"needs": "uv", "why": reason}
        if reason:
            return {"needs": "python", "why": reason, "downloads": installer.downloads(order["pythons"][0])}
    if not order["recipe"]["pins"]:  # A script needs only a Python, which the host now has.
        return {"ready": True}
    try:
        install(installer, order)
    except Offline as error:
        markers = json.loads(installer.run([installer.python, "-I", "-c", MARKERS]).splitlines()[-1])
        return {"needs": "wheels", "why": str(error), "markers": markers}
    report("importing torch")
    installer.run([installer.python, "-I", "-c", "import torch"])
    relocate(installer.folder, target)
    write(os.path.join(installer.folder, RECIPE), order["recipe"], mode=0o600)  # URLs may have tokens
    if os.path.isdir(target) and not has(target, RECIPE):  # partly removed
        os.rename(target, os.path.join(work, "damaged"))
    put_in_place(installer.folder, target)
    return {"ready": True}


def builder_command(words: list[str]) -> int:
    """Run `builder WORK`: build the environment of WORK/order.json, and write the result to WORK/state.json."""
    work = words[0]
    order: BuildOrder = read(work, ORDER) or BuildOrder()

    def report(step: str) -> None:
        _write_state(work, {"step": step})

    stem = work.rpartition(".")[0]
    result: BuildResult = {"ready": True}
    try:
        with open(stem + ".lock", "ab") as lock:
            with contextlib.suppress(OSError):  # the lock only saves work, and not every file system has locks
                try:
                    fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                except BlockingIOError:
                    report("waiting for another installation of this environment")
                    fcntl.flock(lock, fcntl.LOCK_EX)
            for other in glob.glob(glob.escape(stem) + ".*"):
                if other != work and _is_abandoned(other):
                    shutil.rmtree(other, ignore_errors=True)
            if not has(order["folder"], RECIPE):
                result = build(work, order, report)
            if result.get("ready"):
                shutil.rmtree(order["wheels"], ignore_errors=True)
                with contextlib.suppress(OSError):
                    os.unlink(stem + ".lock")
    except (Failed, OSError) as error:
        result = {"error": str(error)}
        shutil.rmtree(os.path.join(work, "venv"), ignore_errors=True)  # the submitter may be gone
    _write_state(work, {"result": result})
    return 0


def _write_state(work: str, state: BuildState) -> None:
    write(os.path.join(work, STATE), state, sync=False)


def _is_abandoned(work: str) -> bool:
    """Tell if a build was started on this host and died. Hosts may share the folder."""
    owner = read(work, OWNER) or {}
    return owner.get("node") == os.uname().nodename and not _is_running(work) and "result" not in _read_state(work)


def _is_running(work: str) -> bool:
    owner = read(work, OWNER)
    return bool(owner) and "pid" in owner and alive(owner)


def _read_state(work: str) -> BuildState:
    return read(work, STATE) or BuildState()


def builds_command(words: list[str]) -> int:
    """Run `builds start WORK COMMAND...`, `builds watch WORK STEP` or `builds cancel WORK`."""
    action, work = words[:2]
    if action == "start":
        _start(work, words[2:])
    elif action == "cancel":
        _cancel(work)
    answer(_watch(work, words[2]) if action == "watch" else {})
    return 0


def _start(work: str, argv: list[str]) -> None:
    """Run a command below a detached parent, which passes SIGTERM on to it and ends with it."""
    _write_state(work, {"step": ""})
    pid = os.fork()
    if pid:
        write(os.path.join(work, OWNER), full_identity(pid), sync=False)
        return
    try:
        os.setsid()
        log = os.open(os.path.join(work, LOG), os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        for number, file in enumerate((os.open(os.devnull, os.O_RDONLY), log, log)):
            os.dup2(file, number)
        child = subprocess.Popen(argv)
        signal.signal(signal.SIGTERM, lambda *_: child.terminate())
        child.wait()
    finally:
        os._exit(0)


def _watch(work: str, known: str) -> BuildState:
    """Return {step} once it differs from `known` or a second has passed; {result} once the build has ended."""
    deadline = time.monotonic() + WATCH_SECONDS
    while _is_running(work):
        step = _read_state(work).get("step", known)
        if step != known or time.monotonic() > deadline:
            return {"step": step}
        time.sleep(TICK)
    died: BuildResult = {"error": "the installation was ended early. " + tail(os.path.join(work, LOG), 500).strip()}
    return {"result": _read_state(work).get("result") or died}


def _cancel(work: str) -> None:
    """End a build if it is running, and remove its folder."""
    if _is_running(work):
        send(read(work, OWNER), signal.SIGTERM)
    deadline = time.monotonic() + CANCEL_SECONDS
    while _is_running(work) and time.monotonic() < deadline:
        time.sleep(TICK)
    shutil.rmtree(work, ignore_errors=True)
