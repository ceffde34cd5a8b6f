"""The one codec for every `state` and message: a tree becomes a JSON outline and a list of tensors.

In an outline, None, booleans, numbers and strings stand for themselves. Anything else is a list that begins with its
kind. Tensors are taken from the list in the order in which the outline names them.

    ["cpu" | "gpu" | "numpy", dtype, shape]        a fourth item is 1 if the tensor requires a gradient
    ["scalar", dtype, value]                       a NumPy number
    ["dict" | "OrderedDict" | "Counter", key, value, key, value, ...]
    ["defaultdict", factory, key, value, ...]
    ["list" | "tuple" | "set" | "frozenset" | "Size", item, ...]
    ["deque", maxlen, item, ...]
    ["namedtuple", [name, field, ...], item, ...]
"""

import json
import math
from collections import Counter, OrderedDict, defaultdict, deque, namedtuple
from collections.abc import Callable, Collection, Iterator, Mapping
from functools import cache, partial
from typing import Any
from weakref import WeakSet

import numpy as np
import torch
from safetensors.torch import load
from torch import Tensor

from kuiper._base.tensors import storage_of
from kuiper.boundary.client_weights import ClientWeights
from kuiper.errors import JobFailed

_PLAIN_DTYPES = ("float64", "float32", "float16", "bfloat16", "int64", "int32", "uint8", "bool")
_OTHER_DTYPES = (
    "int8",
    "int16",
    "uint16",
    "uint32",
    "uint64",
    "complex64",
    "complex128",
    "float8_e4m3fn",
    "float8_e5m2",
)
DTYPES: dict[str, torch.dtype] = {
    name: getattr(torch, name) for name in (*_PLAIN_DTYPES, *_OTHER_DTYPES) if hasattr(torch, name)
}
_DTYPE_NAMES = {dtype: name for name, dtype in DTYPES.items()}
_MAPPINGS: dict[str, Any] = {kind.__name__: kind for kind in (dict, OrderedDict, Counter)}
_SEQUENCES: dict[str, Any] = {kind.__name__: kind for kind in (list, tuple, set, frozenset, torch.Size)}
_FACTORIES: dict[str, Any] = {"None": None, "int": int, "float": float, "deque": deque, **_MAPPINGS, **_SEQUENCES}
_TREE = "(tree)"
"""The name under which a checkpoint holds an encoded state."""
_REMEDY = (
    "keep dense tensors, arrays, numbers and strings in nested dicts or lists; of a module or an optimizer, "
    "keep its state_dict()"
)
_USE_SETDEFAULT = "give the defaultdict int, float, list, dict or set as its default, or use a dict with setdefault"
_cloned: WeakSet[torch.UntypedStorage] = WeakSet()
"""The storages that `adopted` has allocated."""


def flatten(tree: Any, name: str = "state", key: str = "", strict: bool = False) -> tuple[Any, list[Tensor]]:
    """Return the outline of a tree, and its tensors. These are not copied.

    Args:
        name, key: of the tree and of the user's function, for errors.
        strict: True to refuse a defaultdict with a function as its default. Otherwise the job stops only if that
            default is needed later.

    Raises:
        JobFailed: an entry would not come back as it is.
    """
    tensors: list[Tensor] = []
    path: list[Any] = []

    def refuse(what: str, remedy: str = _REMEDY) -> JobFailed:
        steps = [f"[{step!r:.40}]" if name or index else str(step) for index, step in enumerate(path)]
        return JobFailed(f"{name}{''.join(steps)} {what}, which cannot be stored", remedy, key=key)

    def at(step: Any, value: Any) -> Any:
        path.append(step)
        found = outline(value)
        path.pop()
        return found

    def outline(value: Any) -> Any:
        if type(value) is ClientWeights:
            value = dict(value)
        kind = type(value).__name__
        if isinstance(value, Tensor) and value.layout is torch.strided and value.dtype in _DTYPE_NAMES:
            tensors.append(value.detach())
            leaf = ["cpu" if _stays_on_cpu(value) else "gpu", _DTYPE_NAMES[value.dtype], list(value.shape)]
            return [*leaf, 1] if value.requires_grad and value.is_leaf else leaf
        if isinstance(value, np.generic) and value.dtype.kind in "biuf":
            return ["scalar", value.dtype.name, value.item()]
        if value is None or isinstance(value, int | float | str):
            return value
        if isinstance(value, np.ndarray) and value.dtype.name in DTYPES:
            tensors.append(_as_tensor(value))
            return ["numpy", value.dtype.name, list(value.shape)]
        head: list[Any] = [kind]
        if type(value) is defaultdict:
            head.append(next((word for word, made in _FACTORIES.items() if made is value.default_factory), ""))
            if strict and not head[1]:
                raise refuse("is a defaultdict with a function as its default", _USE_SETDEFAULT)
        elif type(value) is deque:
            head.append(value.maxlen)
        elif isinstance(value, tuple) and hasattr(value, "__match_args__"):
            head = ["namedtuple", [kind, *value.__match_args__]]
        elif type(value) is not (_MAPPINGS.get(kind) or _SEQUENCES.get(kind)):
            raise refuse(f"is a {kind}")
        if isinstance(value, dict | set | frozenset) and any(isinstance(each, Tensor) for each in value):
            raise refuse("has a tensor as a key", "use its name, or int(tensor)")
        if isinstance(value, dict):
            return head + [at(step, each) for step, item in value.items() for each in (step, item)]
        return head + [at(index, item) for index, item in enumerate(value)]

    try:
        return outline(tree), tensors
    finally:
        tensors = []  # The recursive functions form a reference cycle, which would keep the list alive.


def _as_tensor(array: np.ndarray) -> Tensor:
    """Return an array as a contiguous tensor. The result of `tensor.numpy()` gets the storage of that tensor again."""
    forward = array.copy() if any(stride < 0 for stride in array.strides) else array
    tensor, base = torch.from_numpy(np.require(forward, array.dtype.name, ["C", "W"])), array.base
    if isinstance(base, Tensor) and base.is_contiguous() and base.data_ptr() == tensor.data_ptr():
        return base.detach() if (base.dtype, base.shape) == (tensor.dtype, tensor.shape) else tensor
    return tensor


def _stays_on_cpu(tensor: Tensor) -> bool:
    """Return True for a CPU tensor beside a GPU, and for a generator's state. Any other follows the model's device."""
    is_generator_state = tensor.dtype is torch.uint8 and tensor.shape == torch.get_rng_state().shape
    return tensor.is_cpu and (torch.cuda.is_initialized() or is_generator_state)


def unflatten(outline: Any, read: Callable[[torch.dtype, list[int]], Tensor], device: torch.device) -> Any:
    """Return the tree of an outline, which must be trusted or validated.

    Args:
        read: returns the next tensor, given its dtype and shape.
        device: of the model, and so of the tensors of the kind "gpu".
    """
    if not isinstance(outline, list):
        return outline
    kind, *rest = outline
    if kind in ("cpu", "gpu", "numpy"):
        tensor = read(DTYPES[rest[0]], rest[1]).to(device if kind == "gpu" else "cpu")
        return tensor.numpy() if kind == "numpy" else tensor.requires_grad_() if rest[2:] else tensor
    if kind == "scalar":
        return np.dtype(rest[0]).type(rest[1])
    detail = rest.pop(0) if kind in ("defaultdict", "deque", "namedtuple") else None
    items = [unflatten(each, read, device) for each in rest]
    if kind in _SEQUENCES:
        return _SEQUENCES[kind](items)
    if kind == "deque":
        return deque(items, detail)
    if kind == "namedtuple":
        return named_tuple(*detail or ())(*items)
    entries = dict(zip(items[::2], items[1::2], strict=True))
    if kind == "defaultdict":
        return defaultdict(_FACTORIES.get(detail or "", _lost_default), entries)
    return _MAPPINGS[kind](entries)


@cache
def named_tuple(name: str, *fields: str) -> Any:
    return namedtuple(name, fields)


def _lost_default() -> None:
    raise JobFailed("a defaultdict in `state` needs its default, a function that cannot be stored", _USE_SETDEFAULT)


def copied(tree: Any, device: torch.device, name: str = "state", key: str = "") -> Any:
    """Return a copy of a tree that equals the one which a checkpoint would give back. See `flatten`."""
    outline, tensors = flatten(tree, name, key)
    remaining = iter(tensors)
    return unflatten(outline, lambda *_: next(remaining).clone(memory_format=torch.contiguous_format), device)


def adopted(outline: Any, tensors: list[Tensor], device: torch.device) -> Any:
    """Return what `copied` would, but copy only the tensors whose memory something else can reach.

    Args:
        outline, tensors: the result of `flatten`, for a tree that the caller has dropped since. The list is emptied.
    """
    tensors.reverse()

    def read(dtype: torch.dtype, shape: list[int]) -> Tensor:
        if is_sole_owner(tensor := tensors.pop()):
            return tensor.view(-1).view(shape).detach()  # Dimensions of size 1 get the usual strides too.
        tensor = tensor.clone(memory_format=torch.contiguous_format)
        _cloned.add(tensor.untyped_storage())
        return tensor

    return unflatten(outline, read, device)


def is_sole_owner(tensor: Tensor) -> bool:
    """Return True for an ordinary contiguous tensor that fills its storage, and shares it with no tensor or array."""
    if type(tensor) is not Tensor or tensor.is_inference() or tensor.is_conj() or not tensor.is_contiguous():
        return False
    storage = tensor.untyped_storage()
    if tensor.is_neg() or (tensor.is_cpu and storage.is_shared()):
        return False
    is_allocated = storage.resizable() or storage in _cloned  # Otherwise it may wrap the memory of an array or a file.
    users = torch._C._storage_Use_Count(storage._cdata) - 1  # `storage` itself counts too.
    return is_allocated and users == 1 and storage.nbytes() == tensor.nbytes


def version_of(tree: Any) -> object:
    """Return a value that changes with any entry of a tree, without reading its tensors."""
    try:
        outline, tensors = flatten(tree)
    except JobFailed:
        return object()
    return json.dumps(outline), [(each.data_ptr(), each._version) for each in tensors]


def encode(tree: Any, name: str = "state", key: str = "", strict: bool = False) -> bytearray:
    """Return the outline's length in 8 bytes, the outline, and the tensors, each aligned to 8 bytes. See `flatten`."""
    outline, tensors = flatten(tree, name, key, strict)
    text = json.dumps(outline, separators=(",", ":")).encode()
    data = bytearray(8 + _aligned(len(text)) + sum(_aligned(each.nbytes) for each in tensors))
    data[: 8 + len(text)] = len(text).to_bytes(8, "little") + text
    view = viewer(data, 8 + len(text))
    for each in tensors:
        view(each.dtype, each.shape).copy_(each)
    return data


def decode(data: bytearray | memoryview, device: torch.device) -> Any:
    """Return a copy of the tree that `encode` or an earlier release has stored."""
    if data[8:9] == b"{":
        tensors = load(bytes(data))
        ordered = (tensors[str(index)] for index in range(len(tensors)))
        outline = _from_old_outline(json.loads(tensors["structure"].numpy().tobytes()))
        return unflatten(outline, lambda *_: next(ordered), device)
    end = 8 + int.from_bytes(data[:8], "little")
    view = viewer(data, end)
    return unflatten(json.loads(bytes(data[8:end])), lambda dtype, shape: view(dtype, shape).clone(), device)


def _aligned(size: int) -> int:
    return -(-size // 8) * 8


def viewer(data: bytearray | memoryview | np.ndarray, offset: int) -> Callable[[torch.dtype, Any], Tensor]:
    """Return a function that returns views of consecutive tensors in `data`."""

    def view(dtype: torch.dtype, shape: Any) -> Tensor:
        nonlocal offset
        if not (count := math.prod(shape)):
            return torch.empty(shape, dtype=dtype)
        start = _aligned(offset)
        offset = start + count * dtype.itemsize
        return torch.frombuffer(data, dtype=dtype, count=count, offset=start).view(shape)

    return view


def _from_old_outline(old: Any) -> Any:
    """Convert an outline of releases up to 0.5.0, which stored trees as safetensors."""
    if not isinstance(old, list):
        return old
    kind, content = old
    if kind == "array":
        return ["numpy", "uint8", []]
    if kind == "tensor":
        return ["cpu" if content[1] else "gpu", "uint8", [], *[1] * content[2]]
    items = [each for _, pair in content for each in pair] if kind == "dict" else content
    return [kind, *map(_from_old_outline, items)]


def to_tensors(state: Mapping[Any, Any], key: str = "") -> dict[str, Tensor]:
    """Return a state as the named tensors of a checkpoint. A dict of named tensors stays as it is.

    Those are loaded onto the job's device, so beside a GPU, a CPU tensor needs the outline to keep its own.
    """
    is_flat = all(isinstance(name, str) and name and _is_plain(each) for name, each in state.items())
    if is_flat and not any(map(_stays_on_cpu, state.values())):
        return dict(state)
    return {_TREE: torch.frombuffer(encode(state, key=key, strict=True), dtype=torch.uint8)}


def from_tensors(stored: Mapping[str, Tensor]) -> dict[Any, Any]:
    """Return the state that `to_tensors` has stored. GPU tensors return to the device of `stored`."""
    if _TREE not in stored:
        return dict(stored)
    state: dict[Any, Any] = decode(bytearray(stored[_TREE].cpu().numpy().data), stored[_TREE].device)
    return state


def _is_plain(value: Any) -> bool:
    is_dense = isinstance(value, Tensor) and value.layout is torch.strided
    return is_dense and not value.requires_grad and _DTYPE_NAMES.get(value.dtype) in _PLAIN_DTYPES


def replace_tensors(tree: Any, replace: Callable[[Tensor], Tensor]) -> Any:
    """Replace each tensor of a tree, in place where its container allows that, and return the tree."""
    if isinstance(tree, Tensor):
        return replace(tree)
    if isinstance(tree, dict | list | deque):
        for step, value in list(tree.items() if isinstance(tree, dict) else enumerate(tree)):
            if (new := replace_tensors(value, replace)) is not value:
                tree[step] = new
    elif isinstance(tree, tuple):
        items = [replace_tensors(each, replace) for each in tree]
        if any(new is not old for new, old in zip(items, tree, strict=True)):
            return getattr(tree, "_make", type(tree))(items)
    return tree


def leaves_by_path(
    tree: Any, path: tuple[Any, ...] = (), stop: Callable[[Any], bool] | None = None
) -> Iterator[tuple[tuple[Any, ...], Any]]:
    """Iterate over the keys and indices that lead to each leaf of a tree, and that leaf. `stop` adds other leaves."""
    if isinstance(tree, Mapping | list | tuple | deque) and not (stop and stop(tree)):
        for step, value in tree.items() if isinstance(tree, Mapping) else enumerate(tree):
            yield from leaves_by_path(value, (*path, step), stop)
    else:
        yield path, tree


def unshare(tree: Any, storages: Collection[int]) -> None:
    """Replace the tensors of a tree that live in these storages, or are part of a graph, by copies."""
    replace_tensors(tree, partial(_unshared, storages))


def _unshared(storages: Collection[int], tensor: Tensor) -> Tensor:
    return tensor.detach().clone() if tensor.grad_fn is not None or storage_of(tensor) in storages else tensor
