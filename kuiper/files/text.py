"""Reading of the files that users provide. Text is UTF-8, with or without a byte order mark."""

import importlib
import io
import unicodedata
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import accumulate
from pathlib import Path
from typing import BinaryIO, TextIO

from kuiper.files.messages import FileError

_COMPRESSION = {".gz": "gzip", ".bz2": "bz2", ".xz": "lzma"}
_OFFICE_FILES = (b"PK\x03\x04", b"\xd0\xcf\x11\xe0")
_SYSTEM_FILES = {"thumbs.db", "desktop.ini", "__macosx", "@eadir", "icon\r"}
_SAVE_AS_UTF8 = 'save it as UTF-8; in Excel, choose the file type "CSV UTF-8"'


def read_text(path: str | Path) -> str:
    r"""Return the text of a file with `\n` line ends and composed accents (NFC).

    Raises:
        FileError: the file cannot be read, or is not UTF-8.
    """
    with open_text(path) as stream:
        return unicodedata.normalize("NFC", stream.read())


def read_lines(path: str | Path) -> list[str]:
    """Return the entries of a list with one per line, without surrounding spaces and blank lines."""
    text = read_text(path)
    refuse_fence(text, path)
    lines = (line.strip().lstrip("\ufeff") for line in text.splitlines())
    return [line for line in lines if line]


def refuse_fence(text: str, path: object) -> None:
    """Refuse text that starts with a Markdown code fence, for formats in which the fence would be a valid entry."""
    if text.lstrip().startswith("```"):
        line = text.partition("```")[0].count("\n") + 1
        raise FileError(f"{path}:{line}", "is a Markdown code fence", "remove the lines that start with ```")


def decode(data: bytes, name: object) -> str:
    """Decode the bytes of the file `name` as `read_text` does, but keep accents as they are, as paths require."""
    with _as_text(io.BytesIO(data), name) as text:
        return text.read()


@contextmanager
def open_text(path: str | Path) -> Iterator[TextIO]:
    """Open a text file of any size as a seekable stream of what `decode` would return."""
    with open_bytes(path) as stream, _as_text(stream, path) as text:
        yield text


@contextmanager
def open_bytes(path: str | Path) -> Iterator[BinaryIO]:
    """Open a file as a seekable stream, decompressing `.gz`, `.bz2` and `.xz`. Read errors become `FileError`."""
    name = _COMPRESSION.get(Path(path).suffix.lower())
    module = importlib.import_module(name) if name else io
    damaged = getattr(module, "LZMAError", zlib.error)
    try:
        with module.open(path, "rb") as stream:
            yield stream if stream.seekable() else io.BytesIO(stream.read())
    except (OSError, EOFError, damaged) as error:
        cause = getattr(error, "strerror", None) or error
        raise FileError(path, f"cannot be read: {cause}", "correct the path, or replace the file") from error


def suffix(path: str | Path) -> str:
    """Return the suffix that names a file's format, in lower case: `.csv` for `TRAIN.CSV.gz`."""
    name = Path(Path(path).name.lower())
    return Path(name.stem).suffix if name.suffix in _COMPRESSION else name.suffix


def is_hidden(name: str) -> bool:
    """Return True for the name of a file that an operating system or an editor leaves in a folder."""
    return name.startswith((".", "~$")) or name.lower() in _SYSTEM_FILES


def visible_files(folder: Path) -> list[Path]:
    """Return the files of a folder, sorted by name, without hidden ones."""
    try:
        return sorted(path for path in folder.iterdir() if not is_hidden(path.name) and path.is_file())
    except OSError as error:
        raise FileError(folder, f"cannot be read: {error.strerror}", "correct the path") from error


@contextmanager
def _as_text(stream: BinaryIO, name: object) -> Iterator[TextIO]:
    """Decode a stream as it is read. Bytes that are not UTF-8 become a `FileError` with their line."""
    start = stream.read(4)
    if start in _OFFICE_FILES:
        raise FileError(name, "is an Office document or a ZIP archive, not text", "export it as CSV or plain text")
    if b"\0" in start[:2]:  # UTF-16 without a byte order mark can be valid UTF-8.
        raise FileError(f"{name}:1", "is not UTF-8 text: it has the byte 0x00", _SAVE_AS_UTF8)
    stream.seek(0)
    with io.TextIOWrapper(stream, "utf-8-sig") as text:
        try:
            yield text
        except UnicodeDecodeError as error:
            offset = stream.tell() - len(error.object) + error.start  # The error describes only the last block.
            stream.seek(0)
            line = next(line for line, end in enumerate(accumulate(map(len, stream)), 1) if end > offset)
            cause = f"is not UTF-8 text: it has the byte {error.object[error.start]:#04x}"
            raise FileError(f"{name}:{line}", cause, _SAVE_AS_UTF8) from error
