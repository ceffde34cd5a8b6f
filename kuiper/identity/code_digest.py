"""The digest of code: the submitter computes it of the files that it packs, processes of those that they run."""

import hashlib
import io
import json
import os
import sys
import tokenize
from collections.abc import Mapping
from functools import cache, lru_cache
from pathlib import Path
from typing import Any

MANIFEST = "files.json"
"""The list of names beside a snapshot's files; files that modules or Python write there later are not in it."""
LAYOUT = "layout.json"
"""In the snapshot of a job with a work folder: the folders and modes of its project."""
NOT_THE_USERS = "kuiper/", "weights/"
"""The folders of a snapshot that do not hold the user's code."""


def file_digest(data: bytes) -> str:
    """Return the digest of one file."""
    return hashlib.sha256(data).hexdigest()[:20]


@lru_cache(maxsize=256)
def statements_digest(source: bytes) -> str | None:
    """Return the digest of a module without its comments and blank lines; None if it cannot be tokenized.

    Unlike a digest of the syntax tree, it is the same in every version of Python.
    """
    try:
        encoding, _ = tokenize.detect_encoding(io.BytesIO(source).readline)
        lines = io.StringIO(source.decode(encoding) + "\n", newline=None).readlines()
        tokens = list(tokenize.generate_tokens(iter(lines).__next__))
    except SyntaxError, ValueError, tokenize.TokenError:
        return None
    for token in tokens:
        row, column = token.start
        if token.type in (tokenize.COMMENT, tokenize.NL, tokenize.NEWLINE) and row <= len(lines):
            code = lines[row - 1][:column].rstrip()
            lines[row - 1] = code and code + "\n"
    return file_digest("".join(lines).encode())


def digest_of(contents: Mapping[str, bytes]) -> str:
    """Return the digest of names and contents, sorted by name; it does not depend on the folder."""
    digest = hashlib.sha256()
    for name in sorted(contents):
        digest.update(f"{name}\0{len(contents[name])}\0".encode(errors="surrogateescape") + contents[name])
    return digest.hexdigest()[:20]


def names_in(folder: Path) -> list[str]:
    """Return the names in the manifest of a snapshot; [] without one."""
    try:
        return list(json.loads((folder / MANIFEST).read_bytes()))
    except OSError, ValueError:
        return []


def contents_of(folder: Path) -> dict[str, bytes]:
    """Return the files of a snapshot by their names; missing ones are left out."""
    contents = {}
    for name in names_in(folder):
        if os.path.isfile(path := os.path.join(folder, name)):  # Every process reads 1,000 files, and pathlib is slow.
            with open(path, "rb", buffering=0) as file:
                contents[name] = file.read()
    return contents


def changes(old: Mapping[str, Any], new: Mapping[str, Any]) -> dict[str, str]:
    """Return what became of each file that differs between two records: 'added', 'removed' or 'changed'."""
    before, after = old["files"], new["files"]
    return {
        name: "added" if name not in before else "removed" if name not in after else "changed"
        for name in sorted({name for name, _ in before.items() ^ after.items()})
    }


def imported() -> list[str]:
    """Return the files of the running snapshot that this process has imported, by their names in it."""
    if running() is None:
        return []
    folder = Path(__file__).parents[2]
    roots = f"{folder}{os.sep}", f"{folder.resolve()}{os.sep}"  # they differ where log_path has a symbolic link
    seen, names = _imported_from(folder)
    new = sys.modules.keys() - seen
    files = {getattr(sys.modules.get(module), "__file__", None) or "" for module in new}
    names.update(file.removeprefix(root) for file in files for root in roots if file.startswith(root))
    seen.update(new)
    return sorted(name.replace(os.sep, "/") for name in names)


@cache  # a fork that looked at all modules again would copy their memory
def _imported_from(folder: Path) -> tuple[set[str], set[str]]:
    """Return the modules that `imported` has looked at, and the files of a snapshot that it has found among them."""
    return set(), set()


def running() -> str | None:
    """Return the digest of the snapshot that this process runs; None outside a snapshot, such as in a checkout."""
    return _digest_in(Path(__file__).resolve().parents[2])


@cache  # a process that others are forked from has read it for them
def _digest_in(folder: Path) -> str | None:
    contents = contents_of(folder)
    return digest_of(contents) if contents else None
