"""Pack and install snapshots: read-only, content-addressed copies of the code that a job's processes run.

Edits after a submit therefore change no running job. A lease keeps `clean` from removing a snapshot that a command is
about to use.
"""

import gzip
import importlib.util
import io
import json
import os
import secrets
import shutil
import subprocess
import tarfile
import tempfile
import threading
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path, PurePath, PurePosixPath
from typing import TYPE_CHECKING, Any

import kuiper
from kuiper import recipes
from kuiper.agent import copies, files
from kuiper.cluster.files import make_folder
from kuiper.cluster.hosts.agent import carried
from kuiper.cluster.hosts.connect import connect
from kuiper.cluster.hosts.host import Host
from kuiper.cluster.hosts.parallel import in_parallel
from kuiper.cluster.paths import absolute
from kuiper.cluster.prepare.own_modules import path_module_files
from kuiper.config.compose import attempt
from kuiper.errors import HostError, KuiperError
from kuiper.identity.code_digest import LAYOUT, MANIFEST, contents_of, digest_of, file_digest
from kuiper.kinds.private_files import readers
from kuiper.kinds.project import ProjectFiles, has_work_folder, project_of
from kuiper.spec.address import Address
from kuiper.spec.hostnames import LOCAL
from kuiper.spec.weights import FOLDER as WEIGHTS
from kuiper.spec.weights import staged_weights

if TYPE_CHECKING:
    from kuiper.spec.job import Spec

ENTRY = PurePosixPath("kuiper", "run.py")
"""A file that every snapshot has."""
SPEC = "spec"
"""Folder of the user's modules in a snapshot."""
UNPACK_TIMEOUT = 60.0
PACKAGE = Path(kuiper.__file__).resolve().parent
READ_ONLY = 0o444
NO_CODE = (*(f"kuiper/{folder}/" for folder in ("cli", "cluster", "analysis", "artifact")), f"{WEIGHTS}/")
"""Folders that do not affect a run's result, and the weights, which its configuration identifies."""
SETTLED = 2.0
"""A compiled file is trusted only if it is this many seconds newer than its source, because file times are coarse."""
_PACKING = threading.Lock()


@dataclass(frozen=True)
class Snapshot:
    """The package and the user's modules: in spec/ those beside the spec, others beside the package.

    Attributes:
        contents: contents of files by name, sorted.
        beside: the spec's folder, if the user's modules are there.
        git: state of the package's git checkout, None outside a checkout.
        project_git: the same of the spec's folder.
        paths: the originals of the user's files that are not beside the spec, by name.
        extra: the files beside the spec that are no code of a training job, and that only its work folder needs.
        private: the files of the project that may not reach another host.
        shared: the files and folders of the project that a job gets links to.
        modes: the permissions of the files whose originals not everyone may read, by name.
    """

    contents: dict[str, bytes] = field(repr=False)
    beside: Path | None = None
    git: Mapping[str, Any] | None = None
    project_git: Mapping[str, Any] | None = None
    paths: Mapping[str, Path] = field(default_factory=dict, repr=False)
    shared: Sequence[str] = ()
    private: Sequence[str] = ()
    extra: Sequence[str] = ()
    modes: Mapping[str, int] = field(default_factory=dict, repr=False)
    _archives: dict[tuple[str, ...], bytes] = field(default_factory=dict, init=False, repr=False, compare=False)

    @cached_property
    def digest(self) -> str:
        """Digest of names and contents; equal for equal code, wherever it was packed."""
        return digest_of(self.contents)

    @cached_property
    def _files(self) -> dict[str, bytes]:
        """Files of the snapshot with its manifest."""
        return {**self.contents, MANIFEST: json.dumps(list(self.contents)).encode()}

    @cached_property
    def _digests(self) -> dict[str, str]:
        return {name: file_digest(data) for name, data in self._files.items()}

    def archive(self, names: Iterable[str]) -> bytes:
        """Return a tar.gz with some files of the snapshot and the digests of all."""
        key = tuple(sorted(names))
        with _PACKING:  # Many hosts ask for the same files at the same time.
            if key not in self._archives:
                self._archives[key] = self._packed(key)
            return self._archives[key]

    def _packed(self, names: Iterable[str]) -> bytes:
        entries = {name: self._files[name] for name in names} | {copies.DIGESTS: json.dumps(self._digests).encode()}
        packed = io.BytesIO()
        with (
            gzip.GzipFile(fileobj=packed, mode="wb", compresslevel=6, mtime=0) as zipped,
            tarfile.open(fileobj=zipped, mode="w") as tar,
        ):
            for name, data in entries.items():
                entry = tarfile.TarInfo(name)
                entry.size, entry.mode = len(data), self.modes.get(name, READ_ONLY)  # The host dates it itself.
                tar.addfile(entry, io.BytesIO(data))
        return packed.getvalue()

    @cached_property
    def record(self) -> dict[str, Any]:
        """Record of the snapshot that a run keeps. `files` has the digest of each file by name."""
        return {
            "digest": self.digest,
            "files": {name: self._digests[name] for name in self.contents},
            "beside": self.beside and str(self.beside),
            "git": self.git,
            "project_git": self.project_git,
            "paths": {name: str(path) for name, path in self.paths.items()},
            **({"private": list(self.private)} if self.private else {}),
            **({"extra": list(self.extra)} if self.extra else {}),
            **({"layout": self.contents[LAYOUT].decode()} if LAYOUT in self.contents else {}),
        }

    @property
    def entry(self) -> PurePosixPath:
        """Path below kuiper's folder of a file that a host with this snapshot has."""
        return PurePosixPath("code", self.digest) / ENTRY

    def install(self, host: Host, folder: PurePosixPath) -> int:
        """Create the snapshot in a folder of a host, sending only the files that its other snapshots lack.

        Returns:
            The number of bytes sent.

        Raises:
            HostError: it cannot be written there.
        """
        names: list[str] = []
        sent = 0
        while True:  # A third round is needed only if `clean` removes a snapshot meanwhile.
            archive = self.archive(names)
            sent += len(archive)
            if not (missing := self._unpack(host, folder, archive)):
                return sent
            names += missing

    def _unpack(self, host: Host, folder: PurePosixPath, data: bytes) -> list[str]:
        # Hosts and submits may share this folder, so every archive has a name of its own.
        archive = folder.with_name(f".{folder.name}.{os.uname().nodename}-{os.getpid()}-{secrets.token_hex(4)}.tar.gz")
        host.put(data, archive)
        done = host.run([host.python, "-I", *carried(["unpack", str(archive), str(folder)])], UNPACK_TIMEOUT)
        remedy = "check exp_path, its space and the interpreter there"
        return list(done.checked(f"{host.name}: cannot unpack the code in {folder}", remedy).json()["missing"])

    def install_here(self, folder: Path) -> None:
        """Write the snapshot to a folder of this machine, unless it is there complete.

        Raises:
            KuiperError: it cannot be written there.
        """
        make_folder(folder.parent)
        try:
            if is_whole(folder, self.digest) and not copies.refresh(str(folder)):
                self._restrict(folder)
                return
            made = Path(tempfile.mkdtemp(prefix=f".{os.uname().nodename}-{os.getpid()}-", dir=folder.parent))
            try:
                self._write(made)
                copies.put_in_place(str(made), str(folder))
                # Another submit may have been first, and its job works there. So only damaged files are replaced.
                for name, data in self._files.items() if made.exists() else ():
                    if (folder / name).read_bytes() != data:
                        (made / name).replace(folder / name)
                copies.refresh(str(folder))
            finally:
                shutil.rmtree(made, ignore_errors=True)
        except OSError as error:
            raise KuiperError(
                f"cannot keep the code in {folder}: {error.strerror or error}",
                "free space there, or choose a log_path that this user may write to",
            ) from error

    def _write(self, folder: Path) -> None:
        for parent in {(folder / name).parent for name in self.contents}:
            parent.mkdir(parents=True, exist_ok=True)
        for name in copies.link_unchanged(str(folder), self._digests):
            path, data = folder / name, self._files[name]
            path.write_bytes(data)
            path.chmod(READ_ONLY)  # so that nobody edits it by mistake, from a traceback
            if name.startswith("kuiper/"):
                with suppress(OSError):
                    _copy_bytecode(PACKAGE.parent / name, path, data)
        self._restrict(folder)
        folder.chmod(0o755)

    def _restrict(self, folder: Path) -> None:
        """Make no file more readable than its original, even if it was copied before that was protected."""
        for name, mode in self.modes.items():
            with suppress(PermissionError):  # It belongs to another user.
                (folder / name).chmod(mode)


def _copy_bytecode(source: Path, path: Path, data: bytes) -> None:
    """Copy the compiled file of a module if it certainly belongs to `data`: after an edit, Python compiles one file."""
    compiled = Path(importlib.util.cache_from_source(str(source)))
    made, code, status = compiled.stat().st_mtime, compiled.read_bytes(), source.stat()
    header = code[:4], code[4:8], code[8:12], code[12:16]  # see PEP 552
    expected = (importlib.util.MAGIC_NUMBER, bytes(4), _four_bytes(int(status.st_mtime)), _four_bytes(len(data)))
    if header != expected or made < status.st_mtime + SETTLED or source.read_bytes() != data:
        return
    location = Path(importlib.util.cache_from_source(str(path)))
    if location.is_relative_to(path.parent) and not location.exists():  # else Python keeps it elsewhere
        location.parent.mkdir(exist_ok=True)
        dated = code[:8] + _four_bytes(int(path.stat().st_mtime)) + code[12:]
        files.write_bytes(str(location), dated, sync=False)


def _four_bytes(number: int) -> bytes:
    return (number & 0xFFFFFFFF).to_bytes(4, "little")


def is_whole(folder: Path, digest: str) -> bool:
    """Return True if a folder of this machine holds the snapshot of that digest, complete and unchanged."""
    return folder.name == digest and digest_of(contents_of(folder)) == digest


def refresh(host: Host, folder: PurePath) -> list[str]:
    """Keep a snapshot on a host from being purged for its age, and return the names of the files that it has lost."""
    done = host.run([host.python, "-I", *carried(["refresh", str(folder)])], UNPACK_TIMEOUT)
    return list(done.checked(f"{host.name}: cannot check the code in {folder}", "check exp_path").json()["missing"])


def _package_files(folder: Path, prefix: str) -> Iterator[tuple[str, Path]]:
    """Yield the name in a snapshot and the path of each source file below a folder of the package."""
    for entry in os.scandir(folder):
        name = f"{prefix}/{entry.name}"
        if name.endswith((".py", ".yaml")) and entry.is_file():
            yield name, folder / entry.name
        elif entry.is_dir(follow_symlinks=False) and entry.name != "__pycache__" and name != "kuiper/cli/templates":
            yield from _package_files(folder / entry.name, name)


def pack(files: Mapping[str, Path] | None = None) -> Snapshot:
    """Pack the running package, and further files by their names in the snapshot."""
    contents = {}
    for name, path in sorted({**dict(_package_files(PACKAGE, "kuiper")), **recipes.files(), **(files or {})}.items()):
        with suppress(FileNotFoundError):  # Another program has removed a temporary file.
            contents[name] = path.read_bytes()
    is_installed = not {"site-packages", "dist-packages"}.isdisjoint(PACKAGE.parts)  # perhaps in the user's checkout
    return Snapshot(contents, git=None if is_installed else state(PACKAGE))


def pack_again(record: Mapping[str, Any], beside: Path | None, allow: Sequence[str], log_path: Path) -> Snapshot:
    """Pack today's version of the files of a run, given its `Snapshot.record`."""
    if beside is None:
        return pack()
    names = record.get("files", {})
    paths = {name: path for name, path in path_module_files(beside, allow).items() if name in names}
    files = {name: beside / name.removeprefix(f"{SPEC}/") for name in names if name.startswith(f"{SPEC}/")}
    files = {name: path for name, path in files.items() if path.is_file()} | paths
    snapshot = _pack_project(files, record.get("layout", ""), log_path)
    extra, private = record.get("extra", ()), record.get("private", ())
    return replace(snapshot, beside=beside, paths=paths, extra=extra, private=private)


def selected_files(spec: Spec) -> ProjectFiles:
    """Return `project_of` a spec, with the modules that a training job imports from elsewhere."""
    return project_of(spec, {} if spec.is_script else path_module_files(spec.path.absolute().parent, spec.allow))


def snapshot_of(spec: Spec) -> Snapshot:
    """Pack the code that jobs of a spec run, their project, and the weights that they start from.

    Raises:
        SpecError: see `project_of`.
    """
    jobs = [] if spec.is_script else spec.each()
    confs = [attempt(job, simulate=True)[0] for job in jobs if job.job_conf.get("init_from")]
    weights = staged_weights(confs, [job.parent for job in jobs if job.parent])
    if not has_work_folder(spec):
        snapshot = _pack_project(weights, "", absolute(spec.log_path))
        return replace(snapshot, project_git=_project_state(spec.path, snapshot))
    project = selected_files(spec)
    files = {f"{SPEC}/{name}": project.root / name for name in project.sizes} | project.on_path | weights
    snapshot = _pack_project(files, json.dumps(project.layout(spec)), absolute(spec.log_path))
    return replace(
        snapshot,
        beside=project.root,
        project_git=state(project.root) if spec.is_script else _project_state(spec.path, snapshot),
        paths=project.on_path,
        shared=project.shared,
        private=project.private,
        extra=() if spec.is_script else sorted(project.sizes.keys() - project.code),
    )


def _pack_project(files: Mapping[str, Path], layout: str, log_path: Path) -> Snapshot:
    """Pack the package with the user's files and their layout."""
    snapshot = pack(files)
    contents = snapshot.contents | ({LAYOUT: layout.encode()} if layout else {})
    modes = {name: 0o400 | readers(path.resolve(), log_path.resolve()) for name, path in files.items()}
    modes = {name: mode for name, mode in modes.items() if mode != READ_ONLY and name in contents}
    return replace(snapshot, contents=dict(sorted(contents.items())), modes=modes)


def _project_state(spec: Path, snapshot: Snapshot) -> dict[str, Any] | None:
    """Return the `state` of the user's checkout. An untracked spec or module counts as a modification."""
    found = state(spec.parent)
    if found and not found["modified"]:
        untracked = (_ask_git(spec.parent, "ls-files", "-oz", "--exclude-standard") or "").split("\0")
        modules = (name for name in untracked if name.endswith(".py") and f"{SPEC}/{name}" in snapshot.contents)
        found["modified"] = spec.name in untracked or any(modules)
    return found


def state(folder: Path) -> dict[str, Any] | None:
    """Return the commit of a checkout and whether tracked files are modified; None outside a checkout."""
    commit = _ask_git(folder, "rev-parse", "HEAD")
    if commit is None:
        return None
    changes = _ask_git(folder, "status", "--porcelain", "--untracked-files=no")
    return {"commit": commit, "modified": changes != ""}  # also if git did not answer


def _ask_git(folder: Path, *arguments: str) -> str | None:
    command = ["git", "--no-optional-locks", "-C", str(folder), *arguments]
    try:
        answer = subprocess.run(command, capture_output=True, errors="surrogateescape", timeout=10)
    except OSError, subprocess.TimeoutExpired:
        return None
    return answer.stdout.strip() if answer.returncode == 0 else None


TIMEOUT = 30.0
SUFFIX = ".held"
EXPIRES = 3600.0
"""Seconds after which a lease is void: its command was killed."""
ACQUIRE = """
mkdir -p -- "${2%/*}" && : > "$2" || exit 1
if test -e "$1/$3"; then touch -c -- "$1"; echo there; fi
"""


class Lease:
    """Protect the snapshots that one command is about to use from `clean`, until the end of a `with` block.

    A lease is an empty file beside a snapshot. A submit makes it before it looks for the snapshot, and removes it once
    the files of the run name the snapshot. `clean` renames a snapshot first, then looks for leases, and renames it back
    if there is one. One of the two therefore always sees the other.
    """

    def __init__(self) -> None:
        self._token = f"{os.uname().nodename}-{os.getpid()}-{secrets.token_hex(4)}"
        self._made: dict[Address, list[str]] = {}
        self.checked: set[object] = set()
        """Code and interpreters of earlier runs that are leased and were found intact. A study's jobs share them."""

    def __enter__(self) -> Lease:
        return self

    def __exit__(self, *_: object) -> None:
        def release(address: Address) -> None:
            with suppress(HostError):  # it expires
                connect(address).run(["rm", "-f", "--", *self._made[address]], TIMEOUT)

        in_parallel(release, self._made)

    def acquire(self, address: Address, folder: PurePath, entry: PurePath | str = ENTRY) -> bool:
        """Lease the snapshot or the environment in a folder of a host; returns whether it is there.

        Args:
            entry: a file that it has once it is complete.

        Raises:
            HostError, KuiperError: the host cannot be reached, or nothing can be written beside the folder.
        """
        path = folder.with_name(f".{folder.name}.{self._token}{SUFFIX}")
        self._made.setdefault(address, []).append(str(path))
        done = connect(address).run(["sh", "-c", ACQUIRE, "sh", str(folder), str(path), str(entry)], TIMEOUT)
        if done.code:
            why = f"cannot keep the code in {folder}: {done.err.strip()[-300:]}"
            if address.host == LOCAL:
                raise KuiperError(why, "free space there, or choose a log_path that this user may write to")
            raise HostError(f"{address.host}: {why}", "check exp_path and its space there")
        return "there" in done.out.split()


def live_leases(paths: Mapping[str, Any]) -> list[str]:
    """Select the leases that are not void.

    Args:
        paths: {path: {age: seconds since its last change}} of everything in a folder of snapshots.
    """
    return [path for path, about in paths.items() if path.endswith(SUFFIX) and about["age"] < EXPIRES]


def is_leased(path: str, leases: Iterable[str]) -> bool:
    """Return True if one of the leases protects a path in its folder.

    Every lease covers all hidden paths: leases, and archives that are being sent or unpacked.
    """
    location = PurePosixPath(path)
    beginning = "." if location.name.startswith(".") else f".{location.name}."
    return any(lease.startswith(f"{location.parent}/{beginning}") for lease in leases)
