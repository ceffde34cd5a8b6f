"""Messages on the wire: trees in the encoding of `state`, within limits that a receiver checks before it decodes.

A message is a dict of named parts, such as `upload`, and each part is a dict. Empty parts are left out, and a message
without any has no bytes.
"""

import json
import math
from collections.abc import Mapping
from typing import Any

import numpy as np
import torch

from kuiper.boundary.state import DTYPES, encode, unflatten, viewer
from kuiper.errors import JobFailed, ProtocolError

MAX_BYTES, MAX_OUTLINE_BYTES, MAX_ENTRIES, MAX_DEPTH = 1 << 32, 1 << 24, 500_000, 32
"""Limits of one message. Entries are those of its outline: one for a key or a number, and about eight for a tensor."""
EMPTY = np.empty(0, np.uint8)
_MAPPINGS, _SEQUENCES = ("dict", "OrderedDict", "Counter", "defaultdict"), ("list", "tuple", "Size")
_NUMPY_DTYPES = {name for name in DTYPES if not name.startswith(("bfloat", "float8"))}
_MAX_DIMENSIONS, _MAX_VALUES = 32, 1 << 48
_REMEDY = "send tensors, arrays, numbers and strings in lists, tuples and dicts with str or int keys"


def pack(parts: Mapping[str, Mapping[Any, Any]], key: str) -> np.ndarray:
    """Return a message as bytes (size,), a multiple of 8. They share no memory with it.

    Args:
        key: the spec key of the function that has made it.

    Raises:
        JobFailed: it cannot be sent.
    """
    if not (filled := {name: dict(part) for name, part in parts.items() if part}):
        return EMPTY
    try:
        data = np.frombuffer(encode(filled, "", key), np.uint8)
        check(data)
    except RecursionError:
        raise JobFailed(f"its message is nested more than {MAX_DEPTH} deep", "flatten it", key=key) from None
    except ProtocolError as error:
        raise JobFailed(error.message, error.remedy, key=key) from None
    return data


def unpack(data: np.ndarray, device: torch.device) -> dict[str, dict[Any, Any]]:
    """Return a copy of the parts of a message. Its tensors are on the device, and need no gradient.

    Raises:
        ProtocolError: see `check`.
    """
    if not len(data):
        return {}
    outline, end = check(data)
    view = viewer(data, end)
    parts: dict[str, dict[Any, Any]] = unflatten(outline, lambda dtype, shape: view(dtype, shape).clone(), device)
    return parts


def check(data: np.ndarray) -> tuple[Any, int]:
    """Validate the bytes of a message without reading its tensors. Return its outline, and where that ends.

    Raises:
        ProtocolError: it is malformed, or beyond a limit.
    """
    if len(data) > MAX_BYTES:
        raise ProtocolError(f"a message has {len(data):,} bytes, and the limit is {MAX_BYTES:,}", "send less")
    end = 8 + int.from_bytes(data[:8].tobytes(), "little")
    if end > len(data):
        raise ProtocolError("a message ends inside its outline")
    text = data[8:end].tobytes() if end <= MAX_OUTLINE_BYTES else None
    if text is None or sum(map(text.count, (b",", b"[", b"{"))) > MAX_ENTRIES:
        raise ProtocolError(
            f"a message has more than {MAX_ENTRIES:,} entries, or {MAX_OUTLINE_BYTES:,} bytes beside its tensors",
            "send long lists as tensors or arrays",
        )
    sizes: list[int] = []
    try:
        outline = _checked(json.loads(text.decode()), sizes, -1)
        if outline[0] != "dict" or any(part[0] != "dict" for part in outline[2::2]):
            raise ValueError("no dict of dicts")
    except (ValueError, TypeError, LookupError, ArithmeticError, RecursionError) as error:
        raise ProtocolError(f"a message has a malformed outline: {error!s:.80}") from None
    if (expected := sum(size + -size % 8 for size in (end, *sizes))) != len(data):
        raise ProtocolError(f"a message has {len(data):,} bytes, and its outline describes {expected:,}")
    return outline, end


def _checked(outline: Any, sizes: list[int], depth: int) -> Any:
    """Return an outline whose tensors all belong on the receiver's device, and append their bytes to a list."""
    if isinstance(outline, dict):
        raise ValueError("a JSON object")
    if not isinstance(outline, list):
        return outline
    kind, *rest = outline
    if kind in ("cpu", "gpu", "numpy"):
        dtype, shape = rest[:2]
        is_valid = isinstance(shape, list) and len(shape) <= _MAX_DIMENSIONS and all(map(_is_size, shape))
        if (
            not is_valid
            or math.prod(filter(None, shape)) > _MAX_VALUES
            or (kind == "numpy" and dtype not in _NUMPY_DTYPES)
        ):
            raise ValueError("an impossible tensor")
        sizes.append(math.prod(shape) * DTYPES[dtype].itemsize)
        return ["numpy" if kind == "numpy" else "gpu", dtype, shape]
    if kind == "scalar" and rest[0] in _NUMPY_DTYPES and isinstance(rest[1], int | float):
        with np.errstate(all="ignore"):
            np.dtype(rest[0]).type(rest[1])
        return outline
    if kind not in (*_MAPPINGS, *_SEQUENCES):
        raise ProtocolError(f"a message holds a {kind!s:.40}, which cannot be sent", _REMEDY)
    if depth >= MAX_DEPTH:
        raise ProtocolError(f"a message is nested more than {MAX_DEPTH} deep", "flatten it")
    head = [kind, str(rest.pop(0))] if kind == "defaultdict" else [kind]
    if kind in _MAPPINGS and (len(rest) % 2 or not all(map(_is_key, rest[::2]))):
        raise ProtocolError("a message has a key that is neither a string nor a 64-bit integer", _REMEDY)
    if kind == "Size" and not all(map(_is_size, rest)):
        raise ValueError("an impossible torch.Size")
    return head + [_checked(each, sizes, depth + 1) for each in rest]


def _is_size(value: Any) -> bool:
    return type(value) is int and 0 <= value <= _MAX_VALUES


def _is_key(value: Any) -> bool:
    """Longer integers could be chosen to collide in a dict."""
    value = value[2] if isinstance(value, list) and value[0] == "scalar" else value
    return isinstance(value, str) or (isinstance(value, int) and abs(value) < 1 << 64)
