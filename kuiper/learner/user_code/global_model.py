"""The frozen copy of the module that the user's functions get as `global_model`."""

import copy
from typing import Any

from torch import Tensor, nn

from kuiper._base.tensors import DerivedWeights, in_eval_mode, named_tensors, owner
from kuiper.boundary.objects import Objects
from kuiper.boundary.references import References
from kuiper.boundary.sandbox import Flags, Snapshot
from kuiper.learner.module.copies import copy_all


class GlobalModel:
    """One copy that serves all nodes. Nothing that a call does to its tensors or attributes reaches the next node."""

    def __init__(self, module: nn.Module) -> None:
        self._original = module
        self._use(frozen_copy(module))

    def _use(self, made: nn.Module) -> None:
        self.module, module = made, self._original
        self._flags, self._snapshot = Flags(self.module), Snapshot(self.module, values=False)
        self._attributes = Objects({"global_model": self.module}, self.module)
        self._derived = DerivedWeights(self.module)
        originals = named_tensors(module)
        own = [name for name, each in named_tensors(self.module).items() if each is not originals[name]]
        self.references, self._count = References(made, [getattr(*owner(made, name)) for name in own]), 0
        self._places = [(owner(self.module, name)[0], *owner(module, name)) for name in own]

    def give_away(self) -> None:
        """Leave the copy as it is to a node that may have kept it, and continue with another."""
        changes = self._attributes.restore()
        made = frozen_copy(self.module, self._original).to(next(self._original.parameters()).device)
        self._attributes.redo(changes)
        self._use(made)

    def current(self) -> nn.Module:
        """Return the copy, with the weights that the module has now."""
        self._reload()
        self._count = self.references.count() + 1  # The arguments of the call hold it.
        return self.module

    def _reload(self) -> None:
        self._flags.restore()
        self._attributes.changes(thorough=False, undo=True)
        self._snapshot.restore()
        for tensor in self._snapshot.tensors.values():
            tensor.grad = None
        pairs = [(getattr(layer, name), getattr(original, name)) for layer, original, name in self._places]
        copy_all((own.detach(), new.detach()) for own, new in pairs if own.shape == new.shape)  # A cache may grow.
        self._derived.recompute()

    def may_be_kept(self) -> bool:
        """Return True if anything besides the arguments has come to refer to the copy since `current`."""
        return self.references.count() > self._count


def frozen_copy(module: nn.Module, original: nn.Module | None = None) -> nn.Module:
    """Return a copy of a module in eval mode that needs no gradients. It shares the frozen parameters.

    Args:
        original: tells which parameters are frozen, if the module is itself such a copy.
    """
    parameters = (module if original is None else original).parameters()
    shared: dict[int, Any] = {id(each): each for each in parameters if not each.requires_grad}
    for layer in module.modules():  # deepcopy refuses computed tensors, such as the weight under weight_norm
        shared |= {id(one): one.detach() for one in vars(layer).values() if isinstance(one, Tensor) and one.grad_fn}
    return in_eval_mode(copy.deepcopy(module, shared).requires_grad_(False))
