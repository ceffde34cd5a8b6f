"""A compressor that the user writes in plain PyTorch."""

from __future__ import annotations

import inspect
from typing import Any

import numpy as np
import torch
from torch import Tensor

from kuiper._base.user_code import call_user
from kuiper.compression.base import RowCompressor
from kuiper.errors import SpecError
from kuiper.random import numpy_generator

_METHODS = ("encode", "decode")
_Form = list[tuple[torch.dtype, torch.Size]]


class CodecCompressor(RowCompressor):
    """Sends the bytes of the tensors that `codec.encode(vector)` returns, for `codec.decode(encoded, size)`.

    A method that names `generator` gets one that is keyed by seed, sender and step, so both ends draw the same.
    """

    def __init__(self, codec: Any, seed: int) -> None:
        if not all(callable(getattr(codec, name, None)) for name in _METHODS):
            raise SpecError(
                f"compressor: its target returns {type(codec).__name__}",
                "name a class with the methods `encode(vector)` and `decode(encoded, size)`",
            )
        self._codec, self._seed = codec, seed
        self._draws = {name: "generator" in inspect.signature(getattr(codec, name)).parameters for name in _METHODS}
        self._forms: dict[int, tuple[bool, _Form]] = {}

    def row_bytes(self, width: int) -> int:
        return sum(dtype.itemsize * shape.numel() for dtype, shape in self._expected(width)[1])

    def distortion(self, width: int) -> float:
        return 1.0

    def encode_row(self, row: np.ndarray, out: np.ndarray, node: int, step: int) -> None:
        encoded = self._call("encode", node, step, torch.tensor(row))
        if (found := _form(encoded)) != (expected := self._expected(len(row))):
            raise SpecError(
                f"compressor: encode returns {_shown(found[1])} at step {step}, and returned {_shown(expected[1])} "
                "before",
                "return the same shapes and dtypes for every vector, and pad if needed",
            )
        tensors = [encoded] if isinstance(encoded, Tensor) else encoded
        packed = [each.detach().cpu().flatten().clone(memory_format=torch.contiguous_format) for each in tensors]
        out[:] = torch.cat([each.view(torch.uint8) for each in packed]).numpy()

    def decode_row(self, data: np.ndarray, out: np.ndarray, node: int, step: int) -> None:
        is_single, form = self._expected(len(out))
        tensors, start = [torch.empty(shape, dtype=dtype) for dtype, shape in form], 0
        for each in tensors:
            each.view(-1).view(torch.uint8).numpy()[:] = data[start : start + each.nbytes]
            start += each.nbytes
        vector = self._call("decode", node, step, tensors[0] if is_single else tuple(tensors), len(out))
        if not isinstance(vector, Tensor) or vector.shape != out.shape:
            found = f"shape {list(vector.shape)}" if isinstance(vector, Tensor) else type(vector).__name__
            raise SpecError(f"compressor: decode returns {found}", f"return a tensor of shape [{len(out)}]")
        torch.from_numpy(out).copy_(vector.detach())

    def _expected(self, width: int) -> tuple[bool, _Form]:
        """Return the form of every message for vectors of this width, from a trial on noise."""
        if width not in self._forms:
            noise = numpy_generator(self._seed, "compressor trial").standard_normal(width, np.float32)
            self._forms[width] = _form(self._call("encode", 0, 0, torch.from_numpy(noise)))
        return self._forms[width]

    def _call(self, method: str, node: int, step: int, *args: Any) -> Any:
        given = {"generator": numpy_generator(self._seed, "compressor", node, step)} if self._draws[method] else {}
        return call_user("compressor", getattr(self._codec, method), *args, **given)


def _form(encoded: Any) -> tuple[bool, _Form]:
    """Return whether a message is a single tensor, and the dtype and shape of each of its tensors."""
    tensors = encoded if isinstance(encoded, tuple | list) and encoded else [encoded]
    for each in tensors:
        if not isinstance(each, Tensor) or each.layout is not torch.strided:
            kind = each.layout if isinstance(each, Tensor) else type(each).__name__
            raise SpecError(f"compressor: encode returns {kind}", "return a dense tensor, or a tuple of them")
    return isinstance(encoded, Tensor), [(each.dtype, each.shape) for each in tensors]


def _shown(form: _Form) -> str:
    return ", ".join(f"{str(dtype).removeprefix('torch.')}{list(shape)}" for dtype, shape in form)
