"""The order in which a module's layers are called."""

import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from torch import nn
from torch.nn.modules.module import register_module_forward_hook, register_module_forward_pre_hook


@contextmanager
def recording_calls(module: nn.Module, calls: list[str], forward: list[str]) -> Iterator[None]:
    """Append the name of each called submodule to `calls`, and keep those of the fullest forward pass in `forward`."""
    names, starts = {layer: name for name, layer in module.named_modules()}, []

    def before(layer: nn.Module, inputs: Any) -> None:
        if layer is module:
            starts.append(len(calls))
        if layer in names:
            calls.append(names[layer])

    def after(layer: nn.Module, inputs: Any, output: Any) -> None:
        if layer is module and len(set(latest := calls[starts.pop() :])) >= len(set(forward)):
            forward[:] = latest

    with register_module_forward_pre_hook(before), register_module_forward_hook(after), warnings.catch_warnings():
        warnings.filterwarnings("ignore", ".*torch.compile.* global hooks")
        yield


def in_forward_order(calls: list[str], forward: list[str]) -> list[str]:
    """Return the calls of a step with one whole forward pass in place of all calls of that pass's layers.

    A step may also call parts of the model, as to extract features, and activation checkpointing repeats calls during
    the backward pass. Layers that `forward` does not call stay before or after its last layer.
    """
    layers = set(forward)
    end = max((index for index, name in enumerate(calls) if name in forward[-1:]), default=0)
    before, after = ([name for name in part if name not in layers] for part in (calls[:end], calls[end:]))
    return [*before, *forward, *after]
