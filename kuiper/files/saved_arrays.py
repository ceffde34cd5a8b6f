"""Files of `np.save`, `torch.save` and `pickle.dump`, read as plain values without torch. Nothing is executed."""

import io
import math
import pickle
import zipfile
from functools import cache
from typing import Any

import numpy as np

from kuiper.files import plain_pickle

_STORAGES = {"Long": "i8", "Int": "i4", "Short": "i2", "Byte": "u1", "Bool": "?", "Float": "f4", "Double": "f8"}


def loads(data: bytes) -> Any:
    """Return the content of a file, with nested lists in place of arrays and tensors.

    Raises:
        pickle.UnpicklingError: the file is damaged, or holds objects of other classes.
    """
    try:
        if data.startswith(np.lib.format.MAGIC_PREFIX):
            return _from_numpy(io.BytesIO(data))
        if data.startswith(b"PK"):
            return _from_torch(zipfile.ZipFile(io.BytesIO(data)))
    except Exception as error:  # Both libraries raise many kinds of errors for damaged files.
        raise pickle.UnpicklingError(str(error)) from error
    return plain_pickle.loads(data, stand_ins=_STAND_INS)


def _from_numpy(stream: io.BytesIO) -> Any:
    npy = np.lib.format
    read_header = npy.read_array_header_1_0 if npy.read_magic(stream) == (1, 0) else npy.read_array_header_2_0
    shape, is_fortran, dtype = read_header(stream)
    if not dtype.hasobject:
        return plain_pickle.array_values(stream.read(), dtype.str, shape, "F" if is_fortran else "C")
    content = plain_pickle.loads(stream.read(), stand_ins=_STAND_INS)
    return content if shape else content[0]  # np.save wraps a dict in an array without dimensions


def _from_torch(archive: zipfile.ZipFile) -> Any:
    folder = next(iter(archive.namelist()), "").partition("/")[0]
    if f"{folder}/data.pkl" not in archive.namelist():
        raise ValueError("it is an Office document or a ZIP archive that torch.save has not written")

    @cache
    def storage(reference: tuple[Any, ...]) -> np.ndarray:
        _, code, name, *_ = reference
        return np.frombuffer(archive.read(f"{folder}/data/{name}"), f"<{code}")

    return plain_pickle.loads(archive.read(f"{folder}/data.pkl"), stand_ins=_STAND_INS, persistent_load=storage)


def _tensor(storage: np.ndarray, offset: int, shape: tuple[int, ...], strides: tuple[int, ...], *rest: Any) -> Any:
    if math.prod(shape) > len(storage):
        raise ValueError(f"it has a tensor of shape {shape} with only {len(storage)} values")
    size = storage.itemsize
    return np.ndarray(shape, storage.dtype, storage.data, offset * size, [each * size for each in strides]).tolist()


_STAND_INS: dict[tuple[str, str], Any] = {
    ("torch._utils", "_rebuild_tensor_v2"): _tensor,
    **{("torch", f"{name}Storage"): code for name, code in _STORAGES.items()},
}
