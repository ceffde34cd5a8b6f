"""A client's weights as `server_update` gets them, and the rest of its state dict."""

import copy
from collections import OrderedDict
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils._pytree import register_pytree_node

from kuiper._base.tensors import same_values
from kuiper.boundary.kinds import Message
from kuiper.errors import JobFailed

_COPIED_IN_ADVANCE = 1 << 26
"""Bytes of frozen parameters up to which the server copies them before anything asks for them."""
SERVING: list[ServerTensors] = []
"""The server whose `server_update` is running, if any."""


class ClientWeights(dict[str, Tensor], Message):
    """The tensors that a client shares. During `server_update`, indexing also finds the model's other keys.

    It holds no reference to the server, so the user's code can keep, copy and store it like any dict.
    """

    def __missing__(self, key: str) -> Any:
        if not SERVING:
            raise KeyError(key)
        return SERVING[-1].entry(self, key)

    def __deepcopy__(self, memo: dict[int, Any]) -> ClientWeights:
        return ClientWeights(copy.deepcopy(dict(self), memo))

    def __reduce__(self) -> str | tuple[Any, ...]:
        return OrderedDict(self).__reduce__()  # `torch.load` refuses other classes.


register_pytree_node(  # for torch.func
    ClientWeights,
    lambda weights: (list(weights.values()), list(weights)),
    lambda values, names: dict(zip(names, values, strict=True)),
)


def state_dict_of(weights: ClientWeights) -> OrderedDict[str, Any]:
    """Return a client's values for all keys of the model's state dict."""
    if not SERVING:
        raise JobFailed("`client.state_dict()` works only during server_update", "call it there, and keep the result")
    return OrderedDict((key, weights[key]) for key in SERVING[-1].keys)


class ServerTensors:
    """Supplies the entries of a state dict that a client does not send.

    Args:
        names: the first name of each tensor, by all of its names.
        initial: the values of the tensors that are neither shared nor frozen parameters.
        frozen: the frozen parameters. The server's module and the clients use the same memory for them.
    """

    def __init__(
        self, module: nn.Module, names: Mapping[str, str], initial: Mapping[str, Tensor], frozen: Mapping[str, Tensor]
    ) -> None:
        entries = module.state_dict(keep_vars=True)
        self.keys, self._names, self._frozen = list(entries), names, frozen
        extra_state = {key: each for key, each in entries.items() if key not in names}
        self._values = {**initial, **extra_state}
        self._copies: dict[tuple[int, str], tuple[Any, ...]] = {}
        self._has_supplied = False
        if sum(each.nbytes for each in frozen.values() if each.layout is torch.strided) <= _COPIED_IN_ADVANCE:
            self._values |= {name: each.detach().clone() for name, each in frozen.items()}

    @contextmanager
    def serving(self) -> Iterator[None]:
        """Complete the clients' weights within a block. Afterwards, undo the rounding of frozen parameters."""
        SERVING.append(self)
        try:
            yield
        finally:
            SERVING.pop()
            self._copies.clear()
        for name in self._frozen.keys() & self._values.keys() if self._has_supplied else ():
            now, original = self._frozen[name], self._values[name]
            if not same_values(now, original) and self.is_unchanged(now, original):
                now.data.copy_(original)

    def is_unchanged(self, now: Tensor, original: Tensor) -> bool:
        """Return True if a tensor has its original values, or an average of the copies that clients were given."""
        return same_values(now, original) or (self._has_supplied and is_rounded(now, original))

    def entry(self, weights: ClientWeights, key: str) -> Any:
        """Return a client's own copy of a tied tensor or of the server's value. Raises KeyError for other keys."""
        name = self._names.get(key, key)
        if name in self._frozen and name not in self._values:
            self._values[name] = self._frozen[name].detach().clone()
        source = weights[name] if name in weights else self._values[name]
        self._has_supplied = True
        version = id(source), getattr(source, "_version", 0)
        if self._copies.get((id(weights), key), [None])[0] != version:
            own = source.detach().clone() if isinstance(source, Tensor) else copy.deepcopy(source)
            self._copies[id(weights), key] = version, own, weights, source  # The last two keep their ids in use.
        return self._copies[id(weights), key][1]


def is_rounded(now: Tensor, original: Tensor) -> bool:
    """Return True if a tensor differs from the original by no more than a mean of copies of that may."""
    if (now.shape, now.dtype, now.layout) != (original.shape, original.dtype, torch.strided) or now.dtype is torch.bool:
        return False
    if not (now.is_floating_point() or now.is_complex()):  # Loading a mean into integers truncates it.
        return bool(((now == original) | (now == original - original.sign())).all())
    limits = torch.finfo(now.dtype)
    return torch.allclose(now, original, rtol=max(1e-4, 32 * limits.eps), atol=limits.tiny, equal_nan=True)
