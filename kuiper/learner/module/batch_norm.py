"""Re-estimation of BatchNorm statistics, and the detection of training code that reads them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from typing import Any

from torch import nn
from torch.nn.modules.batchnorm import _BatchNorm

from kuiper.learner.module.probe import eager


def reestimate(module: nn.Module, layers: Sequence[_BatchNorm], passes: Iterable[Callable[[], Any]]) -> list[str]:
    """Replace the running statistics of some layers by their average over a pass through training batches.

    All other layers are in eval mode, so that the statistics do not depend on dropout.

    Args:
        passes: each calls the module on all the batches. A layer takes its statistics from the first that reaches it.

    Returns:
        The names of the layers that no pass has reached. Their statistics are those of a new layer.
    """
    pending = list(layers)
    for layer in layers:
        layer.reset_running_stats()
    for run in passes:
        module.eval()
        with ExitStack() as stack, eager():
            for layer in pending:
                stack.callback(setattr, layer, "momentum", layer.momentum)
                stack.enter_context(layer.register_forward_pre_hook(_set_training_mode))
                layer.momentum = None  # a plain average
                layer.train()
            run()
        if not (pending := [layer for layer in pending if not layer.num_batches_tracked]):
            break
    return [name for name, layer in module.named_modules() if layer in pending]


def _set_training_mode(layer: nn.Module, inputs: Any) -> None:
    layer.training = True


class EvalModeWatch:
    """Notes the BatchNorm layers that are called in eval mode within its `with` blocks.

    Deep copies of the layers are watched too, if they are made within a block.

    Args:
        layers: by name.

    Attributes:
        found: their names.
    """

    def __init__(self, layers: Mapping[str, nn.Module]) -> None:
        self.found: set[str] = set()
        self._is_active = False
        for name, layer in layers.items():
            layer.register_forward_pre_hook(partial(self._note, name))

    def __enter__(self) -> None:
        self._is_active = True

    def __exit__(self, *_: object) -> None:
        self._is_active = False

    def __deepcopy__(self, memo: dict[int, Any]) -> EvalModeWatch:
        return self if self._is_active else EvalModeWatch({})

    def _note(self, name: str, layer: nn.Module, inputs: Any) -> None:
        if self._is_active and not layer.training:
            self.found.add(name)
