"""A state dict in a safetensors file, including the entries that are not dense tensors. Nothing is pickled.

A sparse tensor or a module's extra state is described as JSON in the file's metadata, and the dense tensors within it
are stored as `NAME/0`, `NAME/1` and so on.
"""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import torch
from safetensors import safe_open
from safetensors.torch import save_file
from torch import Tensor, nn

from kuiper.errors import SpecError

_METADATA = "kuiper.entries"


def save_state(state: Mapping[str, Any], path: Path) -> None:
    """Write a state dict whose dense tensors are contiguous and share no memory.

    Raises:
        SpecError: an entry holds an object that only pickle could store.
    """
    tensors = {name: each for name, each in state.items() if is_dense(each)}
    entries = {}
    for name in [name for name in state if name not in tensors]:
        parts: dict[str, Tensor] = {}
        entries[name] = _encode(state[name], name, parts)
        tensors |= parts
    save_file(tensors, path, {_METADATA: json.dumps(entries)} if entries else None)


def load_state(path: Path) -> dict[str, Any]:
    """Read a safetensors file as a state dict, with the sparse tensors and extra state that `save_state` wrote."""
    with safe_open(path, "pt") as file:
        tensors = {name: file.get_tensor(name) for name in file.keys()}  # noqa: SIM118 (it is no dict)
        entries = json.loads((file.metadata() or {}).get(_METADATA, "{}"))
    decoded = {name: _decode(entry, tensors) for name, entry in entries.items()}
    return tensors | decoded


def restore(module: nn.Module, state: Mapping[str, Any], strict: bool = True) -> None:
    """Call `load_state_dict`, also where a sparse tensor has another number of stored values than the module's."""
    for name, own in module.state_dict(keep_vars=True).items():
        if name in state and isinstance(own, Tensor) and own.layout not in (torch.strided, torch.sparse_coo):
            own.resize_as_sparse_(state[name].to(own.device))
    module.load_state_dict(state, strict)


def is_dense(value: Any) -> bool:
    """Return True for a tensor that safetensors stores as it is."""
    strided = isinstance(value, Tensor) and value.layout is torch.strided
    return strided and not value.is_quantized and value.dtype is not torch.complex128


def is_storable(value: Any) -> bool:
    """Return True if `save_state` can write a value."""
    try:
        _encode(value, "", {})
    except SpecError, RecursionError:
        return False
    return True


def _encode(value: Any, name: str, parts: dict[str, Tensor]) -> Any:
    """Return a value as JSON, and add its dense tensors to `parts`."""
    if value is None or isinstance(value, str | int | float):
        return value
    if is_dense(value):
        key = f"{name}/{len(parts)}"
        parts[key] = value.detach().cpu().clone(memory_format=torch.contiguous_format)
        return {"tensor": key}
    if isinstance(value, Tensor) and value.layout is torch.strided and value.is_complex():
        return {"complex": _encode(torch.view_as_real(value.resolve_conj()), name, parts)}
    if isinstance(value, Tensor) and not value.is_quantized:
        coo = value.detach().to_sparse_coo().coalesce()
        blocks = value.values().shape[1:3] if value.layout in (torch.sparse_bsr, torch.sparse_bsc) else None
        layout = str(value.layout).removeprefix("torch.")
        return {"sparse": _encode([coo.indices(), coo.values(), value.shape, layout, blocks], name, parts)}
    if isinstance(value, Mapping):
        return {"dict": _encode(list(value.items()), name, parts)}
    if isinstance(value, list | tuple):
        items = [_encode(each, name, parts) for each in value]
        return items if isinstance(value, list) else {"tuple": items}
    raise SpecError(
        f"{name} of its state dict holds {'a quantized tensor' if isinstance(value, Tensor) else type(value)}, "
        "which cannot be saved without pickle",
        "use tensors, numbers and strings, or lists and dicts of them; or write `save_model: none`",
        key="model",
    )


def _decode(entry: Any, tensors: dict[str, Tensor]) -> Any:
    """Invert `_encode`, and remove the tensors that the entry uses from `tensors`."""
    match entry:
        case {"tensor": key}:
            return tensors.pop(key)
        case {"complex": pairs}:
            return torch.view_as_complex(_decode(pairs, tensors))
        case {"sparse": fields}:
            indices, values, shape, layout, blocks = _decode(fields, tensors)
            coo = torch.sparse_coo_tensor(indices, values, shape, check_invariants=True).coalesce()
            return coo.to_sparse(layout=getattr(torch, layout), blocksize=blocks)
        case {"dict": items}:
            return dict(_decode(items, tensors))
        case {"tuple": items}:
            return tuple(_decode(items, tensors))
        case list():
            return [_decode(each, tensors) for each in entry]
    return entry
