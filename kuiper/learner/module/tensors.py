"""The role of each tensor of a module: trainable, frozen, or a buffer that `forward` updates."""

import hashlib
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from fnmatch import fnmatchcase
from functools import partial

import torch
from torch import Tensor, nn
from torch.nn.modules.batchnorm import _BatchNorm

from kuiper._base.tensors import is_persistent, owner, storage_of, stored_values
from kuiper.errors import SpecError

_STANDARD_BATCH_NORM = (_BatchNorm.forward, nn.SyncBatchNorm.forward)


class TrainingModes:
    """The train or eval mode that each layer has during training.

    Layers that the user put in eval mode stay in it. If the root module itself is in eval mode, as `from_pretrained`
    returns it, all layers train.
    """

    def __init__(self, module: nn.Module) -> None:
        self._module = module
        self._in_eval = [layer for layer in module.modules() if module.training and not layer.training]
        self.apply()

    def apply(self) -> None:
        """Put the module in training mode."""
        self._module.train()
        for layer in self._in_eval:
            layer.training = False


@contextmanager
def fixed_modes(module: nn.Module) -> Iterator[None]:
    """Let `train()` and `eval()` of a module and of its layers do nothing within a `with` block."""
    layers = [layer for layer in module.modules() if "train" not in vars(layer)]
    for layer in layers:
        vars(layer)["train"] = partial(_unchanged, layer)
    try:
        yield
    finally:
        for layer in layers:
            del vars(layer)["train"]


def _unchanged(layer: nn.Module, mode: bool = True) -> nn.Module:
    return layer


def batch_norm_layers(module: nn.Module) -> dict[str, _BatchNorm]:
    """Return the BatchNorm layers that update their running statistics and do not read them in training."""
    return {
        name: layer
        for name, layer in module.named_modules()
        if isinstance(layer, _BatchNorm) and type(layer).forward in _STANDARD_BATCH_NORM
        if layer.training and layer.track_running_stats
    }


def batch_norm_buffers(module: nn.Module) -> dict[str, Tensor]:
    """Return the buffers of `batch_norm_layers` by name, including their batch counters."""
    layers = batch_norm_layers(module)
    return {name: buffer for path, layer in layers.items() for name, buffer in layer.named_buffers(path, recurse=False)}


def batch_norm_statistics(module: nn.Module, kept: bool) -> dict[str, Tensor]:
    """Return running means and variances by name; where the momentum is fixed, the count of batches is not used."""
    found = {name: each for name, each in batch_norm_buffers(module).items() if each.is_floating_point()}
    for name in found if kept else ():
        if owner(module, name)[0].momentum is None:
            raise SpecError(
                f"the layer of {name} has momentum None, an average over all batches "
                "that it ever saw, which no step can apply",
                "write `buffers: reestimate`, or give the layer a momentum",
                key="buffers",
            )
    return found


def running_tensors(tensors: Mapping[str, Tensor], names: set[str], patterns: Sequence[str]) -> dict[str, Tensor]:
    """Select the tensors that `forward` updates: those that the probe named, and those that match a pattern."""
    selected = set(names)
    for pattern in patterns:
        matches = {name for name in tensors if fnmatchcase(name, pattern)}
        if not matches:
            raise SpecError(
                f"{pattern!r} matches no buffer of the model outside BatchNorm",
                f"its buffers are: {', '.join(list(tensors)[:20]) or 'none'}",
                key="running_buffers",
            )
        selected |= matches
    running = {name: each for name, each in tensors.items() if name in selected}
    for name, tensor in running.items():
        if not stored_values(tensor).isfinite().all():
            raise SpecError(
                f"forward updates {name}, which starts with values that are not finite and cannot be averaged",
                "start it from finite values",
                key="model",
            )
    return running


def require_separate_memory(tensors: Mapping[str, Tensor], changing: Collection[str]) -> None:
    """Raise SpecError if a tensor that training changes overlaps another. Each gets memory of its own."""
    by_storage: dict[int, list[str]] = {}
    for name, tensor in tensors.items():
        by_storage.setdefault(storage_of(tensor), []).append(name)
    for names in (names for address, names in by_storage.items() if address and len(names) > 1):
        first = tensors[names[0]]
        owners = torch.full((first.untyped_storage().nbytes() // first.element_size(),), -1, dtype=torch.int32)
        for index, name in enumerate(names):
            place = owners.as_strided(tensors[name].shape, tensors[name].stride(), tensors[name].storage_offset())
            other = int(place.max()) if place.numel() else -1
            if other >= 0 and (name in changing or names[other] in changing):
                raise SpecError(
                    f"{names[other]} and {name} share memory, and would drift apart in training",
                    "tie them by assigning the same Parameter, or use one in forward, as in F.linear(x, weight.t())",
                    key="model",
                )
            place.fill_(index)


def frozen_digest(module: nn.Module, frozen: Mapping[str, Tensor]) -> str:
    """Return 32 hexadecimal digits for the frozen tensors in a module's state dict, or "" if there are none."""
    tensors = {name: each for name, each in frozen.items() if is_persistent(module, name)}
    if not tensors:
        return ""
    digest = hashlib.sha256()
    for name, tensor in tensors.items():
        digest.update(f"{name} {tensor.dtype} {tuple(tensor.shape)}".encode())
        values = stored_values(tensor.detach()).cpu().flatten().clone(memory_format=torch.contiguous_format)
        digest.update(values.view(torch.uint8).numpy().data)
    return digest.hexdigest()[:32]
