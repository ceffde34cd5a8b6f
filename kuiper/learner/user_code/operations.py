"""Count the floating-point operations of a training step, for the virtual clock."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves

from kuiper._base.scoped import assigned
from kuiper.boundary.facts import Operations
from kuiper.boundary.sandbox import sandbox
from kuiper.tasks.calling import call_module


class _Counter(TorchDispatchMode):
    """Adds up the formulas of `torch.utils.flop_counter`, whose own mode takes over a second to import the compiler."""

    supports_higher_order_operators = True

    def __init__(self, found: Operations) -> None:
        from torch.utils.flop_counter import flop_registry

        super().__init__()
        self._found, self._formulas = found, flop_registry

    @classmethod
    def _should_skip_dynamo(cls) -> bool:
        return False

    def __torch_dispatch__(self, function: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        kwargs, is_plain = kwargs or {}, isinstance(function, torch._ops.OpOverload)
        formula = self._formulas.get(function.overloadpacket if is_plain else function)
        if is_plain and not formula and torch.is_inference_mode_enabled():  # There, `linear` arrives as a whole.
            with self:
                if (result := function.decompose(*args, **kwargs)) is not NotImplemented:
                    return result
        result = function(*args, **kwargs)
        try:
            count = formula(*args, **kwargs, out_val=result) if formula else 0 if is_plain else torch.nan
        except Exception:  # Counting must not fail a job.
            count = torch.nan
        if torch._C._current_graph_task_id() < 0:
            self._found.forward += count
        else:
            self._found.backward += count
        return result


@contextmanager
def counting(module: nn.Module) -> Iterator[Operations]:
    """Yield the operations of a block, which runs without the fused kernels that have no formula."""
    with ExitStack() as stack:
        stack.callback(torch.backends.mha.set_fastpath_enabled, torch.backends.mha.get_fastpath_enabled())
        torch.backends.mha.set_fastpath_enabled(False)
        if any(isinstance(layer, nn.RNNBase) for layer in module.modules()):
            for library in (torch.backends.mkldnn, torch.backends.cudnn):
                stack.enter_context(assigned(library, enabled=False))
        found = Operations()
        with _Counter(found):
            yield found


def plain_operations(module: nn.Module, inputs: Any) -> Operations:
    """Return the operations of a forward and a backward pass on one batch; none if the module does not take it."""
    with suppress(Exception), sandbox(module, draws=0, caches=True), counting(module) as found:
        outputs = [each for each in tree_leaves(call_module(module, inputs)) if isinstance(each, Tensor)]
        torch.stack([each.float().sum() for each in outputs if each.requires_grad]).sum().backward()
        return found
    return Operations()


def compute_factor(own: Operations, plain: Operations) -> float | None:
    """Return the cost of a step as a multiple of the plain step's, at least 1; None if either was not counted.

    The clock charges a plain step three forward passes, however cheap its backward pass is. So the operations count
    as plain steps as far as both passes go, and the rest as forward passes: a teacher gives 1.33, and SAM gives 2.
    """
    if not (own.batches and own.total > 0 and plain.forward > 0 and plain.total > 0):
        return None
    steps = min(own.forward / plain.forward, own.backward / plain.backward if plain.backward else own.batches)
    passes = 3 * steps + (own.total - steps * plain.total) / plain.forward
    return max(1.0, round(passes / 3 / own.batches, 2))
