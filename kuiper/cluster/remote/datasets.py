"""The place of a data set on this host, and a digest of its content."""

from __future__ import annotations

import gzip
import hashlib
import json
import os
import pwd
import re
import stat
import time
import unicodedata
import zipfile
from collections.abc import Iterator, Sequence

PACKED = ".gz"
MOST = 1 << 30
"""Bytes whose contents are compared; of more than that, names and sizes are."""
NO_DATA = (
    "__MACOSX",
    "__pycache__",
    "@eaDir",
    "lost+found",
    "$RECYCLE.BIN",
    "System Volume Information",
    "Thumbs.db",
    "desktop.ini",
)
"""What file managers and file systems leave in folders."""
EACH = "/*"
"""End of a path that stands for every folder in a folder, such as one for each class."""


class Late(Exception):
    """There is more than can be looked at in the time."""


def paths_of(entry: str | Sequence[str]) -> Sequence[str]:
    """Return the paths of an entry of `_files_`: one that is enough for the data set, or several that it needs."""
    return [entry] if isinstance(entry, str) else entry


def first_missing(place: str, entry: str | Sequence[str]) -> str:
    """Return the first path of an entry that is not there, or the folder that should have it; "" if all are there."""
    for path in paths_of(entry):
        base = expanded(path[: -len(EACH)] if path.endswith(EACH) else path)
        for each in (os.path.dirname(base), base) if path != entry else (base,):
            if each and not os.path.exists(os.path.normpath(os.path.join(place, each))):
                return each
    return ""


def files_of_entry(
    place: str, entry: str | Sequence[str], suffixes: Sequence[str], deadline: float
) -> list[tuple[str, str, int]]:
    """Return what `files_of` does for every path of an entry."""
    if isinstance(entry, str):
        return files_of(os.path.normpath(os.path.join(place, entry)), suffixes, deadline)
    found = []
    for path in entry:
        below = class_folders(place, path[: -len(EACH)]) if path.endswith(EACH) else [path]
        for each in below:
            files = files_of(os.path.join(place, expanded(each)), suffixes, deadline)
            if not files:
                raise OSError(f"{each} has no file that the data set reads")
            found += [(composed(os.path.join(each, name)), file, size) for name, file, size in files]
    return sorted(found)


def class_folders(place: str, path: str) -> list[str]:
    names = sorted(filter(is_data, os.listdir(os.path.join(place, path))))
    found = [os.path.join(path, name) for name in names]
    found = [each for each in found if stat.S_ISDIR(os.stat(os.path.join(place, each)).st_mode)]
    if not found:
        raise OSError(f"{path} has no folder of a class")
    return found


def composed(name: str) -> str:
    """Return a name in one spelling: file systems write an accent as a part of its letter, or behind it."""
    return unicodedata.normalize("NFC", name)


def files_of(place: str, suffixes: Sequence[str], deadline: float) -> list[tuple[str, str, int]]:
    """Return (name below `place`, path, bytes) of a file, or of all below a folder, sorted; links are followed.

    A packed file has the name of its content, and is left out beside it; hidden files are no data, nor are files with
    other suffixes where some are given.
    """
    if os.path.isfile(place):
        return [("", place, os.path.getsize(place))]
    found: dict[str, str] = {}
    seen: set[str] = set()
    for folder, folders, names in os.walk(place, onerror=refuse, followlinks=True):
        real = os.path.realpath(folder)
        folders[:] = [] if real in seen else sorted(filter(is_data, folders))
        names = [] if real in seen else names
        seen.add(real)
        in_time(deadline)
        for name in sorted(names, reverse=True):  # `name` after `name.gz`, in whose place it comes
            path = os.path.join(folder, name)
            content = os.path.relpath(path[: -len(PACKED)] if name.endswith(PACKED) else path, place)
            if is_data(name) and (not suffixes or os.path.splitext(name)[1].lower() in suffixes):
                found[content] = path
    return sorted((composed(name), path, os.path.getsize(path)) for name, path in found.items())


def refuse(error: OSError) -> None:
    raise error


def in_time(deadline: float) -> None:
    if time.monotonic() > deadline:
        raise Late


def is_data(name: str) -> bool:
    return not name.startswith(".") and name not in NO_DATA


def digest_of(files: list[tuple[str, str, int]], deadline: float) -> str:
    """Return a digest that is the same for files of the same content, wherever they lie and however they are packed."""
    digest, whole = hashlib.sha256(), sum(size for _, _, size in files) <= MOST
    for name, path, size in files:
        held = content_of(path) if whole else [b"%d" % size]
        digest.update(name.encode(errors="surrogateescape") + b"\0")
        for chunk in held:
            in_time(deadline)
            digest.update(chunk)
    return digest.hexdigest()[:12]


def content_of(path: str) -> Iterator[bytes]:
    """Yield the content of a file, in pieces; of an archive (.npz), the checksums of its members."""
    try:
        with zipfile.ZipFile(path) as archive:
            members = sorted((one.filename, one.file_size, one.CRC) for one in archive.infolist())
    except (zipfile.BadZipFile, NotImplementedError, ValueError):  # another file, that may look like one by chance
        members = []
    if members:
        yield json.dumps(members).encode()
        return
    with (gzip.open if path.endswith(PACKED) else open)(path, "rb") as file:
        for chunk in iter(lambda: file.read(1 << 20), b""):
            yield chunk


def expanded(path: str) -> str:
    """Return a path with ~, $HOME and $USER as processes on this host have them (see kuiper.files.user_paths)."""
    try:
        name = pwd.getpwuid(os.getuid()).pw_name
    except KeyError:  # a container's user whom /etc/passwd does not know
        name = str(os.getuid())
    values = {"HOME": os.path.expanduser("~"), "USER": os.environ.get("USER") or name}
    variable = re.compile(r"\$(?:(HOME|USER)\b|\{(HOME|USER)\})")
    return os.path.expanduser(variable.sub(lambda found: values[found.group(1) or found.group(2)], path))


def main(words: list[str]) -> int:
    """Print where the data set is, how large, and its digest.

    Args:
        words: ORDER, as JSON: {given: the folder or file, or null for $KUIPER_DATA, default: without that, files: what
            the data set reads below it, entries one of which must be there, suffixes: of the files that it reads in
            folders, none for all, compare: whether others have them too, seconds: for that}.
    """
    order = json.loads(words[0])
    deadline = time.monotonic() + order["seconds"]
    place = order["given"]
    if place is None:
        place = os.environ.get("KUIPER_DATA") or order["default"]
    place = expanded(place)
    missing = [first_missing(place, entry) for entry in order["files"]]
    there = [entry for entry, lost in zip(order["files"], missing) if not lost]
    looked = [os.path.normpath(os.path.join(place, lost)) for lost in missing]
    at = [os.path.normpath(os.path.join(place, expanded(path))) for entry in there[:1] for path in paths_of(entry)]
    files: list[tuple[str, str, int]] = []
    digest, unreadable = "", ""
    try:
        files = files_of_entry(place, there[0], order["suffixes"], deadline) if there else []
        digest = digest_of(files, deadline) if there and order["compare"] else ""
    except Late:
        pass
    except (OSError, EOFError) as error:
        unreadable = str(error)
    print(json.dumps({
        "place": os.path.commonpath(at) if at else None, "looked": looked, "bytes": sum(size for _, _, size in files),
        "digest": digest, "unreadable": unreadable, "relative": not os.path.isabs(place),
    }))  # fmt: skip
    return 0
