"""State that the threads of one command share while they provision their hosts."""

from __future__ import annotations

import json
import os
import secrets
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, Set
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING, Any, TypeVar

from kuiper.cluster.hosts.agent import carried
from kuiper.cluster.hosts.host import Host
from kuiper.cluster.hosts.parallel import in_batches, in_parallel
from kuiper.cluster.prepare.findings import Finding
from kuiper.cluster.prepare.preflight import missing_data
from kuiper.cluster.progress import Progress
from kuiper.cluster.remote.copies import PARTIAL, partial_name
from kuiper.cluster.remote.fingerprint import BLOCK, OURS, block_hashes, version_of, versions, versions_digest
from kuiper.errors import HostError, SpecError, Unreachable
from kuiper.files.user_paths import expanded
from kuiper.spec.hostnames import LOCAL
from kuiper.spec.provision import portable
from kuiper.spec.schema import InvalidSpec, Problem

if TYPE_CHECKING:
    from kuiper.spec.job import Spec

TIMEOUT, POLL = 60.0, 0.2
CLAIM = 'mkdir -p -- "${1%/*}" && { (set -C; echo "$2" > "$1") 2> /dev/null || cat -- "$1"; }'
"""Creates a file with a host's name, or prints the name of the host that was first."""
T = TypeVar("T")


class Cancelled(Exception):
    """The user has interrupted the command."""


class Session:
    """Progress, cancellation, and turns on folders that hosts share."""

    def __init__(self, progress: Progress) -> None:
        self._progress = progress
        self._cancelled = threading.Event()
        self._token = secrets.token_hex(8)
        self._turns: dict[tuple[str, PurePosixPath], threading.Lock] = {}

    def each(self, work: Callable[[str], T], names: Iterable[str]) -> list[T]:
        """Work on hosts in parallel. After Ctrl-C, wait until each has stopped what it started."""
        busy = {name: threading.Lock() for name in names}

        def attend(name: str) -> T:
            with busy[name]:
                self.check()
                return work(name)

        try:
            return in_parallel(attend, busy)
        except KeyboardInterrupt:
            self._cancelled.set()
            for lock in busy.values():
                with lock:
                    pass
            raise

    def check(self) -> None:
        """Raise Cancelled after Ctrl-C."""
        if self._cancelled.is_set():
            raise Cancelled

    def report(self, line: str, host: str = "") -> None:
        """Show a line of progress, or raise Cancelled."""
        self.check()
        self._progress(line, host)

    @contextmanager
    def turn(self, host: Host, folder: PurePosixPath) -> Iterator[None]:
        """Let one of the hosts that share a folder work in it at a time; the others then find the work done.

        This only saves work: builds and copies are also safe when they run at once.
        """
        claim = str(folder / f"{OURS}claim-{self._token}")
        try:
            first = host.run(["sh", "-c", CLAIM, "sh", claim, host.name], TIMEOUT).out.strip() or host.name
            lock = self._turns.setdefault((first, folder), threading.Lock())
            if first != host.name:
                self.report(f"shares {folder} with {first}", host.name)
            while not lock.acquire(timeout=POLL):
                self.check()
            try:
                yield
            finally:
                lock.release()
        finally:
            with suppress(HostError):
                host.run(["rm", "-f", "--", claim], TIMEOUT)


def ask(host: Host, words: Sequence[str], doing: str, timeout: float = TIMEOUT, **more: Any) -> dict[str, Any]:
    """Run a command of remote/ on a host, and return its answer.

    Args:
        doing: for the message, such as "copy ~/data".
        more: for `Host.run`.

    Raises:
        HostError: it failed.
    """
    done = host.run([host.python, "-I", *carried(words)], timeout, **more)
    with suppress(ValueError):
        if not done.code:
            answer: dict[str, Any] = done.json()
            return answer
    said = (done.err or done.out).strip()[-300:]
    raise HostError(f"{host.name}: cannot {doing}: {said}", "check that path, its permissions and its free space there")


PACK_BYTES, PACK_FILES = 16 << 20, 5000
"""Most that one request carries."""
COPY_TIMEOUT = 3600.0
"""Seconds for a host to list or hash its files."""
ATTEMPTS = 3
"""A copy is repeated if the host's files still differ, as they may while another command copies them."""


@dataclass
class Source:
    """Files of this machine, by their names below the root of a copy.

    Attributes:
        label: for messages.
        root: the folder on the hosts, where `~` is their home.
        only: the name of the one file in it; "" for a whole folder.
        paths, versions: of each file here.
    """

    label: str
    root: str
    only: str
    paths: Mapping[str, str]
    versions: Mapping[str, list[int]]
    _hashes: dict[str, list[str]] = field(default_factory=dict)

    @classmethod
    def of_files(cls, label: str, root: str, files: Sequence[Path]) -> Source:
        """Return files that go into one folder."""
        versions = {file.name: version_of(file.stat()) for file in files}
        return cls(label, root, "", {file.name: str(file) for file in files}, versions)

    @cached_property
    def digest(self) -> str:
        return versions_digest(self.versions)

    def hashes(self, name: str) -> list[str]:
        """Return the hashes of a file's blocks."""
        if name not in self._hashes:
            self._hashes[name] = block_hashes(self.paths[name])
        return self._hashes[name]

    def block(self, name: str, index: int) -> bytes:
        """Read one block of a file.

        Raises:
            SpecError: the file has changed since it was listed.
        """
        with open(self.paths[name], "rb") as file:
            file.seek(index * BLOCK)
            data = file.read(BLOCK)
            if version_of(os.fstat(file.fileno())) != self.versions[name]:
                raise SpecError(f"{self.paths[name]} changed while it was copied", "try again once it is complete")
        return data


@dataclass
class Difference:
    """Difference between a source and its copy on a host.

    Attributes:
        root: of the copy, in full.
        changed: for each file to write, the indices of blocks to send, and of blocks that its earlier version has.
        equal: files with the right content that are not yet recorded as copies of this version.
        removed: files that kuiper copied and that the source no longer has.
        foreign: files with other content that kuiper did not write.
    """

    root: str
    changed: dict[str, tuple[list[int], list[int]]] = field(default_factory=dict)
    equal: list[str] = field(default_factory=list)
    removed: list[str] = field(default_factory=list)
    foreign: list[str] = field(default_factory=list)

    @property
    def files(self) -> int:
        """Number of files whose content differs."""
        return len(self.changed) + len(self.removed) + len(self.foreign)


def compare(host: Host, source: Source) -> Difference:
    """Compare a source with its copy; changes nothing. Only files of another size or time are read.

    Raises:
        HostError: the copy cannot be read.
    """
    return _difference(host, source, _listing(host, source))


def copy(host: Host, source: Source, session: Session) -> str:
    """Bring the copy on a host up to date; return a description of what was done.

    Raises:
        HostError: it cannot be written, or has files of its own that differ.
        SpecError: the source changed meanwhile.
    """
    listing, files, size = _listing(host, source), 0, 0
    if listing["same"] or not any(_candidates(source, listing)):
        return "up to date"
    with session.turn(host, PurePosixPath(listing["root"])):
        for left in range(ATTEMPTS, -1, -1):
            found = compare(host, source)
            if found.foreign:
                raise conflict(host.name, found)
            if not found.files and not found.equal:
                break
            if not left:
                raise HostError(f"{host.name}: {found.root} still differs after it was copied", "try again")
            try:
                size += _send(host, source, found, session)
                files += found.files
            except HostError as error:
                if isinstance(error, Unreachable) or (left == 1 and found.files):
                    raise
                if not found.files:  # a read-only folder with the right content cannot record that
                    return "up to date"
        if left < ATTEMPTS:
            ask(host, ["copies", "tidy", found.root], f"copy {source.label}", COPY_TIMEOUT)
    return f"{files} {'file' if files == 1 else 'files'} updated, {size / 1e6:.1f} MB sent" if files else "up to date"


def conflict(name: str, found: Difference) -> HostError:
    """Return the error for files on a host that would be overwritten."""
    more = f" and {len(found.foreign) - 1} more files differ" if found.foreign[1:] else " differs"
    return HostError(
        f"{name}: {found.root}/{found.foreign[0]}{more} from this machine's, and kuiper replaces only its own copies",
        "remove or rename what differs there, or take that path out of `data`",
    )


def _listing(host: Host, source: Source) -> dict[str, Any]:
    return ask(host, ["copies", "list", source.root, source.only, source.digest], f"list {source.label}", COPY_TIMEOUT)


def _candidates(source: Source, listing: Mapping[str, Any]) -> tuple[list[str], list[str]]:
    """Return the files of which the host has no or another version, and those that it should remove."""
    other = [name for name, version in source.versions.items() if listing["files"].get(name) != version]
    return other, [name for name in listing["ours"] if name not in source.versions]


def _difference(host: Host, source: Source, listing: Mapping[str, Any]) -> Difference:
    found = Difference(listing["root"])
    if listing["same"]:
        return found
    other, found.removed = _candidates(source, listing)
    ours, begun = set(listing["ours"]), {f"{PARTIAL}/{name}" for name in listing["partial"]}
    partials = {name: f"{PARTIAL}/{partial_name(name, source.versions[name])}" for name in other}
    there: dict[str, list[str]] = {}
    for some in in_batches([*filter(listing["files"].__contains__, other), *begun.intersection(partials.values())]):
        there |= ask(host, ["copies", "hash", found.root, *some], f"read {source.label}", COPY_TIMEOUT)
    for name in other:
        blocks = range(-(-source.versions[name][0] // BLOCK))
        if name in there and there[name] == source.hashes(name):
            found.equal.append(name)
        elif name in there and name not in ours:
            found.foreign.append(name)
        else:
            earlier, partial = (dict(enumerate(there.get(key, ()))) for key in (name, partials[name]))
            lacking = [
                index for index in blocks if index not in partial or partial[index] != source.hashes(name)[index]
            ]
            kept = [index for index in lacking if index in earlier and earlier[index] == source.hashes(name)[index]]
            found.changed[name] = sorted({*lacking} - {*kept}), kept
    return found


def _changes(source: Source, found: Difference) -> Iterator[tuple[dict[str, Any], bytes]]:
    """Yield the changes that `copies.apply` takes, each with its bytes."""
    yield from (({"name": name, "remove": True}, b"") for name in found.removed)
    yield from (({"name": name, "version": source.versions[name], "equal": True}, b"") for name in found.equal)
    for name, (blocks, kept) in found.changed.items():
        about = {"name": name, "version": source.versions[name]}
        for index in blocks[:-1]:
            data = source.block(name, index)
            yield {**about, "blocks": [[index, len(data)]]}, data
        hashes, mode = source.hashes(name), os.stat(source.paths[name]).st_mode & 0o777
        data = source.block(name, blocks[-1] if blocks else 0)  # also shows that the hashes are of this version
        last = [[index, len(data)] for index in blocks[-1:]]
        yield {**about, "blocks": last, "kept": kept, "hashes": hashes, "mode": mode}, data if last else b""


def _send(host: Host, source: Source, found: Difference, session: Session) -> int:
    """Send the changes in packs; return the number of bytes of files that were sent."""
    total = sum(
        min(BLOCK, source.versions[name][0] - index * BLOCK)
        for name, (blocks, _) in found.changed.items()
        for index in blocks
    )
    changes: list[dict[str, Any]] = []
    content, sent = bytearray(), 0

    def flush() -> None:
        nonlocal sent
        session.report(f"{source.label}: {sent / 1e6:.0f} of {total / 1e6:.0f} MB sent", host.name)
        path = PurePosixPath(found.root, PARTIAL, f"pack-{secrets.token_hex(8)}")
        host.put(json.dumps(changes).encode() + b"\n" + content, path, 0o600)
        ask(host, ["copies", "apply", found.root, str(path)], f"copy {source.label}", COPY_TIMEOUT)
        sent += len(content)
        changes.clear()
        content.clear()

    for change, data in _changes(source, found):
        if len(content) + len(data) > PACK_BYTES or len(changes) >= PACK_FILES:
            flush()
        changes.append(change)
        content += data
    flush()
    return sent


def sources_of(spec: Spec, hosts: Set[str]) -> list[Source]:
    """List the files of each path of `data`, unless this machine is the only host.

    Raises:
        InvalidSpec: a path is missing, cannot be read, or has no files.
    """
    problems, sources = list(missing_data(spec)), []
    for path in () if problems or hosts <= {LOCAL} else spec.data:
        root, only = (path, "") if os.path.isdir(expanded(path)) else os.path.split(path)
        folder = expanded(root)
        try:
            found = versions(folder, only)
            message = "" if found else "has no files"
        except OSError as error:
            message = f"cannot be read: {error}"
        if message:  # an empty folder, such as a disk that is not mounted, would empty the copies
            problems.append(Problem(spec.location("data"), "data", f"names {path}, which {message}", "correct that"))
        else:
            sources.append(Source(path, root, only, {name: os.path.join(folder, name) for name in found}, found))
    if problems:
        raise InvalidSpec(problems)
    return sources


def follow_copies(spec: Spec, config: Mapping[str, Any]) -> None:
    """Point a dataset that was found beside the spec at its copies, which are below each host's own home."""
    dataset, beside = config["conf"]["dataset"], portable(spec.path.parent)
    is_copied = any(f"{path}/".startswith(f"{beside}/") or beside.startswith(f"{path}/") for path in spec.data)
    if is_copied and "_files_" in dataset and dataset.get("root") == str(spec.path.parent):
        dataset["root"] = beside


def data_findings(host: Host, sources: Sequence[Source]) -> Iterator[Finding]:
    """Compare the copies on a host with their sources; changes nothing."""
    for source in sources:
        try:
            found = compare(host, source)
            if found.foreign:
                raise conflict(host.name, found)
        except HostError as error:
            yield Finding(host.name, "data", "wrong", error.message.removeprefix(f"{host.name}: "), error.remedy)
            continue
        if found.files:
            detail = f"{found.root}: {found.files} of {len(source.versions)} files to update"
            yield Finding(host.name, "data", "warning", detail, "`submit` and `setup` copy them")
        else:
            yield Finding(host.name, "data", "ok", f"{found.root} is up to date")
