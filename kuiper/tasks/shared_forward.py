"""One forward pass for both the test loss of the user's step and the task's metrics, where two would be the same."""

from collections.abc import Callable
from contextlib import nullcontext
from typing import Any

import torch
from torch import Tensor, nn

from kuiper.boundary.sandbox import Snapshot
from kuiper.boundary.seeding import global_states
from kuiper.tasks.calling import call_module

_COMPARED = frozenset(16**power for power in range(8))
"""Numbers of the batches on which both passes run, and are compared."""
_FEW = 8
"""Samples of a call whose outputs are known. A hook can replace the inputs of `forward`, but cannot skip it."""


class SharedForward:
    """Takes the predictions from the step's own call of the model.

    The step must call it once, on the batch's inputs as they are, with its tensors, attributes and hooks unchanged.

    Args:
        context: the step's own. Entered before the hooks are added, it need not take a new snapshot for each batch.

    Attributes:
        is_possible: False from the first batch on which the step has done otherwise.
    """

    def __init__(self, context: Callable[[], Any] | None = None) -> None:
        self.is_possible, self._batches, self._context = True, 0, context

    def run(
        self,
        module: nn.Module,
        inputs: Tensor,
        step: Callable[[], Tensor],
        predictions: Callable[[Any], Tensor],
        known: Tensor | None = None,
    ) -> tuple[Tensor, Tensor]:
        """Return the predictions of the module on the inputs, and the result of the step.

        Args:
            known: the outputs of a module that treats each sample by itself, if a pool has computed them. The step's
                call then runs on only a few samples, and returns these outputs.
        """
        self._batches += 1
        is_plain: list[bool] = []
        outputs: list[Tensor] = []
        known = None if self._batches in _COMPARED else known

        def before(called: nn.Module, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
            if torch.compiler.is_compiling():
                return None
            is_same = called is module and len(args) == 1 and not kwargs and _equal(args[0], inputs)
            is_plain.append(is_same and state == _state(module, inputs) and not snapshot.changed())
            return ((args[0][:_FEW],), kwargs) if known is not None and all(is_plain) else None

        def after(called: nn.Module, args: tuple[Any, ...], output: Any) -> Any:
            if torch.compiler.is_compiling() or not all(is_plain):
                return None
            output = output if known is None else known.clone()
            outputs.append(predictions(output).clone())  # the step may overwrite them
            return output

        own = None
        context = self._context() if self._context and self._batches not in _COMPARED else nullcontext()
        with context, module.register_forward_pre_hook(before, with_kwargs=True), module.register_forward_hook(after):
            state, snapshot = _state(module, inputs), Snapshot(module)
            if self._batches in _COMPARED:
                generators = global_states()
                own = predictions(call_module(module, inputs.clone()))  # The model may write to its input.
                self.is_possible = generators == global_states()
            loss = step()
        self.is_possible &= all(is_plain) and len(outputs) == 1 + (own is not None)
        if own is not None:
            self.is_possible = self.is_possible and _equal(outputs[1], outputs[0])
            return own, loss
        return outputs[0] if self.is_possible else predictions(call_module(module, inputs.clone())), loss


def _equal(first: Any, second: Tensor) -> bool:
    is_alike = type(first) is type(second) and (first.dtype, first.stride()) == (second.dtype, second.stride())
    is_whole = is_alike and torch.func.debug_unwrap(first) is first  # Under `vmap`, it stands for many tensors.
    return is_whole and first.device == second.device and torch.equal(first, second)


def _state(module: nn.Module, inputs: Tensor) -> list[Any]:
    """Describe what a call depends on besides tensor values. Objects count by identity, and containers by size too."""
    attributes = [
        (name, each)
        if isinstance(each, int | float | str)
        else (name, id(each), isinstance(each, dict | list) and len(each))
        for layer in module.modules()
        for name, each in vars(layer).items()
        if name != "train"  # evaluation replaces this method while the step runs
    ]
    return [inputs._version, torch.is_grad_enabled(), torch.is_autocast_enabled(inputs.device.type), *attributes]
