"""Re-estimation of BatchNorm statistics, and the detection of training code that reads them."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack
from functools import cache, partial
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn.modules.batchnorm import _BatchNorm

from kuiper.learner.module.probe import eager
from kuiper.learner.pool.workers import NeedsOneProcess

Moments = list[tuple[int, np.ndarray]]
"""For each call of a layer, in order: the layer's index, and the mean and unbiased variance (2, C) of its inputs."""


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


def batch_moments(module: nn.Module, layers: Sequence[Any], run: Callable[[], Any]) -> Moments:
    """Do a part of a pass of `reestimate` in a pool's worker, and return its moments instead of averaging them."""
    moments, obstacles = Moments(), list[str]()

    class Guarded(Tensor):
        """A buffer outside its layer's call. In one process it would hold the average of all earlier batches."""

        @classmethod
        def __torch_function__(cls, function: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
            obstacles.append("your code uses the running statistics")
            return super().__torch_function__(function, types, args, kwargs)

    def set_class(layer: Any, kind: type[Tensor]) -> None:
        layer.running_mean.__class__ = layer.running_var.__class__ = layer.num_batches_tracked.__class__ = kind

    def reset(layer: Any, inputs: Any = ()) -> None:
        set_class(layer, Tensor)
        layer.reset_running_stats()

    def record(layer: Any, inputs: Any, outputs: Tensor) -> None:
        if not (layer.momentum is None and layer.track_running_stats and _is_dense(*inputs) and _rounds_as_torch()):
            obstacles.append("several would round them differently")
        moments.append((layers.index(layer), np.array([layer.running_mean.numpy(), layer.running_var.numpy()])))
        set_class(layer, Guarded)

    def recorded() -> None:
        with ExitStack() as stack:
            for layer in layers:
                stack.enter_context(layer.register_forward_pre_hook(reset))
                stack.enter_context(layer.register_forward_hook(record, prepend=True))
                stack.callback(reset, layer)
                set_class(layer, Guarded)
            run()

    reestimate(module, layers, [recorded])
    if obstacles:
        raise NeedsOneProcess(obstacles[0])
    return moments


@np.errstate(all="ignore")
def average_moments(layers: Sequence[Any], moments: Moments) -> None:
    """Update running statistics as these calls would with `momentum=None`, in the precisions of torch's CPU kernel."""
    for index, (mean, variance) in moments:
        means, variances = layers[index].running_mean.numpy(), layers[index].running_var.numpy()
        weight = np.float32(1 / int(layers[index].num_batches_tracked.add_(1)))
        means[:] = weight * mean + (np.float32(1) - weight) * means
        variances[:] = weight * variance.astype(np.float64) + (np.float32(1) - weight) * variances


def _is_dense(inputs: Tensor) -> bool:
    """Return True for dense float32 inputs. Torch averages the moments of others before it rounds them to float32."""
    is_dense = inputs.is_contiguous() or inputs.is_contiguous(memory_format=torch.channels_last)
    return is_dense and inputs.dtype is torch.float32 and inputs.numel() > 0


@cache
def _rounds_as_torch() -> bool:
    """Compare `average_moments` with this build of torch, whose compiler may have fused operations."""
    ours, theirs, single = (nn.BatchNorm1d(512, momentum=momentum) for momentum in (None, None, 1.0))
    for batch in torch.randn(7, 6, 512, generator=torch.Generator().manual_seed(0)):
        theirs.forward(batch)
        single.forward(batch)
        average_moments([ours], [(0, np.array([each.numpy() for each in single.buffers() if each.dim()]))])
    return all(map(torch.equal, ours.buffers(), theirs.buffers()))


class EvalModeWatch:
    """Notes the BatchNorm layers that are called in eval mode within its `with` blocks.

    Deep copies of the layers are watched too, if they are made within a block.

    Args:
        layers: by name.

    Attributes:
        found: their names.
        has_layers: False if there is nothing to watch.
    """

    def __init__(self, layers: Mapping[str, nn.Module]) -> None:
        self.found: set[str] = set()
        self._is_active, self.has_layers = False, bool(layers)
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
