"""Open the four arrays of an .npz file, or of a folder of .npy files, without loading large ones."""

import struct
import zipfile
import zlib
from pathlib import Path

import numpy as np
from numpy.lib import format as npy

from kuiper.data.cache import Entry, cached, file_state
from kuiper.errors import SpecError

_KEYS = ("x_train", "y_train", "x_test", "y_test")
_LOADED_BYTES = 1 << 26  # `auto` loads arrays up to this size
_UNREADABLE = (OSError, EOFError, ValueError, KeyError, TypeError, zipfile.BadZipFile, zlib.error, MemoryError)


def read_arrays(path: Path, storage: str) -> tuple[dict[str, np.ndarray], str]:
    """Return the arrays by name, and the state of their files for `cached`. Nothing is unpickled.

    Raises:
        SpecError: an array is missing, damaged or holds Python objects.
    """
    key, arrays = "", {}
    try:
        if path.is_dir():
            for key in _KEYS:
                mapped = npy.open_memmap(path / f"{key}.npy", "r")
                arrays[key] = np.asarray(mapped) if key[0] == "x" else np.array(mapped)
            return arrays, file_state([path / f"{key}.npy" for key in _KEYS])[1]
        with path.open("rb") as stream:
            if not zipfile.is_zipfile(stream):
                raise ValueError("it is no .npz file")
        state = file_state([path])[1]
        with np.load(path, allow_pickle=False) as archive:
            sizes = {member.filename: member.file_size for member in archive.zip.infolist()}
            for key in _KEYS:
                large = sizes.get(f"{key}.npy", 0) > {"auto": _LOADED_BYTES, "memory": np.inf}.get(storage, 0)
                arrays[key] = _map(path, archive.zip, f"{key}.npy", state) if key[0] == "x" and large else archive[key]
    except _UNREADABLE as error:
        reason = "it holds Python objects" if "allow_pickle" in str(error) else error
        raise SpecError(
            f"{f'{key} of ' if key else ''}{path} cannot be read: {reason}",
            "write it with numpy.savez(path, x_train=..., y_train=..., x_test=..., y_test=...), numbers only",
            key="dataset.path",
        ) from error
    return arrays, state


def _map(path: Path, archive: zipfile.ZipFile, name: str, state: str) -> np.ndarray:
    """Memory-map a member of an archive: in place, or from the cache if it is compressed."""
    member = archive.getinfo(name)
    with archive.open(member) as stream:
        read_header = npy.read_array_header_1_0 if npy.read_magic(stream) == (1, 0) else npy.read_array_header_2_0
        shape, fortran, dtype = read_header(stream)
        if dtype.hasobject:
            raise ValueError("it holds Python objects")
        header, stored = stream.tell(), member.compress_type == zipfile.ZIP_STORED

        def unpack(entry: Entry) -> None:
            entry.append("bytes", np.empty(0, np.uint8))
            while block := stream.read(1 << 24):  # reading to the end verifies the member's checksum
                if not stored:
                    entry.append("bytes", np.frombuffer(block, np.uint8))

        content = cached((path, name), state, unpack)["bytes"]
    if stored:
        whole = np.memmap(path, np.uint8, "r")
        # A local header has 30 bytes, which end with the lengths of the name and the extra field that follow it.
        start = member.header_offset + 30 + sum(struct.unpack_from("<HH", whole.data, member.header_offset + 26))
        content = whole[start + header : start + member.file_size]
    return np.ndarray(shape, dtype, content.data, order="F" if fortran else "C")
