"""Pickles of plain values, read without running anything: those of other programs, whose files users bring along."""

import io
import pickle
import pickletools
import re
from collections.abc import Callable, Collection, Mapping
from typing import Any


def loads(
    data: bytes,
    scan: bool = True,
    stand_ins: Mapping[tuple[str, str], Any] | None = None,
    persistent_load: Callable[[Any], Any] | None = None,
) -> Any:
    """Return the content of a pickle that holds only dicts, lists, tuples, strings and numbers.

    An OrderedDict or a defaultdict is read as a dict, a NumPy number as Python's, and a NumPy array as a list. No
    other class can occur: a pickle would have to name it.

    Args:
        scan: check first that it asks for no more memory than it needs.
        stand_ins: replacements for further classes and functions, by module and name.
        persistent_load: returns data that is stored outside the pickle, as for `pickle.Unpickler`.

    Raises:
        pickle.UnpicklingError: it names any other class or function, is damaged, or is no pickle.
    """
    try:
        if scan:
            _check_memo(data)
        reader = _BuiltinsOnly(io.BytesIO(data), encoding="utf-8")
        reader.stand_ins, reader.load_outside = {**_READ_AS, **(stand_ins or {})}, persistent_load
        return reader.load()
    except Exception as error:  # pickle documents that damaged input may raise any exception
        raise pickle.UnpicklingError(str(error) or type(error).__name__) from error


def mentions(start: bytes, strings: Collection[str]) -> bool:
    """Return True if some bytes are the start of a pickle in which one of these strings occurs."""
    try:
        return any(isinstance(value, str) and value in strings for _, value, _ in pickletools.genops(start))
    except ValueError:
        return False


class _BuiltinsOnly(pickle.Unpickler):
    """Plain containers and scalars have opcodes of their own; whatever else a pickle names is refused."""

    stand_ins: Mapping[tuple[str, str], Any]
    load_outside: Callable[[Any], Any] | None

    def persistent_load(self, reference: Any) -> Any:
        if self.load_outside is None:
            raise pickle.UnpicklingError("it has a persistent id, which refers to data outside the file")
        return self.load_outside(reference)

    def find_class(self, module: str, name: str) -> Any:
        if (module, name) in self.stand_ins:
            return self.stand_ins[module, name]
        raise pickle.UnpicklingError(f"it asks for {module}.{name}")


class _Dtype:
    """Stands in for NumPy's dtype, so that a file can set only the type and the byte order."""

    def __init__(self, code: str, *flags: bool) -> None:
        self.code = code

    def __setstate__(self, state: tuple[Any, ...]) -> None:
        self.code = state[1] + self.code


class _Array(list[Any]):
    """Stands in for NumPy's array. One without dimensions becomes a list of its value."""

    def __setstate__(self, state: tuple[Any, ...]) -> None:
        _, shape, dtype, is_fortran, data = state
        self[:] = array_values(data, dtype.code, shape or (1,), "F" if is_fortran else "C")


def array_values(data: bytes | list[Any], code: str, shape: tuple[int, ...], order: Any = "C", axes: Any = None) -> Any:
    """Return the bytes of a NumPy array, or the items of one that holds objects, as nested lists.

    Protocol 5 stores a transposed array in C order, with the permutation of its `axes`.
    """
    import numpy as np  # Most pickles need none, and the submitter starts without it.

    if isinstance(data, list):
        return np.fromiter(data, object).reshape(shape).tolist()
    values = np.frombuffer(data, code)
    return (values.reshape(shape).transpose(axes) if axes else values.reshape(shape, order=order)).tolist()


_NUMPY = {
    ("multiarray", "_reconstruct"): lambda *empty: _Array(),
    ("multiarray", "scalar"): lambda dtype, data: array_values(data, dtype.code, ()),
    ("numeric", "_frombuffer"): lambda data, dtype, shape, *layout: _Array(
        array_values(data, dtype.code, shape or (1,), *layout)
    ),
}
_READ_AS: dict[tuple[str, str], Any] = {
    ("collections", "OrderedDict"): dict,
    ("collections", "defaultdict"): lambda *factory: {},
    ("_codecs", "encode"): lambda text, encoding: text.encode("latin1"),  # bytes in protocol 2
    **{(module, name): list for module in ("builtins", "__builtin__") for name in ("list", "set")},
    **{(f"numpy.{core}.{module}", name): each for (module, name), each in _NUMPY.items() for core in ("core", "_core")},
    ("numpy", "ndarray"): None,
    ("numpy", "dtype"): _Dtype,
    ("__builtin__", "bytes"): lambda: b"",  # the data of an empty array in protocol 2
}


_NUMBERS_AND_CONTAINERS = re.compile(rb"(?:h.|G.{8}|[}\](\x94uesaN\x88\x89]|K.|M..|[Jj].{4})*+", re.DOTALL)
"""Opcodes of a fixed size that build numbers, dicts and lists, or that use the memo without choosing a new index."""


def _check_memo(data: bytes) -> None:
    """Refuse memo indices beyond the file's length: the unpickler would take memory up to the largest."""
    file = io.BytesIO(data)
    for opcode, argument, _ in pickletools.genops(file):
        if opcode.name.endswith("PUT") and isinstance(argument, int) and argument > len(data):
            raise pickle.UnpicklingError(f"it asks for memo {argument}")
        if harmless := _NUMBERS_AND_CONTAINERS.match(data, file.tell()):  # These are nearly all of a training_perf.
            file.seek(harmless.end())
