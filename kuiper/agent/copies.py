"""Receive files on a host: unpack a snapshot of code, or update the copy of a data folder by packs of changes.

A version of a file is [size, modification time in ns] at its source. A file is assembled in PARTIAL under a name that
depends on its version, verified, and renamed. So an interrupted copy continues where it stopped, and concurrent
copies write the same bytes. JOURNAL records the files that kuiper wrote; no other file is replaced or removed.
"""

from __future__ import annotations

import contextlib
import fcntl
import glob
import hashlib
import json
import os
import shutil
import sys
import tarfile
import tempfile
import time
from collections.abc import Mapping, Sequence
from typing import Any, BinaryIO

from .files import link_or_copy, write_bytes
from .fingerprint import BLOCK, OURS, block_hashes, version_of, versions, versions_digest
from .protocol import CopyListing
from .survey import in_full

JOURNAL, PARTIAL = OURS + "copy", OURS + "partial"
DIGESTS = ".digests.json"
"""The entry of a snapshot's archive with the digest of each file, including those that the archive leaves out."""
MANIFEST = "files.json"
STALE = 86400.0
"""Age in seconds from which a snapshot's file gets the current time when it is used: sites purge old files."""
RECENT_SNAPSHOTS = 20


def partial_name(name: str, version: Sequence[int]) -> str:
    """Return the name under which a version of a file is assembled."""
    return versions_digest({name: version})[:32]


def journal(root: str) -> dict[str, list[list[int]]]:
    """Return {name: [version here, version at the source]} of the files that kuiper wrote."""
    entries = {}
    with contextlib.suppress(FileNotFoundError), open(os.path.join(root, JOURNAL), errors="replace") as file:
        for line in file:
            with contextlib.suppress(ValueError, TypeError):  # cut short by an interruption
                name, here, source = json.loads(line)
                entries[name] = [here, source]
    return entries


def listing(root: str, only: str, digest: str) -> CopyListing:
    """Compare a copy with its source's digest; if they differ, return its files, those of kuiper, and partial ones."""
    files, entries = versions(root, only), journal(root)
    ours = [name for name, version in files.items() if name in entries and entries[name][0] == version]
    files.update({name: entries[name][1] for name in ours})
    if versions_digest(files) == digest:
        return {"root": root, "same": True}
    partial = list(versions(os.path.join(root, PARTIAL)))
    return {"root": root, "same": False, "files": files, "ours": ours, "partial": partial}


def assemble(root: str, change: dict[str, Any], pack: BinaryIO, log: BinaryIO) -> None:
    """Apply one change: {name, version, mode, blocks: [[index, size]], kept: [index], hashes: with the last change}.

    The bytes of `blocks` are read from the pack, and those of `kept` from the file's earlier version.
    """
    path = os.path.join(root, change["name"])
    partial = os.path.join(root, PARTIAL, partial_name(change["name"], change["version"]))
    with os.fdopen(os.open(partial, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as file:
        for index, size in change["blocks"]:
            file.seek(index * BLOCK)
            file.write(pack.read(size))
        for index in change.get("kept", ()):
            with open(path, "rb") as earlier:
                earlier.seek(index * BLOCK)
                file.seek(index * BLOCK)
                file.write(earlier.read(BLOCK))
    if "hashes" not in change:
        return
    with contextlib.suppress(FileNotFoundError):  # a concurrent copy was faster; the sender compares again
        if block_hashes(partial) != change["hashes"]:
            return
        os.chmod(partial, change["mode"] | 0o600)
        os.utime(partial, ns=(change["version"][1], change["version"][1]))
        record(log, change, partial)
        os.makedirs(os.path.dirname(path), exist_ok=True)
        os.replace(partial, path)


def record(log: BinaryIO, change: dict[str, Any], path: str) -> None:
    """Add to the journal that the file at `path` has the version of a change."""
    log.write(b"\n" + json.dumps([change["name"], version_of(os.stat(path)), change["version"]]).encode())


def apply(root: str, path: str) -> None:
    """Apply a pack: a line of JSON with a list of changes, then their bytes.

    Besides those of `assemble`, a change is {name, remove}, or {name, version, equal} for a file with the same content.
    """
    os.makedirs(os.path.join(root, PARTIAL), exist_ok=True)
    with open(path, "rb") as pack, open(os.path.join(root, JOURNAL), "ab", buffering=0) as log:
        os.unlink(path)
        with contextlib.suppress(OSError):  # not every file system has locks
            fcntl.flock(log, fcntl.LOCK_EX)
        for change in json.loads(pack.readline()):
            if change.get("remove"):
                remove(root, change["name"])
            elif change.get("equal"):
                record(log, change, os.path.join(root, change["name"]))
            else:
                assemble(root, change, pack, log)


def remove(root: str, name: str) -> None:
    """Remove a file, and the folders that this empties: a dataset may take each folder for a class."""
    with contextlib.suppress(FileNotFoundError):
        os.unlink(os.path.join(root, name))
    with contextlib.suppress(OSError):
        while os.path.dirname(name):
            name = os.path.dirname(name)
            os.rmdir(os.path.join(root, name))


def tidy(root: str) -> None:
    """Remove what earlier, interrupted copies have left, and superseded lines of the journal."""
    shutil.rmtree(os.path.join(root, PARTIAL), ignore_errors=True)
    entries = journal(root).items()
    lines = [json.dumps([name, *both]) for name, both in entries if os.path.exists(os.path.join(root, name))]
    write_bytes(os.path.join(root, JOURNAL), "\n".join(lines).encode())


def main(words: list[str]) -> int:
    """Run `list ROOT ONLY DIGEST`, `hash ROOT NAME...`, `apply ROOT PACK` or `tidy ROOT`; print the answer as JSON."""
    action, root = words[0], in_full(words[1])
    answer: object = {}
    if action == "list":
        answer = listing(root, *words[2:4])
    elif action == "hash":
        answer = {name: block_hashes(os.path.join(root, name)) for name in words[2:]}
    elif action == "apply":
        apply(root, words[2])
    else:
        tidy(root)
    sys.stdout.write(json.dumps(answer) + "\n")
    return 0


def unpack_command(words: list[str]) -> int:
    """Run `unpack ARCHIVE FOLDER`, which also removes the archive.

    Prints the names of the files that neither the archive nor another snapshot has. FOLDER is made if there are none.
    """
    archive, folder = words
    try:
        made = tempfile.mkdtemp(prefix=".", dir=os.path.dirname(folder))
        try:
            with tarfile.open(archive) as tar:
                for entry in tar:
                    entry.mtime = int(time.time())
                tar.extraction_filter = lambda entry, _: entry  # Python's default would make the files writable.
                tar.extractall(made)
            with open(os.path.join(made, DIGESTS)) as file:
                missing = link_unchanged(made, json.load(file))
            if not missing:
                os.unlink(os.path.join(made, DIGESTS))
                put_in_place(made, folder)
                refresh(folder)
            sys.stdout.write(json.dumps({"missing": missing}) + "\n")
        finally:
            shutil.rmtree(made, ignore_errors=True)
    finally:
        os.unlink(archive)
    return 0


def refresh_command(words: list[str]) -> int:
    """Run `refresh FOLDER`, and print the names of the snapshot's missing files."""
    sys.stdout.write(json.dumps({"missing": refresh(words[0])}) + "\n")
    return 0


def refresh(folder: str) -> list[str]:
    """Give the stale files of a snapshot the current time, and return the names of those that are missing."""
    names, missing, now = [], [], int(time.time())
    with contextlib.suppress(FileNotFoundError), open(os.path.join(folder, MANIFEST)) as file:
        names = json.load(file)
    for name in [MANIFEST, *names]:
        path = os.path.join(folder, name)
        try:
            modified = int(os.stat(path).st_mtime)
        except OSError:
            missing.append(name)
            continue
        if now - modified > STALE:
            with contextlib.suppress(OSError):  # It belongs to another user.
                os.utime(path, (now, now))
                _redate_bytecode(path, modified, now)
    return missing


def _redate_bytecode(source: str, old: int, new: int) -> None:
    """Keep the compiled files of a module valid: their headers hold its modification time (PEP 552)."""
    folder, name = os.path.split(source)
    pattern = glob.escape(os.path.join(folder, "__pycache__", name[:-3])) + ".*.pyc"
    for path in glob.glob(pattern) if name.endswith(".py") else ():
        with open(path, "r+b") as file:  # in place, because other snapshots link both files
            if file.read(12)[4:] == bytes(4) + old.to_bytes(4, "little"):
                file.seek(8)
                file.write(new.to_bytes(4, "little"))


def link_unchanged(folder: str, digests: Mapping[str, str]) -> list[str]:
    """Fill a new snapshot with hard links to equal files of the snapshots beside it, and return the missing names.

    Each snapshot stays complete, so any other can be removed.
    """
    times = {}
    for package in glob.glob(os.path.join(glob.escape(os.path.dirname(folder)), "*", "kuiper")):
        with contextlib.suppress(OSError):  # `clean` may have removed it
            times[os.path.dirname(package)] = os.path.getmtime(os.path.dirname(package))
    others = sorted(times, key=times.__getitem__, reverse=True)[:RECENT_SNAPSHOTS]
    missing = []
    for name, digest in digests.items():
        path = os.path.join(folder, name)
        if not os.path.exists(path) and not any(_link(os.path.join(other, name), path, digest) for other in others):
            missing.append(name)
    return missing


def _link(source: str, path: str, digest: str) -> bool:
    """Link a file and its bytecode if it has this digest. Return True on success."""
    try:
        with open(source, "rb") as file:
            if not hashlib.sha256(file.read()).hexdigest().startswith(digest):
                return False
        link_or_copy(source, path)
        if source.endswith(".py"):
            compiled = f"__pycache__/{os.path.basename(source)[:-3]}.{sys.implementation.cache_tag}.pyc"
            if os.path.exists(os.path.join(os.path.dirname(source), compiled)):
                link_or_copy(*(os.path.join(os.path.dirname(each), compiled) for each in (source, path)))
    except OSError:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(path)
        return False
    return True


def put_in_place(made: str, folder: str) -> None:
    """Rename a complete folder. If the target exists already, add the files that it has lost."""
    try:
        os.rename(made, folder)
    except OSError:
        if not os.path.isdir(folder):
            raise
        for name in os.listdir(made):
            source, target = os.path.join(made, name), os.path.join(folder, name)
            if not os.path.lexists(target) or (os.path.isdir(source) and not os.path.islink(source)):
                put_in_place(source, target)
