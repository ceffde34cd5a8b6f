"""The tensors of a module by name, and their memory and values."""

from collections.abc import Sequence
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn.utils.prune import BasePruningMethod
from torch.nn.utils.spectral_norm import SpectralNorm
from torch.nn.utils.weight_norm import WeightNorm


def named_tensors(module: nn.Module) -> dict[str, Tensor]:
    """Return all parameters, then all buffers, by name. A tied tensor appears once."""
    return {**dict(module.named_parameters()), **dict(module.named_buffers())}


def in_eval_mode(module: nn.Module) -> nn.Module:
    """Put a module in eval mode and return it. `eval()` returns None if an override of `train` does."""
    module.eval()
    return module


def owner(module: nn.Module, name: str) -> tuple[Any, str]:
    """Return the layer that holds a tensor, and the tensor's attribute name in that layer."""
    path, _, attribute = name.rpartition(".")
    return module.get_submodule(path), attribute


def is_persistent(module: nn.Module, name: str) -> bool:
    """Return True if a tensor is part of the module's state dict."""
    layer, attribute = owner(module, name)
    return attribute not in layer._non_persistent_buffers_set


class DerivedWeights:
    """The weights that the hooks of `torch.nn.utils` compute before each forward pass, as pruning does."""

    def __init__(self, module: nn.Module) -> None:
        hooks: list[Any] = [(layer, hook) for layer in module.modules() for hook in layer._forward_pre_hooks.values()]
        self._hooks = [each for each in hooks if isinstance(each[1], BasePruningMethod | SpectralNorm | WeightNorm)]
        self.entries = [(vars(layer), getattr(hook, "_tensor_name", "") or hook.name) for layer, hook in self._hooks]

    def recompute(self, with_grad: bool = False) -> None:
        """Replace the values that another node's forward pass has left. `deepcopy` refuses those `with_grad`."""
        for layer, hook in self._hooks:
            was_training, layer.training = layer.training, False  # Spectral normalization must not iterate.
            with torch.set_grad_enabled(with_grad):
                hook(layer, ())
            layer.training = was_training


def storage_of(tensor: Tensor) -> int:
    """Return the address of a tensor's storage; 0 for sparse tensors and those inside vmap, which have none."""
    try:
        return tensor.untyped_storage().data_ptr()
    except RuntimeError:
        return 0


def same_values(first: Tensor, second: Tensor) -> bool:
    """Return True if two tensors have the same shape, dtype and values. NaN equals NaN."""
    if (first.shape, first.dtype) != (second.shape, second.dtype):
        return False
    first, second = stored_values(first), stored_values(second)
    if torch.equal(first, second):
        return True
    return first.shape == second.shape and bool(((first == second) | (first.isnan() & second.isnan())).all())


def stored_values(tensor: Tensor) -> Tensor:
    """Return a dense tensor itself, and the stored values of a sparse one."""
    return tensor if tensor.layout is torch.strided else tensor.to_sparse_coo().coalesce().values()


def same_bits(firsts: Sequence[Tensor], seconds: Sequence[Tensor]) -> list[bool]:
    """Compare pairs of dense tensors of equal shapes and dtypes, all on one GPU, with a few kernels and one wait."""
    pairs = [_as_bytes(*pair) for pair in zip(firsts, seconds, strict=True)]
    differences = torch._foreach_sub(*zip(*pairs, strict=True))  # They wrap around, so none is negative.
    return [not largest for largest in torch.stack(torch._foreach_max(differences)).tolist()]


def _as_bytes(first: Tensor, second: Tensor) -> list[Tensor]:
    """Return the bytes of two tensors in the same order. Only tensors with gaps or different layouts are copied."""
    order = sorted(range(second.dim()), key=second.stride, reverse=True)
    dense = (each.detach().resolve_conj().permute(order).contiguous() for each in (first, second))
    return [each.as_strided([each.numel()], [1]).view(torch.uint8) for each in dense]
