"""The decoder for every text file that a user provides.

UTF-8, UTF-16 and UTF-32 are recognized. Other bytes are read as Windows-1252, with a warning, if they look like
Western European text. Any other legacy encoding is refused, because a guess from a few words is often wrong.
"""

from __future__ import annotations

import codecs
import importlib
import io
import re
import unicodedata
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO, TextIO

from kuiper.files.messages import FileError, quote, warn

_BYTE_ORDER_MARKS = {
    codecs.BOM_UTF32_LE: "utf-32",  # before UTF-16, whose mark is a prefix of this one
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
    codecs.BOM_UTF8: "utf-8-sig",
}
_COMPRESSION = {".gz": "gzip", ".bz2": "bz2", ".xz": "lzma"}
_OFFICE_FILES = (b"PK\x03\x04", b"\xd0\xcf\x11\xe0")
_SYSTEM_FILES = {"thumbs.db", "desktop.ini", "__macosx", "@eadir", "icon\r"}
# Bytes that Windows-1252 text does not have, a run of non-ASCII bytes as in other scripts, or a UTF-8 character.
_NOT_WESTERN = re.compile(
    rb"[\x00-\x08\x81\x8d\x8f\x90\x9d]|\xff\xfe|\xfe\xff|"
    rb"[\xc0-\xff]{4}|[\x80-\xff]{5}|[\xc2-\xc5][\x80-\xbf]|[\xe2\xef][\x80-\xbf]{2}"
)


def read_text(path: str | Path, *, replace: bool = False) -> str:
    r"""Return the text of a file with `\n` line ends and composed accents (NFC).

    Args:
        replace: accept a UTF-8 file with a few damaged bytes. They become U+FFFD, with a warning.

    Raises:
        FileError: the file cannot be read, or its encoding is unknown.
    """
    with open_bytes(path) as stream:
        return unicodedata.normalize("NFC", decode(stream.read(), path, replace=replace))


def read_lines(path: str | Path) -> list[str]:
    """Return the entries of a list with one per line, without surrounding spaces, blank lines and code fences."""
    lines = (line.strip().lstrip("\ufeff") for line in without_fence(read_text(path)).splitlines())
    return [line for line in lines if line]


def without_fence(text: str) -> str:
    """Remove the Markdown code fence around a text that was copied from a page. Line numbers stay the same."""
    fenced = re.fullmatch(r"(\s*)```\w*(\n.*\n)```\s*", text, re.DOTALL)
    return fenced[1] + fenced[2] if fenced else text


def decode(data: bytes, name: object, *, replace: bool = False) -> str:
    """Decode the bytes of the file `name` as `read_text` does, but keep accents as they are, as paths require."""
    stream = io.BytesIO(data)
    return io.TextIOWrapper(stream, _encoding(stream, name, replace), errors="replace").read()


@contextmanager
def open_text(path: str | Path) -> Iterator[TextIO]:
    """Open a text file of any size as a seekable stream of what `decode` would return."""
    with open_bytes(path) as stream, io.TextIOWrapper(stream, _encoding(stream, path, False)) as text:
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


def _encoding(stream: BinaryIO, name: object, replace: bool) -> str:
    """Return an encoding that is valid for the whole stream, and rewind the stream."""
    start = stream.read(4096)
    if start.startswith(_OFFICE_FILES):
        raise FileError(name, "is an Office document or a ZIP archive, not text", "export it as CSV or plain text")
    declared = next((one for mark, one in _BYTE_ORDER_MARKS.items() if start.startswith(mark)), _utf16(start))
    encoding = declared or "utf-8"
    if line := _first_invalid_line(stream, encoding):
        location = f"{name}:{line}"
        if not declared and not any(map(_NOT_WESTERN.search, _chunks(stream))):
            encoding = "cp1252"
            found = next(filter(None, (re.search(rb"\w{0,20}[\x80-\xff]+\w*", part) for part in _chunks(stream))))
            example = quote(found[0].decode(encoding))
            warn(location, f"is not UTF-8 and was read as Windows-1252; if {example} is wrong, save it as UTF-8")
        elif replace and _is_slightly_damaged(stream, encoding):
            warn(location, "has damaged characters, which were replaced by U+FFFD")
        else:
            raise FileError(location, f"is not {encoding.removesuffix('-sig').upper()} text", "save the file as UTF-8")
    stream.seek(0)
    return encoding


def _utf16(start: bytes) -> str:
    """Recognize UTF-16 without a byte order mark by the zero bytes of its ASCII characters."""
    even, odd = start[::2].count(0), start[1::2].count(0)
    if max(even, odd) <= max(1, len(start) // 20, 8 * min(even, odd)):
        return ""
    return "utf-16-le" if odd > even else "utf-16-be"


def _first_invalid_line(stream: BinaryIO, encoding: str) -> int:
    if encoding == "utf-8" and all(map(bytes.isascii, _chunks(stream))):
        return 0
    decoder, line = codecs.getincrementaldecoder(encoding)(), 1
    try:
        for chunk in _chunks(stream):
            line += decoder.decode(chunk).count("\n")
        decoder.decode(b"", final=True)
    except UnicodeDecodeError as error:
        return line + error.object[: error.start].decode(error.encoding, "replace").count("\n")
    return 0


def _is_slightly_damaged(stream: BinaryIO, encoding: str) -> bool:
    """Tell a damaged file from one in another encoding, most of whose non-ASCII characters do not decode."""
    stream.seek(0)
    text = stream.read().decode(encoding, "replace")
    non_ascii = len(text) - len(text.encode("ascii", "ignore"))
    return text.count("\ufffd") <= max(2, non_ascii // 4, len(text) // 1000)


def _chunks(stream: BinaryIO) -> Iterator[bytes]:
    stream.seek(0)
    return iter(lambda: stream.read(1 << 20), b"")
