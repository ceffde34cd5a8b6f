"""A compressor that the user writes in plain PyTorch."""

import logging
from collections.abc import Callable
from functools import partial
from typing import Any, cast

import numpy as np
import torch
from torch import Tensor

from kuiper._base.tensors import same_values
from kuiper.boundary.calling import UserFunction
from kuiper.boundary.fingerprints import Attributes
from kuiper.boundary.kinds import GENERATORS
from kuiper.compression.base import RowCompressor
from kuiper.errors import SpecError
from kuiper.random import keys, numpy_generator

log = logging.getLogger(__name__)

_STATELESS = (
    "return all that decode needs from encode, draw from the argument `generator`, and write `error_feedback: true` "
    "instead of keeping the error"
)
_METHODS = ("encode", "decode")
_Form = list[tuple[torch.dtype, torch.Size]]


class CodecCompressor(RowCompressor):
    """Sends the bytes of the tensors that `codec.encode(vector)` returns, for `codec.decode(encoded, size)`.

    A method that names `generator` gets one that is keyed by seed, sender and step, so both ends draw the same.
    The same holds for the global generators. `for_span` builds the compressor again, with the `shapes` of a fragment.
    """

    def __init__(self, codec: Any, seed: int, for_span: Callable[[int, int], Any]) -> None:
        if not all(callable(getattr(codec, name, None)) for name in _METHODS):
            raise SpecError(
                f"its target returns {type(codec).__name__}",
                "name a class with the methods `encode(vector)` and `decode(encoded, size)`",
                key="compressor",
            )
        self._codec, self._seed, self._for_span = codec, seed, for_span
        self._methods = {
            name: UserFunction("compressor", partial(getattr(codec, name)), ["generator"]) for name in _METHODS
        }
        self._forms: dict[int, tuple[bool, _Form]] = {}

    def for_span(self, start: int, stop: int) -> CodecCompressor:
        return cast(CodecCompressor, self._for_span(start, stop))

    def row_bytes(self, width: int) -> int:
        return sum(dtype.itemsize * shape.numel() for dtype, shape in self._expected(width)[1])

    def distortion(self, width: int) -> float:
        return 1.0

    def encode_row(self, row: np.ndarray, out: np.ndarray, node: int, step: int) -> None:
        encoded = self._call("encode", node, step, torch.tensor(row))
        if (found := _form(encoded)) != (expected := self._expected(len(row))):
            raise SpecError(
                f"encode returns {_shown(found[1])} at step {step}, and returned {_shown(expected[1])} before",
                "return the same shapes and dtypes for every vector, and pad if needed",
                key="compressor",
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
            raise SpecError(f"decode returns {found}", f"return a tensor of shape [{len(out)}]", key="compressor")
        torch.from_numpy(out).copy_(vector.detach())

    def _expected(self, width: int) -> tuple[bool, _Form]:
        """Return the form of every message for vectors of this width, from a trial on noise."""
        if width not in self._forms:
            noise = numpy_generator(self._seed, "compressor trial").standard_normal(width, np.float32)
            self._forms[width] = self._trial(torch.from_numpy(noise))
        return self._forms[width]

    def _trial(self, vector: Tensor) -> tuple[bool, _Form]:
        """Return the form of a message, and check that it and its decoding do not depend on other nodes' messages.

        Raises:
            SpecError: they do, through an attribute.
        """

        def decoded(message: Any) -> Any:
            return _copy(self._call("decode", 0, 0, _copy(message), len(vector)))

        form = _form(message := self._call("encode", 0, 0, vector.clone()))
        message = _copy(message)
        first, attributes = decoded(message), Attributes(self._codec)
        self._call("encode", 1, 0, 3 * vector.flip(0))
        names, second = attributes.changed(self._codec), decoded(message)
        third = decoded(self._call("encode", 0, 0, vector.clone()))
        differs = isinstance(first, Tensor) and not (same_values(first, second) and same_values(first, third))
        carried = [name for name in names if not isinstance(getattr(self._codec, name), GENERATORS)]
        if differs and carried:
            raise SpecError(
                f"its results depend on self.{carried[0]}, which all nodes share", _STATELESS, key="compressor"
            )
        if differs or attributes.changed(self._codec):
            log.warning("compressor: it carries something from one node's message to the next; %s", _STATELESS)
        return form

    def _call(self, method: str, node: int, step: int, *args: Any) -> Any:
        function = self._methods[method]
        given = {"generator": numpy_generator(self._seed, "compressor", node, step)} if function.takes else {}
        return function.call_seeded(int(keys(self._seed, "compressor globals", node, step)), *args, **given)


def _copy(message: Any) -> Any:
    if isinstance(message, tuple | list):
        return tuple(map(_copy, message))
    return message.detach().cpu().clone() if isinstance(message, Tensor) else message


def _form(encoded: Any) -> tuple[bool, _Form]:
    """Return whether a message is a single tensor, and the dtype and shape of each of its tensors."""
    tensors = encoded if isinstance(encoded, tuple | list) and encoded else [encoded]
    for each in tensors:
        if not isinstance(each, Tensor) or each.layout is not torch.strided:
            kind = each.layout if isinstance(each, Tensor) else type(each).__name__
            raise SpecError(f"encode returns {kind}", "return a dense tensor, or a tuple of them", key="compressor")
    return isinstance(encoded, Tensor), [(each.dtype, each.shape) for each in tensors]


def _shown(form: _Form) -> str:
    return ", ".join(f"{str(dtype).removeprefix('torch.')}{list(shape)}" for dtype, shape in form)
